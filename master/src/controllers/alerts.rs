//! What the leader knows about alerting in addition to the replicated state.

use parking_lot::Mutex;
use skein_master_metrics::alerting::AlertFacts;

use crate::notify::Notifier;

#[derive(Debug, Default)]
pub struct LeaderAlerts {
    pub notifier: Notifier,
    pub(crate) facts: Mutex<AlertFacts>,
}

impl LeaderAlerts {
    #[must_use]
    pub fn facts(&self) -> AlertFacts {
        self.facts.lock().clone()
    }

    /// Logs the problems that are new.
    pub(crate) fn publish(&self, facts: AlertFacts) {
        let mut known = self.facts.lock();
        for (rule, problem) in facts.problems.iter().filter(|(rule, _)| !known.problems.contains_key(*rule)) {
            tracing::warn!(rule, problem, "failed to evaluate an alert rule; its alerts keep their state");
        }
        *known = facts;
    }

    /// Logs the failure unless the receiver is already known to fail.
    pub(crate) fn log_failure(&self, receiver: &str, problem: &str) {
        if self.facts.lock().receivers.get(receiver).is_none_or(|tally| tally.problem.is_none()) {
            tracing::info!(receiver, problem, "notification failed; retrying");
        }
    }
}
