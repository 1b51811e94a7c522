//! The stored form of an update policy.
//!
//! Invariant: a policy that version 0.4 has stored equals the one that the same file yields now, unless the file sets
//! `monitor: 5s`. That version stored it like the default.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{FailureAction, UpdateOrder, UpdatePolicy};

#[derive(Serialize, Deserialize)]
struct StoredUpdatePolicy {
    parallelism: u32,
    order: UpdateOrder,
    delay: Duration,
    monitor: Duration,
    max_failure_permille: u16,
    failure_action: FailureAction,
    progress_deadline: Duration,
    canary: u32,
    auto_promote: bool,
    /// See [`UpdatePolicy::with_recorded_monitor`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    explicit_monitor: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ignores_traffic: bool,
}

impl Serialize for UpdatePolicy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[rustfmt::skip]
        let Self {
            parallelism, order, delay, max_failure_permille, failure_action, progress_deadline, canary, auto_promote,
            ignores_traffic, monitor: _, unmonitored: _,
        } = *self;
        #[rustfmt::skip]
        let stored = StoredUpdatePolicy {
            parallelism, order, delay, max_failure_permille, failure_action, progress_deadline, canary, auto_promote,
            ignores_traffic, monitor: self.monitoring_period(), explicit_monitor: self.has_monitor_mark(),
        };
        stored.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for UpdatePolicy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[rustfmt::skip]
        let StoredUpdatePolicy {
            parallelism, order, delay, max_failure_permille, failure_action, progress_deadline, canary, auto_promote,
            ignores_traffic, monitor, explicit_monitor,
        } = StoredUpdatePolicy::deserialize(deserializer)?;
        #[rustfmt::skip]
        let policy = Self {
            parallelism, order, delay, max_failure_permille, failure_action, progress_deadline, canary, auto_promote,
            ignores_traffic, ..Self::default()
        };
        Ok(policy.with_recorded_monitor(monitor, explicit_monitor))
    }
}
