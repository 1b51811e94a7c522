//! Finds slots that should have an instance but that no plan can currently fill.
//!
//! A rollout does not wait for these slots, because one full node would otherwise keep all other instances on the old
//! version forever. It does wait for as many slots as it emptied itself. Otherwise a version that does not fit on any
//! node would take down the instances one by one.
//!
//! Invariant: the result is a pure function of state and time.
//!
//! See `rollout` for how these slots are handled and `scheduler` for why they cannot be placed.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{
    NodeId, Revision,
    instance::{Instance, InstancePhase},
    node::Node,
    service::rollout::Rollout,
};

use super::{
    draft::PlanDraft,
    history::KEPT,
    slots::{InstanceWithNode, ServiceSlots},
};

/// An instance that has waited this long for a node will not get one soon. Lower-priority instances preempted for it
/// have stopped by then (Docker's default grace period is 10 s).
pub(super) const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a rollout is in progress and the instance has waited this long solely for a node.
pub(super) fn has_no_room(draft: &mut PlanDraft<'_>, slots: &ServiceSlots<'_>, pending: &Instance) -> bool {
    let rollout = slots.service.rollout.as_ref().filter(|one| one.is_in_progress() && pending.node.is_none());
    let Some(rollout) = rollout else { return false };
    // It has waited for its dependencies, and has not been offered a node yet.
    if slots.service.is_waiting() && pending.generation == slots.service.generation {
        return false;
    }
    let records = slots.records(pending.slot);
    let others = || records.iter().filter(|other| other.id != pending.id && Some(other.id) != pending.beside);
    if others().any(|other| other.occupies().is_some() && !draft.is_instance_lost(other)) {
        return false;
    }
    let ended = others().filter_map(|other| other.history.iter().last()).map(|last| last.at).max();
    let waits_since = pending.created_at.max(pending.not_before).max(ended.unwrap_or_default());
    // The release from that wait changes the rollout.
    let released_at = (pending.generation == rollout.generation).then_some(rollout.changed_at);
    let due = waits_since.max(released_at.unwrap_or_default()) + PLACEMENT_TIMEOUT;
    !draft.waits_until(due) && !draft.is_returning_to_data(pending)
}

/// How many instances are missing because of the rollout. Slots can swap places: a slot that did not fit may take the
/// capacity of another that was stopped for its update. A scale-up in an earlier version makes up for no loss, because
/// it does not show that the current version fits.
pub(super) fn emptied_by_rollout(draft: &PlanDraft<'_>, slots: &ServiceSlots<'_>) -> usize {
    let Some(since) = slots.service.rollout.as_ref().map(Rollout::disrupts_since) else { return 0 };
    let exits: BTreeSet<_> = slots
        .all()
        .flat_map(|(_, records)| records)
        .filter_map(|record| reached(record, InstancePhase::is_terminal))
        .collect();
    let could_stay = |one: &InstanceWithNode<'_>| !one.lost && one.node.is_some_and(Node::takes_instances);
    let (mut lost, mut gained) = (0, 0);
    for (_, records) in slots.all() {
        let placed = || records.iter().filter(|record| record.node.is_some());
        let ran = |record: &&InstanceWithNode<'_>| {
            record.created_revision <= since && end(record).is_none_or(|ended| ended > since)
        };
        if let Some(live) = placed().find(|record| record.is_live()) {
            // Once there have been more replacements than records are retained, the slot's initial state is unknown.
            let is_known = placed().count() <= KEPT;
            let is_new = is_known && live.created_revision > since && !placed().any(|r| ran(&r));
            let first = placed().min_by_key(|record| record.created_revision).unwrap_or(live);
            gained += usize::from(is_new && (draft.state.is_current(live) || waited_for_exit(first, &exits)));
        } else {
            let was_replaced =
                |r: &InstanceWithNode<'_>| end(r).is_some_and(|ended| ended > since) && could_stay(r);
            lost += usize::from(placed().any(was_replaced));
        }
    }
    usize::saturating_sub(lost, gained)
}

/// Whether one of the exits happened on the instance's node while the instance was pending.
fn waited_for_exit(instance: &Instance, exits: &BTreeSet<(NodeId, Revision)>) -> bool {
    let Some((node, placed)) = reached(instance, |phase| phase > InstancePhase::Pending) else {
        return false;
    };
    exits.range((node, instance.created_revision)..).next().is_some_and(|exit| *exit < (node, placed))
}

/// Where and when the instance first had such a phase.
fn reached(instance: &Instance, matches: fn(InstancePhase) -> bool) -> Option<(NodeId, Revision)> {
    Some((instance.node?, instance.history.iter().find(|step| matches(step.progress.phase))?.revision))
}

/// The revision at which the instance stopped being wanted.
fn end(instance: &Instance) -> Option<Revision> {
    instance.history.retirement().map(|step| step.revision)
}

#[cfg(test)]
mod tests;
