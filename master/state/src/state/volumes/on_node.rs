//! The named volumes of one node, with their users and backups.

use std::collections::BTreeMap;

use skein_common::{NodeId, ServiceId, Timestamp, instance::Slot};

use super::VolumeIndex;

/// Creating this scans all pinned slots, so keep it while querying several volumes.
#[derive(Debug)]
pub struct NodeVolumes<'a> {
    index: VolumeIndex<'a>,
    node: NodeId,
    users: BTreeMap<String, Vec<(ServiceId, Slot)>>,
}

impl<'a> VolumeIndex<'a> {
    #[must_use]
    pub fn on_node(self, node: NodeId) -> NodeVolumes<'a> {
        let global = self.state.services().filter(|service| service.spec.mode.is_per_node());
        let of_node = global
            .map(|service| (service.id, Slot::Node(node)))
            .filter(|(service, slot)| self.state.instances_in(*service, *slot).next().is_some());
        let mut users: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for (id, slot) in self.slots_pinned_to(node).into_iter().chain(of_node) {
            let Some(service) = self.state.service(id) else { continue };
            for volume in self.local_volumes(service, slot, node, |_| true) {
                users.entry(volume).or_default().push((id, slot));
            }
        }
        NodeVolumes { index: self, node, users }
    }
}

impl NodeVolumes<'_> {
    /// The names of the volumes that have the current data of a replica.
    pub fn used(&self) -> impl Iterator<Item = &String> {
        self.users.keys()
    }

    #[must_use]
    pub fn is_used(&self, volume: &str) -> bool {
        self.users.contains_key(volume)
    }

    /// The replicas whose current data is in the volume. They need not be running.
    #[must_use]
    pub fn users(&self, volume: &str) -> &[(ServiceId, Slot)] {
        self.users.get(volume).map_or(&[], Vec::as_slice)
    }

    /// The latest backup of the volume by a service that has since been removed.
    #[must_use]
    pub fn last_retained_backup(&self, volume: &str) -> Option<Timestamp> {
        let retained = self.index.store.retained_volumes.iter();
        retained
            .filter(|one| one.home == Some(self.node) && one.volume == volume)
            .filter_map(|one| one.last)
            .max()
    }
}
