//! The wait of a service's generation for its dependencies and `pre_start` steps.
//!
//! Invariant: only a generation that waits has pending steps or is blocked.

use crate::{
    state::Service,
    workloads::command_runs::{PendingSteps, RunPurpose},
};

/// Why the first instances of a service's generation do not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait<'a> {
    /// The planner releases the generation once its dependencies are met, and no pruned service uses its data.
    Dependencies {
        /// In the meantime, new instances run the generation that the rollout replaces.
        falls_back: bool,
    },
    /// These steps must succeed first. Each starts only while the dependencies are met.
    Steps(PendingSteps),
    /// The dependency was rolled back. The generation may need what has failed there, such as a migration, so it does
    /// not start until it is deployed again.
    Blocked { dependency: &'a str, steps: Option<PendingSteps> },
}

impl Service {
    /// `None` = the current generation has been released.
    #[must_use]
    pub fn wait(&self) -> Option<Wait<'_>> {
        match (self.blocked_by.as_deref(), self.pending_steps) {
            (Some(dependency), steps) => Some(Wait::Blocked { dependency, steps }),
            (None, Some(steps)) => Some(Wait::Steps(steps)),
            (None, None) => self.waits.then_some(Wait::Dependencies { falls_back: self.falls_back }),
        }
    }

    #[must_use]
    pub const fn is_waiting(&self) -> bool {
        self.waits
    }

    #[must_use]
    pub fn is_blocked(&self) -> bool {
        matches!(self.wait(), Some(Wait::Blocked { .. }))
    }

    /// The `pre_start` steps that have not succeeded yet.
    #[must_use]
    pub const fn pending_steps(&self) -> Option<PendingSteps> {
        self.pending_steps
    }

    /// The `pre_start` step that the service is waiting for.
    #[must_use]
    pub fn next_step(&self) -> Option<RunPurpose> {
        self.pending_steps()
            .map(|steps| RunPurpose::PreStart { generation: self.generation, step: steps.next })
    }

    /// Whether steps are pending, and no earlier generation may run in the meantime.
    pub(crate) fn awaits_first_steps(&self) -> bool {
        self.pending_steps.is_some_and(|steps| steps.fallback.is_none())
    }

    /// Whether the previous generation would keep running during a wait for dependencies.
    pub(crate) const fn can_fall_back(&self) -> bool {
        self.falls_back
    }

    /// Makes the generation wait for its dependencies again.
    pub(crate) const fn await_dependencies(&mut self) {
        self.waits = true;
    }

    /// Makes the generation run its steps again.
    pub(crate) const fn await_steps(&mut self, steps: PendingSteps) {
        (self.pending_steps, self.waits) = (Some(steps), true);
    }

    /// Lets a new generation wait only for what the previous one was still waiting for.
    pub(crate) fn with_wait_of(self, before: &Self) -> Self {
        Self {
            waits: before.waits,
            blocked_by: before.blocked_by.clone(),
            pending_steps: before.pending_steps.and(self.pending_steps),
            ..self
        }
    }
}
