//! Runs that execute one command with the settings of their owner: `pre_start` steps and one-off commands.
//!
//! Invariant: a step has at most one run that is not being deleted. The owner records which step is next, so a new
//! leader neither repeats nor skips one.

use serde::{Deserialize, Serialize};
use skein_common::{ServiceId, service::Generation};

/// Why a run exists, unless a schedule created it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunPurpose {
    PreStart { generation: Generation, step: u16 },
    OneOff,
}

/// The `pre_start` steps of a service's generation that have not succeeded yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PendingSteps {
    /// Index of the first of them.
    pub next: u16,
    /// The generation that keeps serving in the meantime; `None` = no generation has started yet.
    pub fallback: Option<Generation>,
}

/// Starts a `pre_start` step. Skipped when it is not the service's next step, or already has a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepLaunch {
    pub service: ServiceId,
    pub purpose: RunPurpose,
    pub run: ServiceId,
}
