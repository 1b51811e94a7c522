//! Update policies: how instances are replaced after a spec change, and how many may be unavailable during the rollout.
//!
//! Invariant: plain data. `master/planner` decides how a policy affects a rollout.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long a new instance is monitored for failures (Swarm's default).
pub const DEFAULT_MONITOR: Duration = Duration::from_secs(5);
/// A rollout without progress for this long has failed (Kubernetes' default).
pub const DEFAULT_PROGRESS_DEADLINE: Duration = Duration::from_secs(600);
/// Number of earlier specs that are kept for rollbacks.
pub const KEPT_GENERATIONS: usize = 10;

/// How a rollout proceeds. The defaults are Swarm's, plus a progress deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePolicy {
    /// Instances replaced at a time; 0 = all at once.
    pub parallelism: u32,
    pub order: UpdateOrder,
    /// Time from an instance becoming Ready to the replacement of the next one. It is at least `monitor`.
    pub delay: Duration,
    /// An instance that fails within this time after becoming Ready counts as failed. The next batch starts, and the
    /// rollout completes, only when the previous batch has been Ready for this long.
    pub monitor: Duration,
    /// Tolerated share of failed instances, in thousandths of the service's instances.
    pub max_failure_permille: u16,
    pub failure_action: FailureAction,
    /// The rollout fails when no instance becomes Ready for this long; zero = never.
    pub progress_deadline: Duration,
    /// Replace this many instances first, then wait for promotion; 0 = no canaries.
    pub canary: u32,
    /// Promote automatically when the canaries have been Ready for `monitor`.
    pub auto_promote: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum UpdateOrder {
    /// The old instance stops before the new one starts.
    #[default]
    StopFirst,
    /// The new instance is Ready before the old one stops. Services that publish a port in host mode always use
    /// stop-first.
    StartFirst,
}

/// What happens when a rollout fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum FailureAction {
    #[default]
    Pause,
    Continue,
    Rollback,
}

/// How many instances may be missing because of a rollout, a drain, a rebalancing or a preemption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DisruptionBudget {
    MaxUnavailable(u32),
    MinAvailable(u32),
}

impl DisruptionBudget {
    /// How many of the `wanted` instances may be missing.
    #[must_use]
    pub const fn max_unavailable(self, wanted: u32) -> u32 {
        match self {
            Self::MaxUnavailable(most) => most,
            Self::MinAvailable(least) => wanted.saturating_sub(least),
        }
    }
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            parallelism: 1,
            order: UpdateOrder::StopFirst,
            delay: Duration::ZERO,
            monitor: DEFAULT_MONITOR,
            max_failure_permille: 0,
            failure_action: FailureAction::Pause,
            progress_deadline: DEFAULT_PROGRESS_DEADLINE,
            canary: 0,
            auto_promote: false,
        }
    }
}
