//! Relieves overloaded nodes and heals the spread of replicas, without a rebalancing run.
//!
//! Invariant: these moves follow the rules and the pace of a run, and no replica moves twice within [`REST`].

use std::time::Duration;

use skein_common::{InstanceId, Timestamp};
use skein_master_state::state::ClusterState;

use super::{PlanDraft, RebalanceSurvey, begin, is_late, survey};
use crate::scheduler::Scheduler;

const REST: Duration = Duration::from_secs(300);
/// While instances move, the next moves are chosen at this interval.
const FOLLOW_UP: Duration = Duration::from_secs(3);

pub(in crate::orchestrator) fn advance(draft: &mut PlanDraft<'_>) {
    let (state, now) = (draft.state, draft.now);
    let config = &state.settings().config;
    let is_overloaded = state.overloaded_nodes().next().is_some();
    let heals = config.sizing.heal_spread() && !state.nodes().any(|node| is_late(node));
    if draft.is_busy() || !(is_overloaded || heals) {
        return;
    }
    let survey = rested(state, now);
    let most = (config.scheduling.rebalance.max_moves() as usize).saturating_sub(survey.moving);
    let mut scheduler = Scheduler::new(state);
    let mut moves = scheduler.relieve_overloads(&survey.parties, most).moves;
    if moves.is_empty() && heals && state.settings().rebalance.is_none() {
        moves = scheduler.heal_spread(&survey.parties, most, now);
    }
    for one in &moves {
        begin(draft, one);
    }
    if survey.moving + moves.len() > 0 {
        draft.wake(now + FOLLOW_UP);
    }
}

/// The instances that should leave an overloaded node, and need a new node to do so.
pub(crate) fn stranded_by_load(state: &ClusterState) -> Vec<InstanceId> {
    if state.overloaded_nodes().next().is_none() {
        return Vec::new();
    }
    // The pace determines when instances move, not whether they need a node.
    let mut services = survey(state, state.time(), None).parties;
    for service in services.iter_mut().filter(|service| service.spec.replicas().is_some()) {
        service.relief_budget = usize::MAX;
    }
    Scheduler::new(state).relieve_overloads(&services, usize::MAX).stranded
}

fn rested(state: &ClusterState, now: Timestamp) -> RebalanceSurvey<'_> {
    let mut survey = survey(state, now, None);
    for replica in survey.parties.iter_mut().flat_map(|service| &mut service.replicas) {
        let moved = state.instance(replica.instance).filter(|one| one.moves_to.is_some());
        if moved.is_some_and(|one| now.since(one.created_at) < REST) {
            (replica.movable, replica.may_restart) = (false, false);
        }
    }
    survey
}
