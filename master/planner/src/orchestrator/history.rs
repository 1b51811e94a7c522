//! Decides which terminated instances are retained, how long a failing slot backs off, and when a deleted service is
//! finally removed.
//!
//! Invariant: at most [`KEPT`] terminated records are retained per slot. No record is removed while an agent may still
//! hold the instance.

use std::time::Duration;

use skein_common::{
    NodeId, Timestamp,
    instance::{Desired, Instance, Phase},
    node::Liveness,
    service::JobPhase,
};
use skein_master_state::state::Service;

use super::{draft::Draft, slots::Slots};
use crate::scheduler::BACKOFF_TRUST;

/// Number of terminated instances retained, with their container logs, for a slot that is in use.
pub const KEPT: usize = 2;
/// Backoff after the first failure in a slot. It doubles with each consecutive failure.
pub const BACKOFF_START: Duration = Duration::from_secs(10);
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// When, why and where a slot gets its next instance.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Retry {
    pub(super) not_before: Timestamp,
    pub(super) failures: u32,
    pub(super) explanation: String,
    /// See `Instance::moves_to`.
    pub(super) moves_to: Option<NodeId>,
}

/// The backoff after `failed`. The first rejection causes none, because the next instance goes to another node or gets
/// another port.
pub(super) fn retry(failed: &Instance, now: Timestamp) -> Retry {
    let lived = now.since(failed.created_at);
    let failures = if lived >= BACKOFF_TRUST { 1 } else { failed.failures.saturating_add(1) };
    let rejected = failed.observed.progress.phase == Phase::Rejected;
    if failures == 1 && rejected {
        return Retry { failures, ..Retry::default() };
    }
    let doublings = failures.saturating_sub(1).min(16);
    let wait = BACKOFF_START.saturating_mul(1 << doublings).min(BACKOFF_MAX);
    let not_before = now + wait;
    let times = if failures == 1 { "once".to_owned() } else { format!("{failures} times in a row") };
    let last = match (failed.observed.message.as_str(), failed.observed.exit_code) {
        ("", None) => "unknown reason".to_owned(),
        ("", Some(code)) => format!("exit code {code}"),
        (message, _) => message.to_owned(),
    };
    let explanation = format!("waits until {not_before}: failed {times}, last: {last}");
    Retry { not_before, failures, explanation, moves_to: None }
}

/// Stops all instances of a deleted service. The service is removed once no reachable node holds any part of it.
pub(super) fn delete(draft: &mut Draft<'_>, service: &Service) {
    let state = draft.state;
    let mut left = false;
    for instance in state.instances_of(service.id).filter(|instance| !instance.lost) {
        let down = draft.node_of(instance).is_some_and(|node| node.liveness == Liveness::Down);
        if down {
            draft.lose(instance, "the service is deleted".to_owned());
        } else {
            draft.set_desired(instance, Desired::Remove, "the service is deleted");
        }
        let goes_with_wish = instance.node.is_none() && draft.ends(instance.id);
        left |= !draft.loses(instance) && !goes_with_wish;
    }
    // Its runs are deleted before it.
    left |= state.runs_of(service.id).next().is_some();
    if !left {
        draft.finish_service(service.id);
    }
}

/// Removes terminated records above the limit, and the records of slots that are no longer used. A finished job keeps
/// its records, so that its output can be read.
pub(super) fn trim(draft: &mut Draft<'_>, slots: &Slots<'_>) {
    let is_over = slots.service.job.as_ref().is_some_and(|run| run.phase != JobPhase::Running);
    for (held, records) in slots.all() {
        let keep = if held || is_over { KEPT } else { 0 };
        let mut ended: Vec<_> = records
            .iter()
            .filter(|i| i.desired == Desired::Stop && i.observed.progress.phase.is_terminal())
            .collect();
        ended.sort_by_key(|instance| std::cmp::Reverse((instance.created_revision, instance.id)));
        for instance in ended.into_iter().skip(keep) {
            draft.set_desired(instance, Desired::Remove, "");
        }
    }
}
