//! The leader's control loops. Each observes the state, decides (in `skein-master-planner` and its sibling crates) and
//! proposes a command.
//!
//! Invariant: every loop runs only while this master is the leader, and is idempotent. A change that it missed, or a
//! command that was lost, is found again by comparing the state.

pub mod alerts;
pub mod autoscaler;
pub mod backups;
pub mod liveness;
pub mod observer;
pub mod planner;
pub mod pools;
pub mod sources;
pub mod state_comparison;
pub mod upgrade;
