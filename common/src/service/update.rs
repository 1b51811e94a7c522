//! Update policies: how instances are replaced after a spec change, and how many may be unavailable during the rollout.
//!
//! Invariant: plain data. `master/planner` decides how a policy affects a rollout.

mod stored;

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long a new instance is monitored for failures (Swarm's default).
pub const DEFAULT_MONITOR: Duration = Duration::from_secs(5);
/// A rollout without progress for this long has failed (Kubernetes' default).
pub const DEFAULT_PROGRESS_DEADLINE: Duration = Duration::from_secs(600);
/// Number of earlier specs that are kept for rollbacks.
pub const KEPT_GENERATIONS: usize = 10;

/// How a rollout proceeds. The defaults are Swarm's, plus a progress deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UpdatePolicy {
    /// Instances replaced at a time; 0 = all at once.
    pub parallelism: u32,
    pub order: UpdateOrder,
    /// Time from an instance becoming Ready to the replacement of the next one. It is at least `monitor`.
    pub delay: Duration,
    /// Each batch must have been Ready for this long before the rollout continues or completes. As in Docker, zero
    /// selects the default, which holds only the first and the last batch: see [`Self::monitoring_period`].
    pub monitor: Duration,
    /// The user has disabled monitoring, so a `monitor` of zero does not select the default.
    pub unmonitored: bool,
    /// Tolerated share of failed instances, in thousandths of the service's instances.
    pub max_failure_permille: u16,
    pub failure_action: FailureAction,
    /// The rollout fails when no instance becomes Ready for this long; zero = never.
    pub progress_deadline: Duration,
    /// Replace this many instances first, then wait for promotion; 0 = no canaries.
    pub canary: u32,
    /// Promote automatically when the canaries have been Ready for the monitoring period.
    pub auto_promote: bool,
    /// Failed requests do not fail the rollout.
    pub ignores_traffic: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum UpdateOrder {
    /// The old instance stops before the new one starts.
    #[default]
    StopFirst,
    /// The new instance is Ready before the old one stops. Services that publish a port in host mode always use
    /// stop-first.
    StartFirst,
    /// Start-first where two instances can overlap, otherwise stop-first. The default with high availability.
    Automatic,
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

impl UpdatePolicy {
    #[must_use]
    pub const fn has_default_monitor(&self) -> bool {
        self.monitor.is_zero() && !self.unmonitored
    }

    /// How long instances must have been Ready to count as monitored.
    #[must_use]
    pub const fn monitoring_period(&self) -> Duration {
        if self.has_default_monitor() { DEFAULT_MONITOR } else { self.monitor }
    }

    /// Sets the period that a user has chosen. Zero disables monitoring.
    pub const fn set_monitor(&mut self, period: Duration) {
        (self.monitor, self.unmonitored) = (period, period.is_zero());
    }

    /// Reads the period as it is stored and sent. Up to version 0.4, the default was filled in as 5 s, so an explicit
    /// 5 s needs a mark.
    #[must_use]
    pub fn with_recorded_monitor(mut self, period: Duration, is_explicit: bool) -> Self {
        (self.monitor, self.unmonitored) = (Duration::ZERO, false);
        if is_explicit || period != DEFAULT_MONITOR {
            self.set_monitor(period);
        }
        self
    }

    /// Whether the recorded period needs the mark of [`Self::with_recorded_monitor`].
    #[must_use]
    pub fn has_monitor_mark(&self) -> bool {
        self.monitor == DEFAULT_MONITOR
    }
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            parallelism: 1,
            order: UpdateOrder::StopFirst,
            delay: Duration::ZERO,
            monitor: Duration::ZERO,
            unmonitored: false,
            max_failure_permille: 0,
            failure_action: FailureAction::Pause,
            progress_deadline: DEFAULT_PROGRESS_DEADLINE,
            canary: 0,
            auto_promote: false,
            ignores_traffic: false,
        }
    }
}
