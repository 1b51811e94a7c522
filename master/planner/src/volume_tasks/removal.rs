//! Decides whether a volume may be deleted.

use skein_common::NodeId;
use skein_master_state::{
    ClusterState,
    state::{DataKind, DataNeed},
    storage::volume_tasks::VolumeWork,
};

/// The name of a replica that uses the volume on this node, or will use it again when it starts.
#[must_use]
pub fn replica_needing(state: &ClusterState, node: NodeId, volume: &str) -> Option<String> {
    // A move may still return to its source.
    let returning = state.volume_tasks().active().find_map(|task| match &task.work {
        VolumeWork::Move(work) if work.from == node && work.volumes.iter().any(|one| one == volume) => {
            work.awaited.iter().find(|(id, _)| state.service(*id).is_some_and(|one| !one.deleting))
        }
        _ => None,
    });
    if let Some((service, slot)) = state.volumes().on_node(node).users(volume).first().or(returning) {
        return Some(state.service(*service).map(|own| state.slot_name(own, *slot)).unwrap_or_default());
    }
    let data = state.volumes().data_on(node, state.time()).into_iter().find(|one| {
        one.kind == DataKind::AnonymousVolume && one.source == volume && one.need <= DataNeed::Stopped
    });
    data.map(|one| one.owner)
}

/// Whether only the services of other stacks have used the volume of this name on this node.
#[must_use]
pub fn belongs_to_others(state: &ClusterState, stack: &str, node: NodeId, volume: &str) -> bool {
    let records = state
        .volumes()
        .all_data()
        .filter(|(_, one)| one.node == node && one.kind == DataKind::Volume && one.source == volume);
    let mut owners = records.map(|(owner, _)| owner).peekable();
    // Only its name shows the stack of a removed service.
    let is_other = |owner: &str| {
        state.service_by_name(owner).map_or_else(
            || owner.contains('_') && !owner.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_')),
            |service| service.spec.stack() != stack,
        )
    };
    owners.peek().is_some() && owners.all(is_other)
}
