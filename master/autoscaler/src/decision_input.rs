//! The complete input of a decision.

use std::time::Duration;

use skein_common::{
    Timestamp,
    service::{AutoscalePolicy, READINESS_DELAY},
};

use super::{
    memory::ScalingHistory,
    signal::{PredictedDemand, Signals},
};

/// The complete input of a decision.
#[derive(Debug, Clone, Copy)]
pub struct DecisionInput<'a> {
    pub policy: &'a AutoscalePolicy,
    /// The current desired replica count, regardless of the instances' states.
    pub current: u32,
    /// The autoscaler, not a user, has scaled the service to zero.
    pub asleep: bool,
    pub signals: &'a Signals,
    pub memory: &'a ScalingHistory,
    pub foreseen: Option<&'a PredictedDemand>,
    pub now: Timestamp,
    /// See [`READINESS_DELAY`].
    pub readiness_delay: Duration,
}

impl<'a> DecisionInput<'a> {
    #[must_use]
    pub fn new(
        policy: &'a AutoscalePolicy,
        current: u32,
        signals: &'a Signals,
        memory: &'a ScalingHistory,
        now: Timestamp,
    ) -> Self {
        let readiness_delay = READINESS_DELAY;
        // If the policy allows zero, the autoscaler is assumed to have set it, unless the state says otherwise.
        let asleep = policy.min == 0;
        Self { policy, current, asleep, signals, memory, foreseen: None, now, readiness_delay }
    }

    /// The current minimum: the policy's minimum, or a scheduled minimum that is in effect.
    #[must_use]
    pub fn effective_min(&self) -> u32 {
        let floors = self.policy.floors.iter().filter(|floor| floor.holds(self.now));
        let floor = floors.map(|floor| floor.min).max().unwrap_or_default();
        self.policy.min.max(floor).min(self.policy.max)
    }

    /// Whether requests are waiting for a service that is scaled to zero.
    pub const fn has_waiting_requests(&self) -> bool {
        self.current == 0 && self.signals.held
    }
}
