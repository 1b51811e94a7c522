//! The volumes that a replica has left on a node when it continued on another one, and the time of their data.
//!
//! Invariant: the record outlives the service and the node, because the machine may join again with its volumes.
//!
//! See `volume_tasks/restore_points` in `master/planner`, which writes these records and chooses among them.

use skein_common::{NodeId, instance::Slot};

use super::VolumeIndex;
use crate::{
    state::{ClusterState, Service},
    storage::volume_backups::{LeftCopy, ReplicaBackups},
};

impl LeftCopy {
    /// The current identity of its machine.
    #[must_use]
    pub fn holder(&self, state: &ClusterState) -> Option<NodeId> {
        state.node(self.node).or_else(|| state.node_by_name(&self.node_name)).map(|node| node.id)
    }
}

impl<'a> VolumeIndex<'a> {
    /// Oldest first.
    #[must_use]
    pub fn left_copies(self, service: &Service, slot: Slot) -> &'a [LeftCopy] {
        self.store.left_copies.get(&self.data_owner(service, slot)).map(Vec::as_slice).unwrap_or_default()
    }

    /// The volumes and host paths that any replica has left on the node, each with its copy.
    pub fn left_on(self, node: NodeId) -> impl Iterator<Item = (&'a String, &'a LeftCopy)> {
        let there =
            self.store.left_copies.values().flatten().filter(move |one| one.holder(self.state) == Some(node));
        there.flat_map(|one| one.sources.values().map(move |source| (source, one)))
    }
}

impl ClusterState {
    /// `is_unsaved`: the replica's backups lack the data with which it continues.
    pub(crate) fn set_left_copies(
        &mut self,
        service: &Service,
        slot: Slot,
        copies: &[LeftCopy],
        is_unsaved: bool,
    ) {
        let (owner, known) =
            (self.volumes().data_owner(service, slot), self.volumes().backups_of(service.id, slot));
        self.volumes.left_copies.remove(&owner);
        self.volumes.left_copies.extend((!copies.is_empty()).then(|| (owner, copies.to_vec())));
        let unsaved_since = is_unsaved.then_some(self.time);
        self.volumes.set_backups((service.id, slot), ReplicaBackups { unsaved_since, ..known });
    }

    /// These volumes of the node are deleted, or get other content.
    pub(crate) fn forget_left(&mut self, node: NodeId, volumes: &[String]) {
        for (owner, mut copies) in self.volumes.left_copies.clone() {
            for copy in copies.iter_mut().filter(|one| one.holder(self) == Some(node)) {
                copy.sources.retain(|name, source| !volumes.contains(name) && !volumes.contains(source));
            }
            copies.retain(|one| !one.sources.is_empty());
            self.volumes.left_copies.remove(&owner);
            self.volumes.left_copies.extend((!copies.is_empty()).then_some((owner, copies)));
        }
    }
}
