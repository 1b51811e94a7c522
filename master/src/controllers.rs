//! The memory that the leader's controllers share with sessions and the API, and the loops that consist mostly of I/O.
//!
//! Invariant: every loop is idempotent and runs only while this master is the leader.
//!
//! See `skein-master-leader` for the controllers, and `leadership/driver.rs` for their driver.

pub mod alerts;
pub mod autoscaler;
pub mod backups;
pub mod certificates;
pub mod liveness;
pub mod observer;
pub mod reboots;
pub mod state_comparison;
pub mod upgrade;
