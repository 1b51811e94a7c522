//! Keeps a pool's records consistent with their nodes when an agent registers, or a user activates or removes a node.

use skein_common::{
    NodeId,
    node::{Availability, Liveness, Node, NodeDescription},
    placement::constraint::POOL_LABEL,
    pool::{PROVIDER_ID_LABEL, Pool, PoolPhase, Retirement},
};

use crate::{
    ClusterState,
    apply::ApplyContext,
    command::{Precondition, Rejection},
    replay_rules::ReplayRule,
};

/// A machine of `skein pool check` starts paused, because an instance with data would keep it. So does an abandoned
/// one, because its deletion would destroy that data.
pub(in crate::apply) fn initial_availability(state: &ClusterState, node: &NodeDescription) -> Availability {
    let provider_id = node.labels.get(PROVIDER_ID_LABEL).map(String::as_str);
    // Two providers can use the same IDs.
    let own_pool = node.labels.get(POOL_LABEL).filter(|_| state.follows(ReplayRule::RejoinedMachines));
    let mut records = state.pools().flat_map(|pool| {
        let is_own = own_pool.is_none_or(|name| *name == pool.spec.name);
        pool.nodes.values().filter(move |one| is_own || one.name == node.name)
    });
    let is_temporary = state.follows(ReplayRule::PoolVerification)
        && records.any(|one| {
            let is_abandoned = state.is_abandoned(one) && !one.unverified;
            (is_abandoned || one.retirement == Some(Retirement::Check))
                && one.is_node(&node.name, provider_id)
        });
    if is_temporary { Availability::Paused } else { Availability::Active }
}

/// A deletion cannot be canceled, because the provider may already have received the call.
pub(in crate::apply) fn check_activation(state: &ClusterState, node: NodeId) -> Result<(), Rejection> {
    if !state.follows(ReplayRule::PoolVerification)
        || state.pool_record(node).is_none_or(|one| one.phase != PoolPhase::Deleting)
    {
        return Ok(());
    }
    let name = state.node_name(node);
    Precondition::InUse.reject(format!(
        "node {name} cannot be activated, because its pool is deleting the machine; see skein pool ls"
    ))
}

/// Starts the time that a machine gets to join again. That of a dead node is needed for its replacement.
pub(in crate::apply) fn on_node_removed(step: &mut ApplyContext<'_>, node: &Node) -> Option<()> {
    let record = step.state.pool_record(node.id)?;
    if !step.state.follows(ReplayRule::PoolVerification)
        || node.liveness == Liveness::Down
        || record.phase != PoolPhase::Joined
    {
        return None;
    }
    let has_node = |pool: &Pool| pool.nodes.values().any(|one| one.node == Some(node.id));
    let mut pool = Pool::clone(step.state.pools().find(|pool| has_node(pool))?);
    pool.nodes.get_mut(&record.name)?.phase_at = step.state.time;
    step.put_pool(pool);
    Some(())
}
