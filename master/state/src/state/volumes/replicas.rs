//! Local volumes: data that exists on only one node and pins its slot to that node.
//!
//! Invariant: a slot is pinned to the node where it last ran with a local volume, or where that volume was restored
//! from a backup, until that node is deleted. Volumes left behind on other nodes are stale copies, which the slot never
//! uses again.
//!
//! See `apply/instances/observe` for when a slot becomes pinned, and `scheduler` in `master/planner` for placement.

use std::collections::BTreeSet;

use skein_common::{
    InstanceId, NodeId, ServiceId, instance::Slot, placeholder::PlaceholderValues, service::Mount,
};

use super::VolumeIndex;
use crate::{
    state::{ClusterState, Service},
    storage::{
        volume_backups::{ReplicaBackups, StopCause},
        volume_tasks::VolumeTasks,
    },
};

/// The local volumes of one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotVolumes {
    /// Name of the service and number of the slot.
    pub instance: String,
    /// Names of the volumes in the node's engine.
    pub volumes: Vec<String>,
    /// An instance should run, but none does. It can run on this node only.
    pub is_waiting: bool,
}

impl<'a> VolumeIndex<'a> {
    /// The node with the local volumes of the slot. The pin remains if the service stops mounting them.
    #[must_use]
    pub fn pinned_node(self, service: ServiceId, slot: Slot) -> Option<NodeId> {
        self.store.pins.get(&(service, slot)).copied()
    }

    /// The pinned node, while the service mounts a local volume.
    #[must_use]
    pub fn active_pin(self, service: &Service, slot: Slot) -> Option<NodeId> {
        self.pinned_node(service.id, slot).filter(|_| service.spec.has_local_volumes())
    }

    /// Every slot that is pinned, with its node.
    pub(crate) fn pins(self) -> impl Iterator<Item = ((ServiceId, Slot), NodeId)> {
        self.store.pins.iter().map(|(replica, node)| (*replica, *node))
    }

    pub(crate) fn slots_pinned_to(self, node: NodeId) -> Vec<(ServiceId, Slot)> {
        self.store.pins.iter().filter(|(_, pinned)| **pinned == node).map(|(key, _)| *key).collect()
    }

    /// All slots whose data is on this node only, ordered by name.
    #[must_use]
    pub fn pinned_to(self, node: NodeId) -> Vec<SlotVolumes> {
        let tied = self.slots_pinned_to(node).into_iter();
        let of_slot = |(service, slot)| {
            let service = self.state.service(service).filter(|service| service.spec.has_local_volumes())?;
            let wanted = self.state.instances_in(service.id, slot).filter(|instance| instance.is_live());
            let wanted: Vec<_> = wanted.collect();
            Some(SlotVolumes {
                instance: self.state.slot_name(service, slot),
                volumes: self.local_volumes(service, slot, node, |_| true),
                is_waiting: !wanted.is_empty() && wanted.iter().all(|i| i.node.is_none()),
            })
        };
        let mut found: Vec<_> = tied.filter_map(of_slot).collect();
        found.sort_by(|a, b| a.instance.cmp(&b.instance));
        found
    }

    /// The volumes that a backup of the slot contains, by their names in the node's engine. Empty if the backup is the
    /// output of a command.
    #[must_use]
    pub fn saved_volumes(self, service: &Service, slot: Slot, node: NodeId) -> Vec<String> {
        let is_saved = |mount: &Mount| service.spec.saved_volumes().any(|one| one.source == mount.source);
        self.local_volumes(service, slot, node, is_saved)
    }

    /// The nodes with a stale copy of the slot's volumes. On the primary of a mirror, that hides such a copy.
    #[must_use]
    pub fn former_copies(self, service: ServiceId, slot: Slot) -> BTreeSet<NodeId> {
        let known = self.store.backups.get(&(service, slot));
        let mut nodes = known.map(|known| known.former_copies.clone()).unwrap_or_default();
        if let Some(mirror) = self.state.service(service).and_then(|one| self.mirror_of(&one.spec)) {
            nodes.remove(&mirror.record.primary);
        }
        nodes
    }

    /// The nodes on which a replica would find a stale copy of its volumes, whichever replica has left it there.
    #[must_use]
    pub fn stale_copies(self, service: &Service, slot: Slot) -> BTreeSet<NodeId> {
        let own = if service.spec.mode.is_per_node() { Vec::new() } else { self.volume_names(service, slot) };
        let moved =
            self.store.backups.iter().filter(|(_, known)| !own.is_empty() && !known.former_copies.is_empty());
        let sharers = moved.filter(|((id, slot), _)| {
            self.state
                .service(*id)
                .is_some_and(|other| self.volume_names(other, *slot).iter().any(|name| own.contains(name)))
        });
        // Earlier versions have placed replicas on such copies.
        let is_unused = |node: &NodeId| {
            self.state.node(*node).is_some() && self.on_node(*node).used().all(|name| !own.contains(name))
        };
        let nodes: BTreeSet<_> = sharers.flat_map(|(_, known)| known.former_copies.iter().copied()).collect();
        nodes.into_iter().filter(is_unused).chain(self.former_copies(service.id, slot)).collect()
    }

    /// The slots with a stale copy on this node, each with the names of its volumes.
    #[must_use]
    pub fn former_copies_on(self, node: NodeId) -> Vec<(ServiceId, Slot, Vec<String>)> {
        let there = self.store.backups.iter().filter(|(_, known)| known.former_copies.contains(&node));
        let with_names = |(service, slot)| {
            let volumes = self.local_volumes(self.state.service(service)?, slot, node, |_| true);
            Some((service, slot, volumes))
        };
        there.filter_map(|(key, _)| with_names(*key)).collect()
    }

    /// The backup record of a slot.
    #[must_use]
    pub fn backups_of(self, service: ServiceId, slot: Slot) -> ReplicaBackups {
        self.store.backups.get(&(service, slot)).map(|known| ReplicaBackups::clone(known)).unwrap_or_default()
    }

    /// Whether the slot's data has yet to be restored from a backup.
    #[must_use]
    pub fn lacks_data(self, service: ServiceId, slot: Slot) -> bool {
        self.store.backups.get(&(service, slot)).is_some_and(|known| known.lacks_data())
    }

    /// Why the masters keep the slot stopped, if they do.
    #[must_use]
    pub fn stopped_for(self, service: ServiceId, slot: Slot) -> Option<&'a StopCause> {
        self.store.backups.get(&(service, slot))?.stopped_for.as_ref()
    }

    /// All slots that the masters keep stopped.
    pub fn stopped_slots(self) -> impl Iterator<Item = (ServiceId, Slot, &'a StopCause)> {
        self.store.backups.iter().filter_map(|((service, slot), known)| {
            let cause = known.stopped_for.as_ref()?;
            Some((*service, *slot, cause))
        })
    }

    /// All running slots that have yet to load a backup.
    pub fn unread_slots(self) -> impl Iterator<Item = (ServiceId, Slot)> {
        let waits = |known: &ReplicaBackups| known.unread.is_some() && known.stopped_for.is_none();
        self.store.backups.iter().filter(move |(_, known)| waits(known)).map(|(key, _)| *key)
    }

    pub(super) fn local_volumes(
        self,
        service: &Service,
        slot: Slot,
        node: NodeId,
        is_wanted: impl Fn(&Mount) -> bool,
    ) -> Vec<String> {
        let Some(node) = self.state.node(node) else { return Vec::new() };
        // The names of volumes do not depend on the instance, because instances are replaced.
        let instance = InstanceId::from_random(1);
        let names = PlaceholderValues { node, service: service.id, spec: &service.spec, instance, slot };
        let local = service.spec.local_volumes().filter(|mount| is_wanted(mount));
        local.map(|mount| names.fill(&mount.source)).collect()
    }
}

impl ClusterState {
    #[must_use]
    pub const fn volume_tasks(&self) -> &VolumeTasks {
        &self.volume_tasks
    }
}

/// `pgdata of db.1, cache of api.2`.
#[must_use]
pub(crate) fn list(volumes: &[SlotVolumes]) -> String {
    const MAX_LISTED: usize = 10;
    let named = volumes.iter().take(MAX_LISTED);
    let mut named: Vec<_> =
        named.map(|one| format!("{} of {}", one.volumes.join(" and "), one.instance)).collect();
    if volumes.len() > MAX_LISTED {
        named.push(format!("{} more", volumes.len() - MAX_LISTED));
    }
    named.join(", ")
}
