//! Changes the stored records of volumes.
//!
//! See `apply` for when they change, and `identity` for what a volume passes on to its next service.

use std::sync::Arc;

use skein_common::{NodeId, ServiceId, Timestamp, instance::Slot};

use super::{DataOwner, DataRecord, VolumeRecord, VolumeStore};
use crate::{
    state::{ClusterState, Service},
    storage::volume_backups::ReplicaBackups,
};

impl VolumeStore {
    /// Pins the slot to a node, and returns its previous one.
    pub(crate) fn set_pin(&mut self, replica: (ServiceId, Slot), node: NodeId) -> Option<NodeId> {
        self.pins.insert(replica, node)
    }

    /// A record without content is not stored.
    pub(crate) fn set_backups(&mut self, replica: (ServiceId, Slot), known: ReplicaBackups) {
        if known == ReplicaBackups::default() {
            self.backups.remove(&replica);
        } else {
            self.backups.insert(replica, Arc::new(known));
        }
    }

    /// `None` = the replica has no backup record.
    pub(crate) fn backups_mut(&mut self, replica: (ServiceId, Slot)) -> Option<&mut ReplicaBackups> {
        self.backups.get_mut(&replica).map(Arc::make_mut)
    }

    /// Pins the slot to `to`, and leaves a stale copy on `from`.
    pub(crate) fn relocate(&mut self, replica: (ServiceId, Slot), from: NodeId, to: NodeId) {
        self.pins.insert(replica, to);
        let stale = &mut Arc::make_mut(self.backups.entry(replica).or_default()).former_copies;
        stale.insert(from);
        stale.remove(&to);
    }

    pub(crate) fn add_stale_copy(&mut self, replica: (ServiceId, Slot), node: NodeId) {
        Arc::make_mut(self.backups.entry(replica).or_default()).former_copies.insert(node);
    }

    /// Records a volume that no service has mounted yet.
    pub(crate) fn adopt(&mut self, record: VolumeRecord) {
        self.retained_volumes.insert(record);
    }

    /// `None` = the replica has stored no data.
    pub(crate) fn records_mut(&mut self, owner: &DataOwner) -> Option<&mut Vec<DataRecord>> {
        self.data.get_mut(owner)
    }

    pub(crate) fn add_record(&mut self, owner: DataOwner, record: DataRecord) {
        self.data.entry(owner).or_default().push(record);
    }

    pub(crate) fn set_records(&mut self, owner: DataOwner, records: Vec<DataRecord>) {
        self.data.insert(owner, records);
    }

    /// The backups of the service with this name are deleted. `id` is set if it still exists.
    pub(crate) fn forget_last_backups(&mut self, name: &str, id: Option<ServiceId>) {
        for (replica, known) in self.backups.clone().into_iter().filter(|(replica, _)| Some(replica.0) == id)
        {
            self.set_backups(replica, ReplicaBackups { last: None, ..Arc::unwrap_or_clone(known) });
        }
        let retained = self.retained_volumes.clone().into_iter();
        self.retained_volumes = retained
            .map(|one| VolumeRecord { last: one.last.filter(|_| one.service != name), ..one })
            .collect();
    }

    /// Follows a reset of cluster time, after which no backup or use of data may be in the future.
    pub(in crate::state) fn limit_times(&mut self, now: Timestamp) {
        for (replica, known) in self.backups.clone() {
            let mut known = Arc::unwrap_or_clone(known);
            (known.last, known.unsaved_since) =
                (known.last.min(Some(now)), known.unsaved_since.min(Some(now)));
            for failure in known.failure.iter_mut().chain(&mut known.failed_restore) {
                (failure.since, failure.at) = (failure.since.min(now), failure.at.min(now));
            }
            self.backups.insert(replica, Arc::new(known));
        }
        let retained = self.retained_volumes.clone().into_iter();
        self.retained_volumes =
            retained.map(|one| VolumeRecord { last: one.last.min(Some(now)), ..one }).collect();
        for (owner, mut records) in self.data.clone() {
            records.iter_mut().for_each(|one| one.used_at = one.used_at.min(now));
            self.data.insert(owner, records);
        }
        for (owner, mut copies) in self.left_copies.clone() {
            copies.iter_mut().for_each(|one| one.at = one.at.min(now));
            self.left_copies.insert(owner, copies);
        }
    }

    /// Only for slots with backups. Old logs track neither backups nor stale copies.
    fn note_former_copy(&mut self, slot: (ServiceId, Slot), node: NodeId) {
        if let Some(known) = self.backups.get_mut(&slot) {
            Arc::make_mut(known).former_copies.insert(node);
        }
    }

    fn forget_pins(&mut self, gone: impl Fn(ServiceId, NodeId) -> bool) {
        let lost: Vec<_> = self
            .pins
            .iter()
            .filter(|((owner, _), pinned)| gone(*owner, **pinned))
            .map(|(key, _)| *key)
            .collect();
        for key in lost {
            self.pins.remove(&key);
        }
    }

    fn forget_backups(&mut self, gone: impl Fn(ServiceId, Slot) -> bool) {
        let lost: Vec<_> = self.backups.keys().filter(|(owner, slot)| gone(*owner, *slot)).copied().collect();
        for key in lost {
            self.backups.remove(&key);
        }
    }
}

impl ClusterState {
    /// Follows the deletion of a service. Its volumes stay known by their names.
    pub(in crate::state) fn detach_volumes(&mut self, service: &Service) {
        self.retain_volumes(service);
        self.forget_expired_data();
        self.volumes.forget_pins(|owner, _| owner == service.id);
        self.volumes.forget_backups(|owner, _| owner == service.id);
    }

    /// Follows the deletion of a node. Its local volumes are lost. If it rejoins with them, they are stale.
    pub(in crate::state) fn forget_volumes_on(&mut self, node: NodeId) {
        for slot in self.volumes().slots_pinned_to(node) {
            self.volumes.note_former_copy(slot, node);
        }
        self.lose_volumes(node, None);
        self.volumes.forget_pins(|_, pinned| pinned == node);
        self.volumes.forget_backups(|_, slot| slot == Slot::Node(node));
    }

    /// Assigns the local volumes of one node to another.
    pub(crate) fn move_pins(&mut self, from: NodeId, to: NodeId) {
        self.lose_volumes(from, Some(to));
        let moved = self.volumes().slots_pinned_to(from);
        self.volumes.pins.extend(moved.into_iter().map(|key| (key, to)));
        let copies = self.volumes.backups.iter().filter(|(_, known)| known.former_copies.contains(&from));
        let copies: Vec<_> = copies.map(|(key, _)| *key).collect();
        for known in copies {
            self.volumes.note_former_copy(known, to);
        }
    }
}
