//! Reacts to a node that can take instances again, or for the first time.

use std::collections::BTreeSet;

use skein_common::{NodeId, instance::Instance, service::rollout::RolloutPhase};

use super::{ApplyContext, rebalance};
use crate::{replay_rules::ReplayRule, state::Service};

/// `what` completes the sentence "node NAME …".
pub(super) fn apply(step: &mut ApplyContext<'_>, id: NodeId, what: &str) {
    restart_deadlines(step, id);
    rebalance::on_node_available(step, id, what);
}

/// A rollout cannot replace an instance that is bound to an unavailable node, so that time is no lack of progress.
fn restart_deadlines(step: &mut ApplyContext<'_>, node: NodeId) {
    let state = &*step.state;
    let is_bound = |one: &Instance| {
        state.spec_of(one).is_some_and(|spec| spec.mode.is_per_node() || spec.data_group().next().is_some())
            || !state.volumes().data_of(one).is_empty()
    };
    let live =
        state.instances_on(node).filter(|one| state.follows(ReplayRule::RolloutContinuity) && one.is_live());
    let outdated = live.filter(|one| !state.is_current(one) && is_bound(one));
    for id in outdated.map(|one| one.service).collect::<BTreeSet<_>>() {
        let Some(mut service) = step.state.service(id).map(|one| Service::clone(one)) else { continue };
        if let Some(rollout) = service.rollout.as_mut().filter(|one| one.phase == RolloutPhase::Running) {
            rollout.changed_at = step.state.time;
            step.put_service(service);
        }
    }
}
