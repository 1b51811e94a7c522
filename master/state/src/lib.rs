//! The masters' replicated state, the commands that change it, and the values derived directly from it.
//!
//! Invariant: no clocks, randomness, unordered maps or I/O. The proposer chooses ids and timestamps and puts them in
//! the [`Command`], so all masters that have applied the same log hold the same state.
//!
//! See `skein-master-planner`, `skein-master-autoscaler` and `skein-master-metrics` for decisions, `master/consensus`
//! for Raft, the `master` crate for gRPC, and `skein-proto` for the wire format.

pub mod access;
pub mod alerts;
mod apply;
pub mod assignment_sync;
pub mod authorization;

pub mod certificates;
pub mod command;
pub mod drain;
mod encoding;
pub mod endpoints;
pub mod entry_point;
pub mod feature_level;
#[cfg(test)]
mod golden;
pub mod invariant;

pub mod maintenance;
pub mod networks;
pub mod owners;
pub mod recovery;
mod replay_rules;
#[cfg(test)]
mod replay_tests;
pub mod rollout_readiness;
pub mod scaling;
pub mod seal;
mod sealing;
pub mod sleep;
pub mod state;
pub mod status;
pub mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod visibility;
pub mod workloads;

pub use apply::{MAX_EVENTS, progress};

pub use command::{Command, CommandKind, CommandOutcome, Rejection};
pub use feature_level::FeatureLevel;
pub use state::{AppliedCommand, ClusterState, StateChange};
