//! Decides which terminated instances are retained, and when a deleted service is finally removed.
//!
//! Invariant: at most [`KEPT`] terminated records are retained per slot. No record is removed while an agent may still
//! hold the instance.

use skein_common::{instance::DesiredState, node::Liveness, service::JobPhase};
use skein_master_state::state::Service;

use super::{draft::PlanDraft, slots::ServiceSlots};

/// Number of terminated instances retained, with their container logs, for a slot that is in use.
pub const KEPT: usize = 2;

/// Stops all instances of a deleted service. The service is removed once no reachable node holds any part of it.
pub(super) fn delete(draft: &mut PlanDraft<'_>, service: &Service) {
    let state = draft.state;
    let mut left = false;
    for instance in state.instances_of(service.id).filter(|instance| !instance.lost) {
        let down = draft.node_of(instance).is_some_and(|node| node.liveness == Liveness::Down);
        if down {
            draft.mark_lost(instance, "the service was deleted".to_owned());
        } else {
            draft.set_desired(instance, DesiredState::Remove, "the service was deleted");
        }
        let goes_with_wish = instance.node.is_none() && draft.stops_instance(instance.id);
        left |= !draft.is_instance_lost(instance) && !goes_with_wish;
    }
    draft.note_retired(service);
    // Its runs are deleted before it.
    left |= state.runs_of(service.id).next().is_some();
    if !left {
        draft.plan.finish.push(service.id);
    }
}

/// Removes terminated records above the limit, and the records of slots that are no longer used. A finished job and a
/// stopped service keep their records, so that their output can be read.
pub(super) fn trim(draft: &mut PlanDraft<'_>, slots: &ServiceSlots<'_>) {
    let is_over = slots.service.job.as_ref().is_some_and(|run| run.phase != JobPhase::Running);
    for (held, records) in slots.all() {
        let keep = if held || is_over || slots.service.is_stopped() { KEPT } else { 0 };
        let mut ended: Vec<_> = records
            .iter()
            .filter(|i| i.desired == DesiredState::Stop && i.observed.progress.phase.is_terminal())
            .collect();
        ended.sort_by_key(|instance| std::cmp::Reverse((instance.created_revision, instance.id)));
        // Rejected successors must not displace the instance whose container the next one inherits.
        if slots.service.spec.container.is_kept()
            && let Some(donor) = ended.iter().position(|instance| instance.may_have_container())
        {
            ended[..=donor].rotate_right(1);
        }
        for instance in ended.into_iter().skip(keep) {
            draft.set_desired(instance, DesiredState::Remove, "");
        }
    }
}
