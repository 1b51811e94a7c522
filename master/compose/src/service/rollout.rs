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
    if let Some(parallelism) = section.get("parallelism").and_then(|field| field.count(0, report)) {
        policy.parallelism = parallelism;
    }
    if let Some(order) = section.get("order").and_then(|field| field.choice(&ORDERS, report)) {
        policy.order = order;
    }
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
    policy.delay = section.get("delay").and_then(|field| field.duration(report)).unwrap_or_default();
    // As in Docker, 0 selects the default.
    policy.monitor = section.get("monitor").and_then(|field| field.duration(report)).unwrap_or_default();
    if let Some(permille) = section.get("max_failure_ratio").and_then(|field| field.permille(report)) {
        policy.max_failure_permille = permille;
    }
    policy
}
