//! Records which pool machines may have data or a master that this cluster state does not know.
//!
//! See `disruption` in `master/planner`, which keeps them.

use skein_common::{
    NodeId,
    node::{Liveness, Node},
    placement::constraint::POOL_LABEL,
    pool::{PROVIDER_ID_LABEL, Pool, PoolAction, PoolActionKind, ProviderSpec, VERIFIED_LABEL},
};

use crate::{ClusterState, apply::ApplyContext, replay_rules::ReplayRule};

/// A machine can appear after its request has failed. If it never joined, it is still known to be empty. One that was
/// requested before a restore may have joined after the backup.
pub(in crate::apply) fn is_needed_for_adopted(state: &ClusterState, pool: &Pool, name: &str) -> bool {
    let since_restore = || pool.history.iter().rev().take_while(|past| past.kind != PoolActionKind::Restored);
    let was = |kind| since_restore().any(|past| past.kind == kind && past.node == name);
    state.follows(ReplayRule::PoolVerification)
        && (!was(PoolActionKind::Asked) || was(PoolActionKind::Joined))
}

/// A node that may be this machine, which seems not to have joined: it joined after the request, and matches no record.
pub(in crate::apply) fn possible_node<'a>(
    state: &'a ClusterState,
    pool: &Pool,
    name: &str,
) -> Option<&'a str> {
    let takes_names = pool.spec.provider.takes_names();
    let record = pool.nodes.get(name).filter(|one| takes_names || one.provider_id.is_some())?;
    if !state.follows(ReplayRule::PoolVerification) || !record.phase.is_provisioning() {
        return None;
    }
    // A record is newer than its request if the machine was adopted again.
    let request = pool.history.iter().find(|past| past.kind == PoolActionKind::Asked && past.node == name);
    let asked_at = request.map_or(record.asked_at, |past| past.at);
    let is_recorded = |node: &Node| {
        state.pools().flat_map(|pool| pool.nodes.values()).any(|one| {
            one.node == Some(node.id) || one.is_node(&node.description.name, node.label(PROVIDER_ID_LABEL))
        })
    };
    // Only the boot script ensures that a machine names its pool, and an executable need not use it.
    let is_scripted = matches!(pool.spec.provider, ProviderSpec::Hetzner(_));
    let may_belong =
        |node: &Node| node.label(POOL_LABEL).map_or(!is_scripted, |label| label == pool.spec.name);
    let found =
        state.nodes().find(|node| node.created_at > asked_at && may_belong(node) && !is_recorded(node))?;
    Some(&found.description.name)
}

/// Any machine may have received data after the backup, and a recovery finds only that of running instances.
pub(in crate::apply) fn on_restore(step: &mut ApplyContext<'_>) {
    if !step.state.follows(ReplayRule::PoolVerification) {
        return;
    }
    for mut pool in Vec::from_iter(step.state.pools().map(|pool| Pool::clone(pool))) {
        pool.nodes.values_mut().for_each(|record| record.unverified = true);
        let (kind, reason) = (PoolActionKind::Restored, "the cluster was restored from a backup".to_owned());
        pool.record(PoolAction { at: step.state.time, kind, node: String::new(), reason });
        step.put_pool(pool);
    }
    let verified = step.state.nodes().filter(|node| node.labels.contains_key(VERIFIED_LABEL));
    for mut node in Vec::from_iter(verified.map(|node| Node::clone(node))) {
        node.labels.remove(VERIFIED_LABEL);
        step.put_node(node);
    }
}

pub(in crate::apply) fn has_label(node: &Node) -> bool {
    node.label(VERIFIED_LABEL) == Some("true")
}

pub(in crate::apply) fn on_node_updated(step: &mut ApplyContext<'_>, node: &Node) {
    if has_label(node) {
        set_unverified(step, node.id, false);
    }
}

/// Removing a node abandons its data, but not a master on its machine, which no agent reports afterward. An unverified
/// machine that does not respond stays unverified: it may serve the cluster whose backup this one was restored from.
pub(in crate::apply) fn on_node_removed(step: &mut ApplyContext<'_>, node: &Node) {
    let is_unknown =
        node.liveness != Liveness::Ready && step.state.pool_record(node.id).is_some_and(|one| one.unverified);
    set_unverified(step, node.id, is_unknown || step.state.is_master_machine(node));
}

fn set_unverified(step: &mut ApplyContext<'_>, node: NodeId, unverified: bool) -> Option<()> {
    if !step.state.follows(ReplayRule::PoolVerification) {
        return None;
    }
    let (pool, name) = step.state.pools().find_map(|pool| {
        let record =
            pool.nodes.values().find(|one| one.node == Some(node) && one.unverified != unverified)?;
        Some((pool, &record.name))
    })?;
    let mut pool = Pool::clone(pool);
    pool.nodes.get_mut(name)?.unverified = unverified;
    step.put_pool(pool);
    Some(())
}
