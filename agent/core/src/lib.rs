//! The agent's decisions, as pure functions of the masters' messages and the observed state of the engine.
//!
//! Invariant: no clock, no randomness, no I/O. `now` is an argument, and the same inputs in the same order produce the
//! same actions.
//!
//! See the `agent` crate for Docker, gRPC and disk access.

pub mod action;
pub mod assignments;
pub mod backoff;
pub mod balance;
pub mod container;
pub mod demand_jump;
pub mod early_health;
pub mod endpoints;
pub mod engine_view;
mod fence;
#[cfg(test)]
mod fuzz;
pub mod held_instances;
pub mod image;
pub mod interruption;
mod lifecycle;
pub mod listening;
pub mod log_archive;
pub mod machine;
pub mod memory_shortage;
pub mod names;
pub mod probe;
pub mod progress;
pub mod proxy_protocol;
pub mod reconcile;
pub mod record;
pub mod routes;
pub mod shutdown;
pub mod storage;

pub use action::{ActionOutput, EngineAction, FinishedAction};
pub use assignments::{Assignments, UpdateOutcome};
pub use container::{ContainerHealth, ContainerStatus, RuntimeError, SeenContainer};
pub use early_health::{EarlyCheck, EarlyFinding, EarlyResult};
pub use endpoints::{EndpointTable, ended_instances::EndedInstances};
pub use engine_view::{ContainerCheck, ContainerList, ObservationSequence};
pub use held_instances::HeldInstances;
pub use interruption::Interruption;
pub use probe::{ProbeOutcome, ProbeResult, ProbeRun};
pub use reconcile::{AgentCheckpoint, NodeState, ReconcilePlan};
pub use record::{stall::EngineVerdict, startup::StartupCheck};
