//! Decides whether a slot whose instance has failed gets another one, and when.

use std::time::Duration;

use skein_common::{
    NodeId, Timestamp,
    instance::{Instance, InstancePhase},
    service::RestartCondition,
    time::backoff::Backoff,
};
use skein_master_state::ClusterState;

use crate::scheduler::BACKOFF_TRUST;

/// Backoff after the first failure in a slot. It doubles with each consecutive failure.
pub const BACKOFF_START: Duration = Duration::from_secs(10);
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// When, why and where a slot gets its next instance.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct SlotRetry {
    pub(super) not_before: Timestamp,
    pub(super) failures: u32,
    pub(super) explanation: String,
    /// See `Instance::moves_to`.
    pub(super) moves_to: Option<NodeId>,
}

/// The backoff after `failed`. The first rejection causes none, because the next instance goes to another node or gets
/// another port.
pub(super) fn retry(failed: &Instance, now: Timestamp) -> SlotRetry {
    let lived = now.since(failed.created_at);
    let failures = if lived >= BACKOFF_TRUST { 1 } else { failed.failures.saturating_add(1) };
    let rejected = failed.observed.progress.phase == InstancePhase::Rejected;
    if failures == 1 && rejected {
        return SlotRetry { failures, ..SlotRetry::default() };
    }
    let not_before = now + Backoff { initial: BACKOFF_START, max: BACKOFF_MAX }.after(failures);
    let times = if failures == 1 { "once".to_owned() } else { format!("{failures} times in a row") };
    let last = match (failed.observed.message.as_str(), failed.observed.exit_code) {
        ("", None) => "unknown reason".to_owned(),
        ("", Some(code)) => format!("exit code {code}"),
        (message, _) => message.to_owned(),
    };
    let explanation = format!("backing off until {not_before}: failed {times}, last: {last}");
    SlotRetry { not_before, failures, explanation, moves_to: None }
}

/// Whether the agent has exhausted the restarts that the service allows. The service then stays as it is until it is
/// updated, as in Swarm.
pub(super) fn has_exhausted_restarts(state: &ClusterState, instance: &Instance) -> bool {
    let Some(restart) = state.restart_policy_of(instance) else { return false };
    let restarts = instance.observed.failed_attempts();
    // Without a container, the agent no longer knows the instance or could not create it. Another node may succeed.
    let was_seen = !instance.observed.container_id.is_empty();
    let is_at_limit = was_seen && restart.max_attempts.is_some_and(|limit| restarts >= limit);
    // The exit code remains when a prune removes the container.
    let is_script = restart.only_servers && (was_seen || instance.observed.exit_code.is_some());
    instance.observed.progress.phase == InstancePhase::Failed
        && restart.condition != RestartCondition::None
        && (is_at_limit || is_script)
}
