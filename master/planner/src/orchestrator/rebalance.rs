//! Moves running instances to better nodes while a rebalancing run is active (`Settings::rebalance`).
//!
//! `disruption` decides which instances may move. Moves in progress are recorded in their instances
//! (`Instance::moves_to`), so a new leader neither loses nor duplicates a move. At most `parallelism` instances of a
//! service move at a time, and `max_moves` across the cluster. A service is skipped while its rollout is in progress or
//! any of its instances is not Ready. Relief waits only for a rollout that is running.
//!
//! Invariant: each move gains at least the threshold and never undoes the gain of an earlier move. A run therefore
//! terminates, and a second run immediately afterwards has nothing to do.
//!
//! See `scheduler/rebalance_moves` for how moves are selected.

pub(crate) mod upkeep;

use std::time::Duration;

use skein_common::{
    ServiceId, Timestamp,
    cluster::RebalanceRun,
    instance::{DesiredState, Instance, InstancePhase},
    node::{Availability, Liveness, Node},
    service::rollout::RolloutPhase,
};
use skein_master_state::{
    command::RebalanceStep,
    state::{ClusterState, Service},
};

use super::{PlanScope, PullKey, draft::PlanDraft, retries};
use crate::{
    disruption::{self, Purpose, Ruling},
    scheduler::{BACKOFF_TRUST, MoveCandidate, MoveLimits, RebalanceMove, Scheduler, ServiceInstances},
};

/// How long a run waits for services that are not settled, and for nodes that do not respond.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The state of services and moves, as their instances show it.
struct RebalanceSurvey<'a> {
    parties: Vec<ServiceInstances<'a>>,
    /// Moves in progress.
    moving: usize,
    /// More moves may become possible soon.
    unsettled: bool,
}

pub(super) fn advance(draft: &mut PlanDraft<'_>, scope: &PlanScope) {
    let settings = draft.state.settings();
    let config = &settings.config.scheduling.rebalance;
    match &settings.rebalance {
        // Other changes come first, because they affect what a move gains.
        Some(_) if draft.is_busy() => {}
        Some(run) => advance_run(draft, run),
        None if config.enabled() && *scope == PlanScope::All => {
            let due = settings.rebalanced_at + config.interval();
            if !draft.waits_until(due) {
                let cause = format!("every {} s", config.interval().as_secs());
                draft.plan.rebalance = Some(RebalanceStep::Begin { cause });
            }
        }
        None => {}
    }
}

fn advance_run(draft: &mut PlanDraft<'_>, run: &RebalanceRun) {
    let survey = survey(draft.state, draft.now, run.service);
    let shifts = select_moves(draft.state, run, &survey);
    let wait_until = run.started_at + SETTLE_TIMEOUT;
    let active = shifts.iter().filter(|shift| begin(draft, shift)).count();
    if active == 0 && survey.moving == 0 && !(survey.unsettled && draft.waits_until(wait_until)) {
        draft.plan.rebalance = Some(RebalanceStep::End { began: Some(run.started_at) });
    }
}

/// The moves that the next pass starts, if it has nothing else to do.
pub(super) fn next(state: &ClusterState, now: Timestamp) -> Vec<RebalanceMove> {
    let settings = state.settings();
    let Some(run) = &settings.rebalance else { return Vec::new() };
    let survey = survey(state, now, run.service);
    select_moves(state, run, &survey)
}

fn select_moves(
    state: &ClusterState,
    run: &RebalanceRun,
    survey: &RebalanceSurvey<'_>,
) -> Vec<RebalanceMove> {
    let config = &state.settings().config.scheduling.rebalance;
    let most = (config.max_moves() as usize).saturating_sub(survey.moving);
    let pace = MoveLimits { goal: run.goal, min_gain_percent: config.min_gain_percent(), most };
    Scheduler::new(state).find_moves(&survey.parties, pace)
}

/// Returns whether the move has started.
fn begin(draft: &mut PlanDraft<'_>, shift: &RebalanceMove) -> bool {
    let state = draft.state;
    let Some(instance) = state.instance(shift.instance) else { return false };
    let Some(service) = state.service(instance.service) else { return false };
    let explanation = format!("moves to node {}: {}", state.node_name(shift.to), shift.reason);
    let starts_first = Purpose::Rebalance.assess(state, draft.now).ruling(instance) == Ruling::Allow;
    if !starts_first {
        let image = PullKey::new(service, service.generation_after(Some(instance)), shift.to);
        if draft.pulls.as_mut().is_some_and(|pulls| !pulls.require(image)) {
            return false;
        }
        draft.set_desired(instance, DesiredState::Stop, &explanation);
    }
    let retry = retries::SlotRetry { explanation, moves_to: Some(shift.to), ..retries::SlotRetry::default() };
    let slot = (instance.slot, service.generation_after(Some(instance)));
    draft.create(service, slot, retry, starts_first.then_some(instance.id));
    true
}

fn survey(state: &ClusterState, now: Timestamp, only: Option<ServiceId>) -> RebalanceSurvey<'_> {
    let unsettled = state.nodes().any(|node| is_late(node));
    let mut survey = RebalanceSurvey { parties: Vec::new(), moving: 0, unsettled };
    let victims: Vec<_> = state
        .overloaded_nodes()
        .filter_map(|(node, _)| disruption::next_memory_victim(state, node, now))
        .collect();
    for service in state.services() {
        let held = service.held_generation().and_then(|generation| state.spec(service.id, generation));
        let mut party = ServiceInstances {
            service: service.id,
            spec: held.unwrap_or(&service.spec),
            replicas: Vec::new(),
            budget: 0,
            relief_budget: 0,
        };
        let (mut ready, mut moving, mut unplaced) = (0, 0, 0);
        // In the order of slots.
        let live = Vec::from_iter(state.instances_of(service.id).filter(|one| one.is_live()));
        for slot in live.chunk_by(|one, next| one.slot == next.slot) {
            let underway = slot.iter().any(|instance| is_moving(instance)) || slot.len() > 1;
            moving += usize::from(slot.iter().any(|instance| is_moving(instance)));
            ready += usize::from(slot.iter().any(|instance| state.is_serving(instance)));
            unplaced += usize::from(slot.iter().all(|instance| lacks_only_a_node(state, now, instance)));
            // The node of the slot once all current changes are done.
            let Some(last) = slot.iter().max_by_key(|i| (i.created_revision, i.id)) else { continue };
            let Some(node) = last.node.or(last.moves_to) else { continue };
            let purpose = if victims.contains(&last.id) { Purpose::OutOfMemory } else { Purpose::Rebalance };
            let ruling = (!underway && last.is_ready() && may_leave(state, now, service, last))
                .then(|| purpose.assess(state, now).ruling(last));
            let (movable, may_restart) = (ruling == Some(Ruling::Allow), ruling == Some(Ruling::Restart));
            let is_sized = state.settings().config.sizing.enabled();
            let size = if is_sized { state.expected_size(last) } else { service.spec.resources.reservation };
            party.replicas.push(MoveCandidate { instance: last.id, node, movable, may_restart, size });
        }
        survey.moving += moving;
        if only.is_none_or(|only| only == service.id) {
            party.relief_budget = relief_budget(service, moving);
            party.budget = if is_complete(service, ready) { party.relief_budget } else { 0 };
            if ready < party.replicas.len() + unplaced {
                party.replicas.iter_mut().for_each(|replica| replica.may_restart = false);
            }
            survey.unsettled |= is_unsettled(service, ready + unplaced);
        }
        survey.parties.push(party);
    }
    survey
}

/// Whether a rebalancing created the instance, and its first attempt is not Ready yet.
fn is_moving(instance: &Instance) -> bool {
    let progress = instance.observed.progress;
    instance.moves_to.is_some() && progress.attempt == 1 && progress.phase < InstancePhase::Ready
}

/// Whether the instance is waiting only for a node. That may last forever, so no run waits for it.
fn lacks_only_a_node(state: &ClusterState, now: Timestamp, instance: &Instance) -> bool {
    let others = state.instances_in(instance.service, instance.slot).filter(|other| other.id != instance.id);
    let is_free = others.filter(|other| !other.lost).all(|other| other.occupies().is_none());
    instance.node.is_none() && instance.not_before <= now && is_free
}

/// Whether the node will soon either send a heartbeat or be marked Down. Until then, nothing is moved to or from it.
fn is_late(node: &Node) -> bool {
    node.liveness == Liveness::Unknown && node.availability == Availability::Active
}

/// Whether the instance may be moved: its node is reachable and active, and no move of its slot failed recently.
fn may_leave(state: &ClusterState, now: Timestamp, service: &Service, instance: &Instance) -> bool {
    let node = instance.node.and_then(|node| state.node(node));
    let reachable = node.is_some_and(|n| n.takes_instances());
    let mut earlier = state.instances_in(instance.service, instance.slot).filter(|other| !other.is_live());
    let failed = earlier.any(|other| {
        other.moves_to.is_some()
            && (other.has_failed() || other.beside == Some(instance.id))
            && now.since(other.observed.at.max(other.created_at)) < BACKOFF_TRUST
    });
    reachable
        && !failed
        && (state.is_current(instance) || service.held_generation() == Some(instance.generation))
}

/// How many more instances of the service may leave overloaded nodes now. A paused rollout can last indefinitely.
fn relief_budget(service: &Service, moving: usize) -> usize {
    let spec = &service.spec;
    let Some(replicas) = service.wanted_replicas() else { return 0 };
    let rolls = service.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Running);
    if !service.is_active() || rolls {
        return 0;
    }
    let parallelism = if spec.update.parallelism == 0 { replicas } else { spec.update.parallelism };
    (parallelism as usize).saturating_sub(moving)
}

/// Whether all replicas serve the latest version.
fn is_complete(service: &Service, ready: usize) -> bool {
    !service.is_stopped()
        && service.rollout.as_ref().is_none_or(|rollout| !rollout.is_in_progress())
        && service.wanted_replicas().is_some_and(|replicas| ready >= replicas as usize)
}

/// Whether the service may allow moves later, so that a run waits for it. `settled`: number of instances that serve or
/// cannot be placed.
fn is_unsettled(service: &Service, settled: usize) -> bool {
    let Some(replicas) = service.wanted_replicas() else { return false };
    let rolls = service.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Running);
    let settled = settled + service.lifecycle.finished().count();
    service.is_active() && (rolls || settled < usize::try_from(replicas).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests;
