//! Reads `update_config` and `rollback_config`, which control how instances are replaced.
//!
//! Invariant: a missing key gets Swarm's default, except for the order and the failure action of a highly available
//! service.

use skein_common::service::{FailureAction, ServiceAvailability, UpdateOrder, UpdatePolicy};

use crate::{diagnostic::DiagnosticReport, field::Field, keys};

const ORDERS: [(&str, UpdateOrder); 2] =
    [("stop-first", UpdateOrder::StopFirst), ("start-first", UpdateOrder::StartFirst)];
const ACTIONS: [(&str, FailureAction); 3] = [
    ("pause", FailureAction::Pause),
    ("continue", FailureAction::Continue),
    ("rollback", FailureAction::Rollback),
];

pub fn read(
    field: &Field<'_>,
    is_rollback: bool,
    availability: ServiceAvailability,
    report: &mut DiagnosticReport,
) -> UpdatePolicy {
    let mut policy = availability.default_policy(is_rollback);
    let Some(section) = field.section(keys::UPDATE, report) else { return policy };
    policy.parallelism = section.count("parallelism", 0, report).unwrap_or(policy.parallelism);
    policy.order = section.choice("order", &ORDERS, report).unwrap_or(policy.order);
    if let Some(field) = section.get("failure_action")
        && let Some(action) = field.choice(&ACTIONS, report)
    {
        // Swarm accepts a rollback as the reaction to a failed rollback, and pauses instead.
        let goes_in_circles = is_rollback && action == FailureAction::Rollback;
        if goes_in_circles {
            field.warn(report, "a failed rollback is not rolled back again: it pauses, as in Swarm");
        }
        policy.failure_action = if goes_in_circles { FailureAction::Pause } else { action };
    }
    policy.delay = section.duration("delay", report).unwrap_or_default();
    // As in Docker, 0 selects the default.
    policy.monitor = section.duration("monitor", report).unwrap_or_default();
    if let Some(permille) = section.get("max_failure_ratio").and_then(|field| field.permille(report)) {
        policy.max_failure_permille = permille;
    }
    policy
}
