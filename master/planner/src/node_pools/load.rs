//! Decides whether the measured load of a node fits on the other nodes. This applies even if sizing is disabled.

use std::time::Duration;

use skein_common::{NodeId, Resources, Timestamp, instance::Instance, node::Node};
use skein_master_state::state::ClusterState;

/// An instance that has no sample by this age is assumed to get none.
const FIRST_SAMPLE: Duration = Duration::from_secs(60);

fn active(state: &ClusterState) -> impl Iterator<Item = &Node> {
    let all = state.nodes().map(AsRef::as_ref);
    all.filter(|node| node.takes_instances())
}

/// Whether the other nodes together have capacity for the node's instances, with `headroom` percent to spare.
pub(super) fn leaves_headroom(state: &ClusterState, node: NodeId, headroom: u32, now: Timestamp) -> bool {
    let moves =
        |one: &&Instance| one.is_live() && state.spec_of(one).is_some_and(|spec| !spec.mode.is_per_node());
    let moving: Vec<&Instance> = state.instances_on(node).map(AsRef::as_ref).filter(moves).collect();
    let is_unknown = |one: &&Instance| {
        state.sizing(one.service).is_none()
            && state.spec_of(one).is_some_and(|spec| !spec.mode.is_job())
            && state.reservation(one) == Resources::ZERO
            && now.since(one.created_at) < FIRST_SAMPLE
    };
    if state.settings().config.sizing.enabled() && moving.iter().any(is_unknown) {
        return false;
    }
    let others = || active(state).filter(|other| other.id != node);
    let free: Resources =
        others().map(|one| one.allocatable().saturating_sub(state.expected_load(one.id))).sum();
    let spare = others().map(Node::allocatable).sum::<Resources>().percent(headroom.into());
    free.saturating_sub(spare).lacking(moving.iter().map(|one| state.expected_size(one)).sum()).is_none()
}

/// Whether a node has received instances for which it lacks the capacity.
pub(super) fn overloads_a_node(before: &ClusterState, after: &ClusterState) -> bool {
    active(after).any(|node| {
        let tolerated = node.allocatable().max_each(before.expected_load(node.id));
        tolerated.lacking(after.expected_load(node.id)).is_some()
    })
}
