//! The index of volumes and other stored data: where each copy is, who uses it, and which backup it descends from.
//!
//! Invariant: the stored collections are private to this module. [`VolumeIndex`] borrows them, so nothing is rebuilt
//! after a write.
//!
//! | Question | Module |
//! |---|---|
//! | Where is a replica's data, and why there? | `location` |
//! | Which volumes, stale copies and backups does a replica have? | `replicas` |
//! | Who uses a volume of a node, and when was it saved? | `on_node` |
//! | Which data, including host paths, would be lost with a node? | `records` |
//! | What does a volume keep when its service is removed? | `identity` |
//! | What has a replica left on its previous nodes, and when? | `left_copies` |
//! | When does an anonymous volume expire? | `releases` |
//! | Where is a project's home, and which paths does it have? | `project_homes` |
//! | Which policy backs up a service, and which of its replicas? | `backup_policy` |
//! | What does a backup contain, and under which names? | `backup_contents` |
//! | Which of that does the state machine know of? | `assumed_backups` |
//! | How long may a backup pause a replica, and when? | `backup_pause` |
//! | Which data do backups omit? | `backup_gaps` |
//! | Which volumes are replicated, and are both copies current? | `mirrors` |

mod assumed_backups;
mod backup_contents;
mod backup_gaps;
mod backup_pause;
mod backup_policy;
mod identity;
mod left_copies;
mod location;
mod mirrors;
mod on_node;
mod project_homes;
mod records;
mod releases;
mod replicas;
mod ties;
mod updates;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet, ordmap::DiffItem};
use skein_common::{NodeId, ServiceId, instance::Slot, service::Mount};

pub use self::{
    backup_contents::{HostPath, anonymous_name, anonymous_target, is_derived_name, is_host_path_name},
    identity::VolumeRecord,
    location::{DataLocation, LocationQuery, LocationReason},
    mirrors::reservation,
    on_node::NodeVolumes,
    records::{DataNeed, DataRecord, NodeData},
    replicas::SlotVolumes,
};
pub(crate) use self::{records::DataOwner, releases::VolumeRelease, replicas::list};
use super::ClusterState;
use crate::storage::{
    mirrors::Mirror,
    volume_backups::{LeftCopy, ReplicaBackups},
};

/// Answers every query about stored data.
#[derive(Debug, Clone, Copy)]
pub struct VolumeIndex<'a> {
    state: &'a ClusterState,
    store: &'a VolumeStore,
}

/// The replicated records behind the index.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct VolumeStore {
    /// The node with the local volumes of a slot. It is the node on which the slot last ran with such volumes.
    pins: OrdMap<(ServiceId, Slot), NodeId>,
    /// Backups of the volumes of replicas that have any, or should have.
    backups: OrdMap<(ServiceId, Slot), Arc<ReplicaBackups>>,
    /// The volumes of deleted services, and volumes that were restored for a service that does not exist yet.
    retained_volumes: OrdSet<VolumeRecord>,
    /// Where replicas have stored data. Empty without `ReplayRule::DataRecords`.
    data: OrdMap<DataOwner, Vec<DataRecord>>,
    left_copies: OrdMap<DataOwner, Vec<LeftCopy>>,
    /// When each anonymous volume was released. Empty without `ReplayRule::VolumeRelease`, like `removed_mounts`.
    released_volumes: OrdMap<(NodeId, String), VolumeRelease>,
    /// By the name of the service.
    removed_mounts: OrdMap<String, Vec<Mount>>,
    /// By their names.
    mirrors: OrdMap<String, Arc<Mirror>>,
}

/// The records as a snapshot lists them.
pub(super) struct VolumeLists {
    pub pins: Vec<(ServiceId, Slot, NodeId)>,
    pub backups: Vec<(ServiceId, Slot, Arc<ReplicaBackups>)>,
    pub retained_volumes: Vec<VolumeRecord>,
    pub data: Vec<(DataOwner, Vec<DataRecord>)>,
    pub left_copies: Vec<(DataOwner, Vec<LeftCopy>)>,
    pub released_volumes: Vec<((NodeId, String), VolumeRelease)>,
    pub removed_mounts: Vec<(String, Vec<Mount>)>,
    pub mirrors: Vec<Arc<Mirror>>,
}

impl ClusterState {
    #[must_use]
    pub const fn volumes(&self) -> VolumeIndex<'_> {
        VolumeIndex { state: self, store: &self.volumes }
    }
}

impl<'a> VolumeIndex<'a> {
    /// The replicas whose backup records differ from an earlier state's. Unchanged parts of the map are skipped.
    pub(crate) fn changed_backups(self, before: Self) -> impl Iterator<Item = (ServiceId, Slot)> + 'a {
        before.store.backups.diff(&self.store.backups).map(|item| match item {
            DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => *key,
        })
    }
}

impl VolumeStore {
    /// The names and paths of all data that has a record.
    pub(crate) fn known_sources(&self) -> impl Iterator<Item = &str> {
        let retained = self.retained_volumes.iter().map(|one| one.volume.as_str());
        retained.chain(self.data.values().flatten().map(|one| one.source.as_str()))
    }

    /// Takes the nodes and backups of the selected services' replicas from `all`.
    pub(crate) fn copy_replicas(&mut self, all: &Self, is_own: impl Fn(&ServiceId) -> bool) {
        let pins = all.pins.iter().filter(|((id, _), _)| is_own(id));
        self.pins = pins.map(|(replica, node)| (*replica, *node)).collect();
        let backups = all.backups.iter().filter(|((id, _), _)| is_own(id));
        self.backups = backups.map(|(replica, known)| (*replica, known.clone())).collect();
    }

    /// Takes the mirrors of the selected stacks from `all`.
    pub(crate) fn copy_mirrors(&mut self, all: &Self, is_own: impl Fn(&str) -> bool) {
        self.mirrors =
            all.mirrors.clone().into_iter().filter(|(_, one)| is_own(&one.definition.stack)).collect();
    }

    /// Takes the records that outlive the services with the selected names from `all`.
    pub(crate) fn with_data_of(self, all: &Self, is_own: impl Fn(&str) -> bool) -> Self {
        let data = all.data.iter().filter(|((service, _), _)| is_own(service));
        let retained = all.retained_volumes.iter().filter(|one| is_own(&one.service));
        Self {
            data: data.map(|(owner, records)| (owner.clone(), records.clone())).collect(),
            retained_volumes: retained.cloned().collect(),
            left_copies: all.left_copies.clone().into_iter().filter(|((name, _), _)| is_own(name)).collect(),
            ..self
        }
    }

    #[cfg(test)]
    pub(crate) const fn retained(&self) -> &OrdSet<VolumeRecord> {
        &self.retained_volumes
    }

    pub(super) fn into_lists(self) -> VolumeLists {
        VolumeLists {
            pins: self.pins.iter().map(|((service, slot), node)| (*service, *slot, *node)).collect(),
            backups: self.backups.iter().map(|((id, slot), known)| (*id, *slot, known.clone())).collect(),
            retained_volumes: self.retained_volumes.iter().cloned().collect(),
            data: self.data.into_iter().collect(),
            left_copies: self.left_copies.into_iter().collect(),
            released_volumes: self.released_volumes.into_iter().collect(),
            removed_mounts: self.removed_mounts.into_iter().collect(),
            mirrors: self.mirrors.values().cloned().collect(),
        }
    }

    pub(super) fn from_lists(lists: VolumeLists) -> Self {
        Self {
            pins: lists.pins.into_iter().map(|(service, slot, node)| ((service, slot), node)).collect(),
            backups: lists.backups.into_iter().map(|(id, slot, known)| ((id, slot), known)).collect(),
            retained_volumes: lists.retained_volumes.into_iter().collect(),
            data: lists.data.into_iter().collect(),
            left_copies: lists.left_copies.into_iter().collect(),
            released_volumes: lists.released_volumes.into_iter().collect(),
            removed_mounts: lists.removed_mounts.into_iter().collect(),
            mirrors: lists.mirrors.into_iter().map(|one| (one.name.clone(), one)).collect(),
        }
    }
}

#[cfg(test)]
mod tests;
