//! Keeps the instance that a start-first release has replaced running until its successor has been monitored. A rollback
//! in that time only switches the traffic back.
//!
//! Such an instance has the desired state Stop, so the rest of the system treats it like one that is being drained: it has
//! no traffic, holds no slot, and still occupies its node.
//!
//! Invariant: a warm instance is released as soon as anything else needs its slot, its node or its resources. After a
//! return, the slot is as it was before the successor became ready, and `rollout` decides about that successor.

use skein_common::{
    Resources, Timestamp,
    instance::{DesiredState, Instance, InstanceCause},
};
use skein_master_state::{
    FeatureLevel,
    command::ReserveStep,
    state::{ClusterState, Service},
};

use super::{draft::PlanDraft, rollout_outcome::monitoring_period, slots::misplaced};

enum Decision {
    StayUntil(Timestamp),
    Return,
    Release,
}

/// Keeps an instance warm that this plan stops in favor of its successor, if the change is a release.
pub(super) fn keep(draft: &mut PlanDraft<'_>, service: &Service, old: &Instance, successor: &Instance) {
    let state = draft.state;
    let is_release =
        service.rollout.as_ref().is_some_and(|rollout| rollout.is_in_progress() && !rollout.is_rollback)
            && state.spec_of(old).is_some_and(|own| !service.spec.is_restart_of(own));
    if is_release
        && state.level() >= FeatureLevel::EIGHTH
        && draft.stops_instance(old.id)
        && let Decision::StayUntil(until) = decide(state, service, old, successor, draft.now)
    {
        draft.change_reserve(old.id, ReserveStep::Keep);
        draft.wake(until);
    }
}

/// Decides about the service's warm instances. Returns whether one of them returns to its slot.
pub(super) fn advance(draft: &mut PlanDraft<'_>, service: &Service) -> bool {
    let (state, mut returns) = (draft.state, false);
    for old in state.instances_of(service.id).filter(|one| one.is_warm()) {
        let others = || state.instances_in(service.id, old.slot).filter(|one| one.id != old.id);
        let successor = others()
            .filter(|one| one.beside == Some(old.id) && one.desired == DesiredState::Run)
            .max_by_key(|one| one.created_revision)
            .filter(|successor| others().all(|one| one.id == successor.id || !one.is_live()));
        match successor.map_or(Decision::Release, |new| decide(state, service, old, new, draft.now)) {
            Decision::StayUntil(until) if !is_in_the_way(state, service, old) => draft.wake(until),
            Decision::StayUntil(_) | Decision::Release => draft.change_reserve(old.id, ReserveStep::Release),
            Decision::Return => {
                draft.change_reserve(old.id, ReserveStep::Return);
                returns = true;
            }
        }
    }
    returns
}

fn decide(
    state: &ClusterState,
    service: &Service,
    old: &Instance,
    successor: &Instance,
    now: Timestamp,
) -> Decision {
    let node = old.node.and_then(|node| state.node(node));
    let may_stay = node.zip(state.spec_of(old)).is_some_and(|(node, spec)| misplaced(node, spec).is_none());
    let can_serve = may_stay && old.is_ready() && !state.is_out_of_reach(old);
    let is_halted_by_user = matches!(
        successor.observed.reported_cause,
        Some(InstanceCause::StoppedInDocker | InstanceCause::Paused)
    );
    if !can_serve || is_halted_by_user || service.is_stopped() || state.is_retired(service) {
        return Decision::Release;
    }
    if state.is_current(old) || !state.is_serving(successor) {
        return Decision::Return;
    }
    // The failure action follows a verdict only in a later plan.
    let is_in_doubt =
        service.rollout.as_ref().is_some_and(|one| one.is_suspected() || one.failed_traffic().is_some());
    let period = monitoring_period(&service.spec.update, is_in_doubt);
    let until = successor.ready_since.map(|since| since + period);
    until
        .filter(|until| *until > now && state.is_current(successor))
        .map_or(Decision::Release, Decision::StayUntil)
}

/// Whether an instance that has been created since the release began may be waiting for this one's resources.
fn is_in_the_way(state: &ClusterState, service: &Service, old: &Instance) -> bool {
    let since = service.rollout.as_ref().map(|rollout| rollout.since).unwrap_or_default();
    let has_reserved = state.reservation(old) != Resources::ZERO || !old.devices.is_empty();
    let needs_only_room = |pending: &Instance| {
        let mut others =
            state.instances_in(pending.service, pending.slot).filter(|one| Some(one.id) != pending.beside);
        state.service(pending.service).is_some_and(|own| !own.is_waiting())
            && others.all(|one| one.occupies().is_none() || one.lost)
    };
    state.pending().any(|one| {
        one.created_revision >= since && (has_reserved || one.service == service.id) && needs_only_room(one)
    })
}

#[cfg(test)]
mod tests;
