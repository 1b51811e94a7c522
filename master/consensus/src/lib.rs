//! Replicates the cluster's state among the masters with Raft: the log, snapshots, elections, membership, and the
//! cluster's time. [`store::Store`] is the interface for the rest of the master.
//!
//! Invariant: no other crate of the product depends on openraft.
//! Deliberately not here: what a command does (`master/state`), access checks, and the server of the cluster port
//! (`master`).

pub mod clock;
pub mod meter;
pub mod raft;
pub mod shared;
pub mod store;
