//! The replicated autoscaling state of each service, from which a new leader resumes.
//!
//! Invariant: the state is bounded, contains only integers, and is changed only by `apply`. The current replica count
//! is stored only in the service's spec, whether a user or the autoscaler set it.
//!
//! Measurements and proposals are kept in the leader's memory. See `master/autoscaler` for how decisions are made.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use imbl::Vector;
use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, Timestamp,
    service::{AutoscaleMetric, rollout::RolloutPhase},
};

use super::Service;
use crate::scaling::scaling_decision::{Burst, DecisionRecord, ForeseenNeed, MAX_DECISIONS, ReplicaChange};

/// Maximum number of retained changes. It exceeds the number of changes in any period of a policy.
const MAX_STEPS: usize = 256;
/// Longer than any period or cooldown of a policy.
const STEPS_KEPT: Duration = Duration::from_secs(24 * 3600);
/// Length of one bucket of the demand history.
pub const BUCKET: Duration = Duration::from_secs(300);
/// Fifteen days of buckets.
pub const MAX_BUCKETS: usize = 15 * 288;
/// The demand in this bucket was not measured.
pub const NOT_MEASURED: u32 = u32::MAX;

/// State of a service that has or had an autoscaling policy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AutoscaleState {
    /// The replicas in the user's spec. While a policy is active, this is only the initial number.
    pub given: u32,
    /// The service has no instances and starts with the first request.
    pub asleep: bool,
    /// A user has scaled the service to 0, which suspends its policy even though the policy allows 0.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// All changes to the replica count, by the autoscaler or by users, oldest first.
    pub steps: VecDeque<ReplicaChange>,
    pub burst: Option<Burst>,
    /// The replica count that a user set manually.
    pub floor: Option<ManualFloor>,
    /// The last decision that changed anything.
    pub last: Option<Arc<DecisionRecord>>,
    /// Decisions that changed the number, or in which a metric became unavailable or available again, oldest first.
    pub decisions: VecDeque<Arc<DecisionRecord>>,
    /// A predicted demand. Node pools use it to provide capacity in advance.
    pub foreseen: Option<ForeseenNeed>,
    /// The instances that the latest scale-down should keep, because they were the busiest.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub busy: BTreeSet<InstanceId>,
}

/// A manually set replica count within the policy's bounds. It acts as a minimum for one scale-down window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManualFloor {
    pub replicas: u32,
    pub until: Timestamp,
}

/// The past demand of a service at low resolution. Forecasts use it, even for a policy that is added later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemandHistory {
    pub metric: AutoscaleMetric,
    /// The target that the numbers refer to.
    pub target_milli: u64,
    /// Number of the latest bucket, counted in five-minute intervals since 1970.
    pub newest: u64,
    /// Instances that were needed to meet the target, on average, in thousandths, oldest first; [`NOT_MEASURED`] =
    /// unknown.
    pub needs: Vector<u32>,
}

impl AutoscaleState {
    #[must_use]
    pub fn given(replicas: u32) -> Self {
        Self { given: replicas, ..Self::default() }
    }

    /// Records a change to the replica count.
    pub(crate) fn step(&mut self, at: Timestamp, from: u32, to: u32) {
        let by = i64::from(to) - i64::from(from);
        if by == 0 {
            return;
        }
        self.busy.clear();
        self.steps.push_back(ReplicaChange { at, by });
        let stale = |steps: &VecDeque<ReplicaChange>| {
            steps.front().is_some_and(|first| steps.len() > MAX_STEPS || at.since(first.at) > STEPS_KEPT)
        };
        while stale(&self.steps) {
            self.steps.pop_front();
        }
    }

    pub(crate) fn record_decision(&mut self, record: &Arc<DecisionRecord>) {
        let lost_or_found = record.broken != self.last.as_ref().is_some_and(|last| last.broken);
        if record.from != record.replicas || lost_or_found {
            self.decisions.push_back(record.clone());
            let excess = self.decisions.len().saturating_sub(MAX_DECISIONS);
            self.decisions.drain(..excess);
        }
        self.last = Some(record.clone());
    }
}

impl Service {
    /// Whether a policy determines the number of instances.
    #[must_use]
    pub fn is_autoscaled(&self) -> bool {
        self.spec.has_active_policy() && self.is_active()
    }

    /// Whether a rollout is running a version for the first time. That needs at least one instance.
    #[must_use]
    pub fn is_trying_new_version(&self) -> bool {
        self.rollout
            .as_ref()
            .is_some_and(|rollout| rollout.phase == RolloutPhase::Running && !rollout.is_rollback)
    }
}

impl DemandHistory {
    /// The number of the bucket that contains this time.
    #[must_use]
    pub fn bucket(at: Timestamp) -> u64 {
        at.unix_ms() / u64::try_from(BUCKET.as_millis()).unwrap_or(1)
    }

    /// The end of the latest bucket.
    #[must_use]
    pub fn end(&self) -> Timestamp {
        let ms = u64::try_from(BUCKET.as_millis()).unwrap_or(1);
        Timestamp::from_unix_ms(self.newest.saturating_add(1).saturating_mul(ms))
    }

    /// Instances that were needed to meet this target, oldest first.
    #[allow(clippy::cast_precision_loss, reason = "exact below 2^53")]
    pub fn needs_at(&self, target_milli: u64) -> impl Iterator<Item = Option<f64>> {
        let scale = self.target_milli as f64 / target_milli.max(1) as f64 / 1000.0;
        self.needs.iter().map(move |need| (*need != NOT_MEASURED).then(|| f64::from(*need) * scale))
    }

    /// Whether the whole history is too old to be used.
    pub(crate) const fn is_over(&self, bucket: u64) -> bool {
        bucket > self.newest.saturating_add(MAX_BUCKETS as u64)
    }

    /// Adds a bucket, unless it is not newer than the latest one. If the target has changed, the earlier buckets are
    /// rescaled to it.
    pub(crate) fn record(&mut self, target_milli: u64, bucket: u64, need_milli: u32) {
        if bucket <= self.newest {
            return;
        }
        if target_milli != self.target_milli {
            let (from, to) = (u128::from(self.target_milli), u128::from(target_milli.max(1)));
            let scaled = |need: &u32| match *need {
                NOT_MEASURED => NOT_MEASURED,
                need => u32::try_from(u128::from(need) * from / to).unwrap_or(NOT_MEASURED - 1),
            };
            self.needs = self.needs.iter().map(scaled).collect();
            self.target_milli = target_milli;
        }
        for _ in self.newest + 1..bucket {
            self.needs.push_back(NOT_MEASURED);
        }
        self.needs.push_back(need_milli);
        self.newest = bucket;
        while self.needs.len() > MAX_BUCKETS {
            self.needs.pop_front();
        }
    }

    pub(crate) fn begin(metric: AutoscaleMetric, target_milli: u64, bucket: u64, need_milli: u32) -> Self {
        Self { metric, target_milli, newest: bucket, needs: Vector::unit(need_milli) }
    }
}
