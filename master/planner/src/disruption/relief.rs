//! Assesses the overloads that moving interchangeable instances would not relieve, or that a drain would cause.

use std::cmp::Reverse;

use skein_common::{InstanceId, NodeId, Timestamp, instance::Instance, resources::ResourceKind};
use skein_master_state::ClusterState;

use super::{Obstacle, Purpose, Ruling};

/// Above this share of a node's memory, a kill is imminent. An overload starts earlier.
const EXHAUSTED_PERCENT: u64 = 95;
/// Below this share of a resource, an overload ends.
const RELIEVED_PERCENT: u64 = 82;

/// The instance to which [`Purpose::OutOfMemory`] applies: the one that the node's agent would kill.
#[must_use]
pub fn next_memory_victim(state: &ClusterState, node: NodeId, now: Timestamp) -> Option<InstanceId> {
    let (kind, _) = state.pressure(node).shortage?;
    if kind != ResourceKind::Memory || !stays_above(state, node, kind, EXHAUSTED_PERCENT, now) {
        return None;
    }
    let assessment = Purpose::Rebalance.assess(state, now);
    let staying =
        state.instances_on(node).filter(|one| one.is_live() && assessment.ruling(one) != Ruling::Allow);
    let ranked = staying.filter_map(|one| {
        let excess = state
            .measured_size(one.service, one.slot)
            .memory_bytes
            .saturating_sub(state.protected_memory(one));
        (excess > 0).then_some((state.service(one.service)?.spec.placement.priority, Reverse(excess), one.id))
    });
    ranked.min().map(|(.., instance)| instance)
}

/// A node that has received more than its memory can hold. There is no margin, because the user requested the drain.
pub(crate) fn overfilled_node(before: &ClusterState, after: &ClusterState) -> Option<NodeId> {
    let overfilled = after.nodes().find(|node| {
        let [old, new] = [before, after].map(|state| state.measured_load(node.id, |_| true).memory_bytes);
        new > old.max(node.allocatable().memory_bytes)
    });
    overfilled.map(|node| node.id)
}

/// For each overloaded node, the largest instance that stays only because its service lacks a label.
pub fn relief_blockers(state: &ClusterState, now: Timestamp) -> impl Iterator<Item = (NodeId, &Instance)> {
    let assessment = Purpose::Rebalance.assess(state, now);
    let stuck = state
        .overloaded_nodes()
        .filter(move |(node, kind)| stays_above(state, *node, *kind, RELIEVED_PERCENT, now));
    stuck.filter_map(move |(node, kind)| {
        let size = |one: &Instance| state.measured_size(one.service, one.slot).get(kind);
        // Moving a tiny instance is no relief, and one that is alone would overload the next node.
        let least = state.node(node)?.allocatable().get(kind) / 20;
        let helpful = least..state.measured_load(node, |_| true).get(kind).saturating_sub(least);
        let singletons = state.instances_on(node).map(AsRef::as_ref).filter(|one: &&Instance| {
            one.is_live()
                && helpful.contains(&size(one))
                && assessment.hindrance(one).is_some_and(|found| found.obstacle == Obstacle::Singleton)
        });
        Some((node, singletons.max_by_key(|one| size(one))?))
    })
}

/// Whether the node would use more than this share even without its interchangeable instances.
fn stays_above(state: &ClusterState, node: NodeId, kind: ResourceKind, percent: u64, now: Timestamp) -> bool {
    let assessment = Purpose::Rebalance.assess(state, now);
    let load = state.measured_load(node, |one| assessment.ruling(one) != Ruling::Allow);
    state.node(node).is_some_and(|node| load.get(kind) > node.allocatable().percent(percent).get(kind))
}
