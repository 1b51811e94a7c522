//! Evaluates alert rules over the recorded metrics and decides which notifications are due.
//!
//! Invariant: alerts, notifications and silences are replicated ([`skein_master_state::alerts`]); metrics are not. A
//! new leader therefore neither loses an alert nor sends its notification twice.
//!
//! Results are plain values. See `skein-master-leader` for how they are proposed, and `notify` in the `master` crate
//! for their delivery.

mod causes;
mod default_rules;
mod evaluation;
mod inventory;
mod notifications;
mod rules;
mod silences;
mod template;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use self::{
    causes::add_causes,
    default_rules::default_rules,
    evaluation::{EvaluationResult, RecordingSince, RuleProblem, evaluate_rules},
    notifications::{
        ALERTMANAGER_FORGETS, ALERTMANAGER_REPEAT, DueNotification, NotificationAlert, due_notifications,
        receivers_of,
    },
    rules::{Rule, RuleSet, violations},
    silences::{SuppressionReason, is_silenced, matcher_mistake, suppressed_alerts},
};

/// The alert that each master sends on its own while it sees no leader, because rules are not evaluated without one.
pub const NO_LEADER: &str = "NoLeader";
/// Maximum number of alerts per rule. A user's rule that exceeds it has a mistake in its expression.
pub const MAX_ALERTS_OF_RULE: usize = 500;

/// The leader's in-memory status of rules and notifications.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AlertFacts {
    pub receivers: BTreeMap<String, ReceiverTally>,
    /// Rules that cannot be evaluated, and the reasons.
    pub problems: BTreeMap<String, String>,
}

/// Results of sending notifications to a receiver since this master became the leader.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReceiverTally {
    pub sent: u64,
    pub failed: u64,
    /// Why the last attempt failed; `None` = it succeeded, or no notification is waiting any more.
    pub problem: Option<String>,
}
