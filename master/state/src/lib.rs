//! The replicated state of all masters, the commands that change it, and the values that are derived directly from it.
//!
//! Invariant: no clock, no randomness, no map with random order, no I/O. The proposer chooses ids and times and puts
//! them into the [`Command`], so every master that has applied the same log holds the same state.
//! Deliberately not here: decisions (`skein-master-planner`, `skein-master-autoscaler`, `skein-master-metrics`), Raft
//! and gRPC (the `master` crate), the wire (`skein-proto`).

pub mod access;
pub mod alerts;
mod apply;
pub mod assignment_sync;
pub mod authorization;
pub mod command;
pub mod drain;
mod encoding;
pub mod endpoints;
pub mod feature_level;
#[cfg(test)]
mod golden;
pub mod invariant;
pub mod recovery;
pub mod scaling_decision;
pub mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod volume_backups;

pub use apply::{MAX_EVENTS, progress};
pub use command::{Command, CommandKind, Outcome, Rejection};
pub use feature_level::Level;
pub use state::{Applied, Change, ClusterState};
