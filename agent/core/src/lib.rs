//! The agent's decisions, as pure functions of the masters' messages and the observed state of the engine.
//!
//! Invariant: no clock, no randomness, no I/O. `now` is an argument, and the same inputs in the same order produce the
//! same actions.
//!
//! See the `agent` crate for Docker, gRPC and disk access.

pub mod action;
pub mod anonymous_volumes;
pub mod assignments;
pub mod backoff;
pub mod balance;
pub mod container;
pub mod early_health;
pub mod ended_instances;
pub mod endpoints;
pub mod engine_view;
pub mod foreign_writers;
#[cfg(test)]
mod fuzz;
pub mod held_instances;
pub mod host_paths;
pub mod image;
pub mod image_cleanup;
pub mod interruption;
pub mod leftovers;
mod lifecycle;
pub mod listening;
pub mod log_archive;
pub mod machine;
pub mod memory_shortage;
pub mod mount_points;
pub mod names;
pub mod probe;
pub mod progress;
pub mod proxy_protocol;
pub mod reconcile;
pub mod record;
pub mod routes;
pub mod shutdown;

pub use action::{ActionOutput, EngineAction, FinishedAction};
pub use assignments::{Assignments, UpdateOutcome};
pub use container::{ContainerHealth, ContainerStatus, RuntimeError, SeenContainer};
pub use early_health::{EarlyCheck, EarlyFinding, EarlyResult};
pub use ended_instances::EndedInstances;
pub use endpoints::EndpointTable;
pub use engine_view::{ContainerCheck, ContainerList, ObservationSequence};
pub use held_instances::HeldInstances;
pub use interruption::Interruption;
pub use probe::{ProbeOutcome, ProbeResult, ProbeRun};
pub use reconcile::{AgentCheckpoint, NodeState, ReconcilePlan};
