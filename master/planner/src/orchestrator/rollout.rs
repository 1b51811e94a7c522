//! Replaces outdated instances: those that run an older generation, or whose node is being drained or no longer
//! satisfies the constraints.
//!
//! Pending instances are replaced immediately, because nothing is lost. So are instances that are not Ready and must
//! leave their node. Any other instance is replaced only while at most `max_unavailable` are unavailable: first those
//! that are not Ready, then those that must leave their node, then by ascending slot. A new generation is rolled out
//! `parallelism` instances at a time, and not while other instances are not Ready. An instance that must leave its node
//! is exempt from this. It waits only while `parallelism` successors are starting alongside their predecessors.
//!
//! Stop-first stops the old instance and creates the new one, which waits for the old one to exit. Start-first creates
//! the new instance alongside the old one, which is stopped when the new one is Ready. A slot that had no instance
//! before and cannot get one now (`stranded`) does not block an update. A drain that Skein has chosen follows the
//! ruling of `disruption`.
//!
//! Invariant: a rollout never leaves fewer than desired − `max_unavailable` instances Ready. Its progress is derived
//! from the instances, so a new leader resumes it. Only verdicts are stored.
//!
//! See `rollout_outcome` for how a verdict is reached, `apply` for its effect, and `reserves` for the old instances that
//! stay warm.

mod fallback;

use skein_common::{
    instance::{Instance, Slot},
    node::{Availability, Liveness},
    service::{UpdateOrder, rollout::Rollout},
};
use skein_master_state::state::Service;

use super::{
    draft::PlanDraft,
    pulls, reserves, retries, rollout_outcome,
    rollout_survey::{ReplacementCandidate, RolloutSurvey},
    slots::{InstanceWithNode, ServiceSlots, SlotHolder, misplaced},
    stranded,
};
use crate::{
    data_placement::Replica,
    disruption::{Purpose, Ruling, delays_drain},
    mirrors::mirror_of,
    port_conflicts::host_mode_ports,
};

/// What has to be done about a slot.
enum SlotState {
    Fine,
    /// Its node is unreachable or accepts nothing new, and the instance can run nowhere else. It is updated later.
    Away,
    /// Its restarts are exhausted.
    GivenUp,
    /// It does not fit on any node.
    Unplaced,
    /// Not Ready yet, or being replaced.
    Unsettled,
    Outdated(ReplacementCandidate),
    /// Nothing is lost by replacing the instance immediately.
    ReplaceNow {
        reason: String,
    },
}

pub(super) fn advance<'a>(draft: &mut PlanDraft<'a>, slots: &mut ServiceSlots<'a>) {
    finish_successions(draft, slots);
    if !starts_first(slots) {
        fallback::of_moves(draft, slots);
    }
    let mut survey = survey(draft, slots);
    let service = slots.service;
    let waits = draft.release_or_missing(service).is_some();
    if waits || draft.state.is_held_for_handover(service.id) {
        // Running instances continue. They are not replaced by instances that could not start yet.
        if !waits || service.held_generation().is_some() {
            // A failure can block the rollout indefinitely, so drains proceed.
            let to_stop = replace(draft, slots, survey, 0);
            pulls::replace_when_pulled(draft, slots, &to_stop);
        }
        return;
    }
    let decided = rollout_outcome::conclude(draft, slots, &survey);
    let updates = if decided { 0 } else { rollout_outcome::updates_allowed(draft, slots, &survey) };
    survey.candidates.sort_by_key(|candidate| (candidate.ready, !candidate.misplaced, candidate.slot));
    pulls::prefetch(draft, slots, &survey);
    let to_stop = replace(draft, slots, survey, updates);
    let failure = pulls::replace_when_pulled(draft, slots, &to_stop);
    if !decided && let Some(reason) = failure.or_else(|| fallback::of_update(draft, slots)) {
        rollout_outcome::fail(draft, slots, reason);
    }
}

/// `updates`: how many instances may be brought to the new generation. Those that leave their node do not count.
///
/// Returns the Ready instances to stop once their successors' nodes have the image.
fn replace<'a>(
    draft: &mut PlanDraft<'a>,
    slots: &mut ServiceSlots<'a>,
    survey: RolloutSurvey,
    mut updates: usize,
) -> Vec<ReplacementCandidate> {
    let mut to_stop = Vec::new();
    let (service, policy) = (slots.service, slots.policy);
    let wanted = u32::try_from(survey.total + survey.stranded).unwrap_or(u32::MAX);
    let start_first = starts_first(slots);
    let serving = wanted.saturating_add(survey.budgeted_away);
    let most = usize::try_from(service.spec.max_unavailable(serving)).unwrap_or(usize::MAX);
    let parallelism = if policy.parallelism == 0 { wanted } else { policy.parallelism };
    let parallelism = usize::try_from(parallelism).unwrap_or(usize::MAX);
    let (mut unsettled, mut moving) = (survey.unsettled, survey.moving);
    let mut unavailable = survey.unavailable;
    // A user-defined limit always applies. The default limit bounds only the disruption caused by the rollout itself.
    let excused = if service.spec.disruption.is_none() { survey.stranded } else { 0 };
    for candidate in survey.candidates {
        let is_busy = if candidate.misplaced { moving >= parallelism } else { unsettled >= parallelism };
        if is_busy || (!candidate.misplaced && updates == 0) {
            continue;
        }
        // The data pins the successor to the same node. If it started alongside the old instance, it would wait forever.
        let replica = Replica { state: draft.state, service, slot: candidate.slot };
        let follows_data = candidate.misplaced && replica.follows_data();
        let is_move =
            slots.hold(candidate.slot).instance().is_some_and(|old| is_chosen_move(draft, slots, &old));
        // A container cannot start alongside itself.
        let is_restart = || {
            !candidate.misplaced
                && most > 0
                && draft.state.container_donor(service.id, candidate.slot, service.generation).is_some()
        };
        // No file of a stack says that its image's volume can have two writers.
        let has_sole_writer = || {
            let latest = draft.state.volumes().latest_data(service, service.generation, candidate.slot);
            most > 0 && latest.is_some_and(|data| data.lasting)
        };
        let overlaps = || {
            policy.order == UpdateOrder::Automatic
                && slots.hold(candidate.slot).instance().is_some_and(|old| can_overlap(draft, service, &old))
        };
        if (start_first || is_move || overlaps())
            && candidate.ready
            && !follows_data
            && !is_restart()
            && !has_sole_writer()
        {
            moving += 1;
            slots.start_successor(draft, candidate.slot, &candidate.reason);
        } else if !candidate.ready {
            slots.supersede(draft, candidate.slot, &candidate.reason);
        } else if unavailable < most.saturating_add(if candidate.misplaced { 0 } else { excused }) {
            unavailable += 1;
            to_stop.push(candidate.clone());
        } else {
            continue;
        }
        unsettled += 1;
        updates -= usize::from(!candidate.misplaced);
    }
    to_stop
}

/// Two instances on one node cannot share a port in host mode.
fn starts_first(slots: &ServiceSlots<'_>) -> bool {
    slots.policy.order == UpdateOrder::StartFirst && host_mode_ports(&slots.service.spec).next().is_none()
}

/// Whether this instance can safely run alongside a successor. The automatic order then starts the successor first.
fn can_overlap(draft: &PlanDraft<'_>, service: &Service, old: &InstanceWithNode<'_>) -> bool {
    let (state, spec) = (draft.state, &service.spec);
    spec.is_stateless_server()
        && state.spec_of(old).is_some_and(|own| own.is_stateless_server())
        && old.observed.volumes.iter().all(|volume| !volume.anonymous || spec.is_disposable(&volume.target))
        // A sidecar may be the process that listens, and it joins only one of the two containers.
        && !state.services_of_stack(spec.stack()).any(|one| one.spec.container.options().is_sidecar_of(&spec.name))
}

/// Whether the instance is interchangeable, and is replaced only because Skein drains its node. A change of version
/// follows the update order.
fn is_chosen_move(draft: &PlanDraft<'_>, slots: &ServiceSlots<'_>, instance: &InstanceWithNode<'_>) -> bool {
    drain_ruling(draft, instance) == Some(Ruling::Allow) && slots.runs_target_generation(draft, instance)
}

/// `None` = Skein does not drain the instance's node.
fn drain_ruling(draft: &PlanDraft<'_>, instance: &InstanceWithNode<'_>) -> Option<Ruling> {
    Some(Purpose::of_drain(draft.state, instance.node?)?.assess(draft.state, draft.now).ruling(instance))
}

/// Stops the old instance once the new one is Ready, and stops the new one if it is no longer wanted.
fn finish_successions<'a>(draft: &mut PlanDraft<'a>, slots: &mut ServiceSlots<'a>) {
    for (slot, holder, successor) in slots.successions() {
        let ready = successor.is_ready();
        let holder_stays = slots.runs_target_generation(draft, &holder)
            && must_leave(draft, slots.service, &holder).is_none();
        // While the rollout is paused, an instance that must leave its node is replaced by the last good generation.
        let may_be_bad = slots.service.held_generation().is_some()
            && !holder_stays
            && successor.generation != slots.generation(slot);
        if !slots.runs_target_generation(draft, &successor)
            || must_leave(draft, slots.service, &successor).is_some()
        {
            slots.end_successor(draft, slot, "the service was updated again");
        } else if !ready && may_be_bad {
            slots.end_successor(draft, slot, "the rollout is waiting for user action");
        } else if holder_stays && !ready && !may_still_move(draft, slots.service, &successor) {
            let reason = match successor.generation == holder.generation {
                true => "its predecessor no longer has to leave its node",
                false => "its predecessor keeps serving instead",
            };
            slots.end_successor(draft, slot, reason);
        } else if !ready && is_overdue(draft, SlotHolder::Live(holder)) {
            slots.hand_over(draft, slot, "the drain deadline has passed");
        } else if ready {
            let moved = successor.moves_to.and(successor.node);
            let reason =
                moved.map(|node| format!("moved to node {}: its successor is ready", node.description.name));
            slots.hand_over(draft, slot, reason.as_deref().unwrap_or("its successor is ready"));
            if can_overlap(draft, slots.service, &holder) {
                reserves::keep(draft, slots.service, &holder, &successor);
            }
        }
    }
}

/// Whether the drain of the instance's node has passed its deadline. Before that, the planner is woken at the deadline.
pub(super) fn is_overdue(draft: &mut PlanDraft<'_>, hold: SlotHolder<'_>) -> bool {
    let SlotHolder::Live(instance) = hold else { return false };
    let drained = instance.node.filter(|node| node.availability == Availability::Drained);
    if let Some(by) = drained.and_then(|node| node.drain_by).filter(|by| *by > draft.now) {
        draft.wake(by);
    }
    drained.is_some_and(|node| node.is_overdue(draft.now))
}

/// Whether the successor belongs to a rebalancing move and has time left to become Ready.
fn may_still_move(draft: &mut PlanDraft<'_>, service: &Service, successor: &Instance) -> bool {
    let deadline = service.spec.update.progress_deadline;
    successor.moves_to.and(successor.node).is_some()
        && (deadline.is_zero() || draft.waits_until(successor.created_at + deadline))
}

fn survey<'a>(draft: &mut PlanDraft<'a>, slots: &mut ServiceSlots<'a>) -> RolloutSurvey {
    let (mut survey, mut unplaced) = (RolloutSurvey::default(), 0);
    let held: Vec<_> = slots.held().collect();
    for (slot, hold) in held {
        let available = match hold {
            SlotHolder::Live(instance) => draft.state.is_serving(&instance),
            SlotHolder::Completed(_) | SlotHolder::Finished => true,
            SlotHolder::Free | SlotHolder::Failed(_) | SlotHolder::Created => false,
        };
        let overdue = is_overdue(draft, hold);
        let successor = slots.successor(slot);
        survey.moving += usize::from(successor.is_some());
        let standing = match judge(draft, slots, slot, hold) {
            // The instance keeps serving on the node that it must leave until another node has capacity.
            SlotState::Outdated(ReplacementCandidate { misplaced: true, ready: true, .. })
                if successor.is_some_and(|successor| stranded::has_no_room(draft, slots, &successor)) =>
            {
                SlotState::Away
            }
            _ if successor.is_some() => SlotState::Unsettled,
            SlotState::Outdated(ReplacementCandidate { reason, misplaced: true, .. }) if overdue => {
                SlotState::ReplaceNow { reason }
            }
            standing => standing,
        };
        if matches!(standing, SlotState::Away) {
            survey.away += 1;
            // A replica that is not Ready on a paused node is missing like any other.
            let is_missing = !available && !slots.service.spec.mode.is_per_node();
            survey.unavailable += usize::from(is_missing);
            survey.budgeted_away += u32::from(available || is_missing);
            continue;
        }
        if matches!(standing, SlotState::GivenUp | SlotState::Unplaced) {
            unplaced += usize::from(matches!(standing, SlotState::Unplaced));
            survey.stranded += 1;
            survey.unavailable += 1;
            continue;
        }
        survey.total += 1;
        survey.updated += usize::from(is_updated(draft, slots, slot, hold));
        match standing {
            SlotState::Fine | SlotState::Away | SlotState::GivenUp | SlotState::Unplaced => continue,
            SlotState::Unsettled => survey.unsettled += 1,
            SlotState::Outdated(candidate) => survey.candidates.push(candidate),
            SlotState::ReplaceNow { reason } => {
                survey.unsettled += 1;
                slots.supersede(draft, slot, &reason);
            }
        }
        survey.unavailable += usize::from(!available);
    }
    // The rollout waits for the slots that it emptied itself. It also waits if no instance is left at all, and reports
    // the reason when its deadline passes.
    let awaited = match survey.total {
        0 => survey.stranded,
        _ if unplaced > 0 => unplaced.min(stranded::emptied_by_rollout(draft, slots)),
        _ => 0,
    };
    survey.stranded -= awaited;
    survey.total += awaited;
    survey.unsettled += awaited;
    survey
}

fn is_updated(draft: &PlanDraft<'_>, slots: &ServiceSlots<'_>, slot: Slot, hold: SlotHolder<'_>) -> bool {
    match hold {
        SlotHolder::Created | SlotHolder::Finished => true,
        SlotHolder::Live(instance) | SlotHolder::Completed(instance) => {
            slots.successor(slot).is_some() || draft.state.is_current(&instance)
        }
        SlotHolder::Free | SlotHolder::Failed(_) => false,
    }
}

fn judge(draft: &mut PlanDraft<'_>, slots: &ServiceSlots<'_>, slot: Slot, hold: SlotHolder<'_>) -> SlotState {
    let service = slots.service;
    let updated = || format!("the service was updated to generation {}", service.generation);
    match hold {
        SlotHolder::Free | SlotHolder::Finished => SlotState::Fine,
        SlotHolder::Failed(instance) if retries::has_exhausted_restarts(draft.state, &instance) => {
            SlotState::GivenUp
        }
        SlotHolder::Created | SlotHolder::Failed(_) => SlotState::Unsettled,
        SlotHolder::Completed(instance) if draft.state.is_current(&instance) => SlotState::Fine,
        SlotHolder::Completed(_) => SlotState::Outdated(ReplacementCandidate {
            slot,
            reason: updated(),
            ready: false,
            misplaced: false,
        }),
        SlotHolder::Live(instance) => {
            let outdated = !draft.state.is_current(&instance);
            let is_held_up = service.rollout.as_ref().is_some_and(Rollout::is_waiting_for_user)
                || service.held_generation() == Some(instance.generation);
            if instance.node.is_none() {
                // A paused rollout starts nothing new.
                return if outdated && !is_held_up {
                    SlotState::ReplaceNow { reason: updated() }
                } else if stranded::has_no_room(draft, slots, &instance) {
                    SlotState::Unplaced
                } else {
                    SlotState::Unsettled
                };
            }
            let leave = must_leave(draft, service, &instance);
            let reason = leave.clone().or_else(|| outdated.then(updated));
            judge_placed(draft, slots, &instance, leave.is_some(), reason)
        }
    }
}

fn judge_placed(
    draft: &PlanDraft<'_>,
    slots: &ServiceSlots<'_>,
    instance: &InstanceWithNode<'_>,
    misplaced: bool,
    reason: Option<String>,
) -> SlotState {
    let (slot, ready) = (instance.slot, instance.is_ready());
    match instance.node.map(|node| node.liveness) {
        Some(Liveness::Ready) => {}
        Some(Liveness::Down) | None if slots.service.spec.mode.is_per_node() => return SlotState::Away,
        // A request to stop would not reach the instance.
        Some(Liveness::Unknown | Liveness::Down) | None => return SlotState::Unsettled,
    }
    // If a successor could run only on this node, which accepts no new instances, a stop would be pointless.
    let closed = instance.node.filter(|node| !node.takes_instances()).map(|node| node.id);
    let is_stuck =
        || closed.is_some() && draft.successor_item(instance, slots.service.generation).pinned == closed;
    match reason {
        None if ready => SlotState::Fine,
        None => SlotState::Unsettled,
        Some(_) if !misplaced && is_stuck() => SlotState::Away,
        Some(reason) if misplaced && !ready => SlotState::ReplaceNow { reason },
        Some(reason) => SlotState::Outdated(ReplacementCandidate { slot, reason, ready, misplaced }),
    }
}

/// Why a replicated instance has to leave its node. (Slots of global services are removed when their node is no longer
/// eligible.)
fn must_leave(draft: &PlanDraft<'_>, service: &Service, instance: &InstanceWithNode<'_>) -> Option<String> {
    if service.spec.mode.is_per_node() || delays_drain(draft.state, instance, draft.now).is_some() {
        return None;
    }
    let current = instance.generation == service.generation;
    let spec = if current { Some(&service.spec) } else { draft.state.spec_of(instance) };
    // The users of a mirror leave together, once its standby can take them.
    let node = instance
        .node
        .filter(|node| mirror_of(draft.state, instance).is_none() || node.is_overdue(draft.now))?;
    misplaced(node, spec?).filter(|_| drain_ruling(draft, instance) < Some(Ruling::Stay))
}

#[cfg(test)]
mod availability_tests;
#[cfg(test)]
mod pace_tests;
#[cfg(test)]
mod tests;
