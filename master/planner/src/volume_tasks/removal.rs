//! Decides whether a volume may be deleted.

use skein_common::NodeId;
use skein_master_state::{
    ClusterState,
    state::{DataKind, DataNeed},
};

/// The name of a replica that uses the volume on this node, or will use it again when it starts.
#[must_use]
pub fn replica_needing(state: &ClusterState, node: NodeId, volume: &str) -> Option<String> {
    if let Some((service, slot)) = state.volume_users(node).get(volume).and_then(|users| users.first()) {
        return Some(state.service(*service).map(|own| state.slot_name(own, *slot)).unwrap_or_default());
    }
    let data = state.data_on(node, state.time()).into_iter().find(|one| {
        one.kind == DataKind::AnonymousVolume && one.source == volume && one.need <= DataNeed::Stopped
    });
    data.map(|one| one.owner)
}
