//! The identity of volumes. A volume's node, its stale copies and the link to its backups outlive the service that
//! mounted it, and pass to each service that mounts it later.
//!
//! Invariant: a volume is identified by its name and its slot, because each replica has its own. Nothing is recorded
//! without `ReplayRule::VolumeIdentity`, so that old logs replay to the same state.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use skein_common::{NodeId, ServiceId, Timestamp, instance::Slot};

use super::{DataRecord, VolumeIndex};
use crate::{
    replay_rules::ReplayRule,
    state::{ClusterState, Service},
    storage::{
        volume_backups::{ReplicaBackups, StopCause},
        volume_tasks::TaskStep,
    },
};

/// What is known about a volume, independently of a service ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeRecord {
    pub volume: String,
    /// 0 for a global service.
    pub slot: u32,
    /// The name of the service that mounted it.
    pub service: String,
    /// The node with the current data; `None` = the data is lost. The stored name is unrelated to a project's home.
    pub home: Option<NodeId>,
    pub former_copies: BTreeSet<NodeId>,
    /// The service's latest backup that this data descends from.
    pub last: Option<Timestamp>,
    /// See [`ReplicaBackups::diverged`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub diverged: bool,
    /// A restore may have replaced only part of the data.
    pub incomplete: bool,
}

impl VolumeRecord {
    fn lose_data(&mut self) {
        (self.home, self.last, self.diverged, self.incomplete) = (None, None, false, false);
    }

    fn move_to(&mut self, node: NodeId) {
        self.former_copies.extend(self.home.replace(node));
        self.former_copies.remove(&node);
        self.incomplete = false;
    }

    fn replica_slot(&self) -> Option<Slot> {
        if self.slot == 0 { self.home.map(Slot::Node) } else { Some(Slot::Number(self.slot)) }
    }
}

impl VolumeIndex<'_> {
    /// The nodes on which removed services have left one of these volumes of a slot.
    pub fn retained_nodes(self, slot: Slot, volumes: &[String]) -> impl Iterator<Item = NodeId> {
        let records = self.store.retained_volumes.iter().filter(|record| volumes.contains(&record.volume));
        records.filter(move |record| record.replica_slot() == Some(slot)).filter_map(|record| record.home)
    }

    /// The names of all local volumes of a slot. Placeholders refer to its node, or to any node if it has none.
    #[must_use]
    pub fn volume_names(self, service: &Service, slot: Slot) -> Vec<String> {
        let node = self.data_node(service.id, slot).or_else(|| self.state.nodes.keys().next().copied());
        node.map(|node| self.local_volumes(service, slot, node, |_| true)).unwrap_or_default()
    }

    /// The slots of a service that have an instance, a node or a backup record.
    #[must_use]
    pub fn known_slots(self, id: ServiceId) -> BTreeSet<Slot> {
        let (first, is_own) = ((id, Slot::Number(0)), |key: &(ServiceId, Slot)| key.0 == id);
        let pins = self.store.pins.range(first..).map(|(key, _)| *key).take_while(is_own);
        let records = self.store.backups.range(first..).map(|(key, _)| *key).take_while(is_own);
        pins.chain(records)
            .map(|(_, slot)| slot)
            .chain(self.state.instances_of(id).map(|one| one.slot))
            .collect()
    }

    fn volume_records(self, service: &Service, slot: Slot) -> Vec<VolumeRecord> {
        let known = self.backups_of(service.id, slot);
        let current = self.data_node(service.id, slot);
        let is_written =
            matches!(known.stopped_for, Some(StopCause::Restore { node, .. }) if Some(node) == current);
        let mut loads = self.state.volume_tasks.active().filter(|task| task.step == TaskStep::Loading);
        let is_loaded = loads.any(|task| task.work.replica() == Some((service.id, slot)));
        let record = |volume| VolumeRecord {
            volume,
            slot: if let Slot::Number(number) = slot { number } else { 0 },
            service: service.spec.name.clone(),
            home: current,
            former_copies: known.former_copies.clone(),
            last: known.last,
            diverged: known.diverged,
            incomplete: known.lacks_data() || is_written || is_loaded,
        };
        self.volume_names(service, slot).into_iter().map(record).collect()
    }
}

impl ClusterState {
    fn retain(&mut self, record: VolumeRecord) {
        if record.home.is_some() || !record.former_copies.is_empty() {
            self.volumes.retained_volumes.insert(record);
        }
    }

    pub(super) fn change_retained(
        &mut self,
        is_affected: impl Fn(&VolumeRecord) -> bool,
        change: impl Fn(&mut VolumeRecord),
    ) {
        let affected: Vec<_> =
            self.volumes.retained_volumes.iter().filter(|one| is_affected(one)).cloned().collect();
        for mut record in affected {
            self.volumes.retained_volumes.remove(&record);
            change(&mut record);
            self.retain(record);
        }
    }

    /// Keeps the records of a service that is being deleted. The runs of a schedule are too numerous for that.
    pub(super) fn retain_volumes(&mut self, service: &Service) {
        if self.follows(ReplayRule::VolumeIdentity)
            && service.owner.is_none()
            && service.spec.has_local_volumes()
        {
            for slot in self.volumes().known_slots(service.id) {
                self.volumes()
                    .volume_records(service, slot)
                    .into_iter()
                    .for_each(|record| self.retain(record));
            }
        }
    }

    /// Records a volume that was restored before a service mounts it. Earlier copies become stale.
    pub(crate) fn retain_restored(&mut self, record: VolumeRecord) {
        if let Some(node) = record.home.filter(|node| self.nodes.contains_key(node)) {
            let is_same =
                |old: &VolumeRecord| old.slot > 0 && (&old.volume, old.slot) == (&record.volume, record.slot);
            self.change_retained(is_same, |old| old.move_to(node));
            self.retain(record);
        }
    }

    /// Passes what is known about the volumes of a new or changed service to its slots.
    pub(crate) fn inherit_volumes(&mut self, service: &Service) {
        let is_mounted = |record: &VolumeRecord| {
            let slot =
                record.replica_slot().filter(|_| (record.slot == 0) == service.spec.mode.is_per_node());
            let node = record.home.or_else(|| self.nodes.keys().next().copied());
            let names = slot
                .zip(node)
                .map(|(slot, node)| self.volumes().local_volumes(service, slot, node, |_| true));
            names.is_some_and(|names| names.contains(&record.volume))
        };
        // Running services without backups may use one name for unrelated data on several nodes, such as a cache.
        let running = self.volumes.backups.iter().filter(|((id, _), _)| *id != service.id).flat_map(
            |((id, slot), known)| {
                let records = self.service(*id).map(|other| self.volumes().volume_records(other, *slot));
                records.into_iter().flatten().map(|record| (record, known.stopped_for.clone()))
            },
        );
        let retained = self.volumes.retained_volumes.iter().map(|record| (record.clone(), None));
        let mut found: Vec<_> = running.chain(retained).filter(|(record, _)| is_mounted(record)).collect();
        found.sort_by_key(|(record, _)| record.service != service.spec.name);
        let slots: BTreeSet<_> = found.iter().filter_map(|(record, _)| record.replica_slot()).collect();
        for slot in slots {
            if self.volumes().pinned_node(service.id, slot).is_none()
                && !self.volumes.backups.contains_key(&(service.id, slot))
            {
                let of_slot = found.iter().filter(|(record, _)| record.replica_slot() == Some(slot));
                self.inherit_slot(service, slot, of_slot.cloned().collect());
            }
        }
    }

    /// `found` has the records of the slot's volumes, with those of a service with the same name first.
    fn inherit_slot(
        &mut self,
        service: &Service,
        slot: Slot,
        mut found: Vec<(VolumeRecord, Option<StopCause>)>,
    ) {
        // A constraint that excludes the volume's node is a request for another volume.
        let is_allowed = |id: &NodeId| {
            self.node(*id).is_some_and(|node| node.satisfies(&service.spec.placement.constraints))
        };
        let current = found.iter().filter_map(|(record, _)| record.home).find(is_allowed);
        let copies = found.iter().flat_map(|(record, _)| &record.former_copies);
        let former_copies = copies.copied().filter(|node| Some(*node) != current).collect();
        let mut known = ReplicaBackups { former_copies, ..ReplicaBackups::default() };
        found.retain(|(record, _)| record.home == current || record.home.is_none());
        let own = || found.iter().map(|(record, _)| record).filter(|one| one.service == service.spec.name);
        let is_written =
            |cause: &&StopCause| matches!(cause, StopCause::Restore { volumes, .. } if !volumes.is_empty());
        known.stopped_for = found.iter().filter_map(|(_, cause)| cause.as_ref()).find(is_written).cloned();
        if let Some(node) = current {
            if matches!(slot, Slot::Number(_)) {
                self.volumes.pins.insert((service.id, slot), node);
            }
            let saved =
                Some(self.volumes().saved_volumes(service, slot, node)).filter(|saved| !saved.is_empty());
            let volumes = saved.unwrap_or_else(|| self.volumes().volume_names(service, slot));
            let last =
                |name: &String| own().filter(|one| one.volume == *name).filter_map(|one| one.last).max();
            known.last = volumes.iter().map(last).min().flatten();
            known.diverged = known.last.is_none() && own().any(|one| one.diverged);
            known.incomplete = found.iter().any(|(record, _)| record.incomplete);
            // A dump is loaded by a running container, which `incomplete` keeps from receiving traffic.
            if known.incomplete && !self.volumes().saved_volumes(service, slot, node).is_empty() {
                let (backup, problem) = (String::new(), "an earlier restore did not finish".to_owned());
                known.stopped_for.get_or_insert(StopCause::Restore {
                    backup,
                    volumes,
                    node,
                    lost: None,
                    problem,
                });
            }
        }
        own().for_each(|record| drop(self.volumes.retained_volumes.remove(record)));
        if known != ReplicaBackups::default() {
            self.volumes.backups.insert((service.id, slot), Arc::new(known));
        }
    }

    /// Follows a slot whose data is about to be declared complete, on the node `to` or where it is.
    pub(crate) fn settle_retained(&mut self, service: &Service, slot: Slot, to: Option<NodeId>) {
        let (from, names) =
            (self.volumes().data_node(service.id, slot), self.volumes().volume_names(service, slot));
        if let Some(node) = to.or(from) {
            let is_same =
                |one: &VolumeRecord| one.replica_slot() == Some(slot) && names.contains(&one.volume);
            self.change_retained(|one| is_same(one) && one.home == from, |one| one.move_to(node));
        }
    }

    /// The selected volumes of the node no longer descend from their backups. That also concerns the services that only
    /// read them, and those that are removed.
    pub(crate) fn diverge_volumes(&mut self, node: NodeId, is_selected: impl Fn(&String) -> bool) {
        let is_recorded = |volume: &String| {
            self.volumes.data.values().flatten().any(|record| record.node == node && record.source == *volume)
        };
        let is_affected = |(id, slot): &(ServiceId, Slot)| {
            let volumes = self.service(*id).map(|service| self.volumes().needed_contents(service, *slot));
            volumes.iter().flatten().filter(|volume| is_selected(volume)).any(|volume| {
                self.volumes().data_node(*id, *slot).map_or_else(|| is_recorded(volume), |own| own == node)
            })
        };
        for replica in Vec::from_iter(self.volumes.backups.keys().copied().filter(is_affected)) {
            self.volumes
                .backups
                .get_mut(&replica)
                .into_iter()
                .for_each(|known| Arc::make_mut(known).diverge());
        }
        self.change_retained(
            |one| one.home == Some(node) && is_selected(&one.volume),
            |one| one.diverged |= one.last.take().is_some(),
        );
    }

    /// Call this before a service is stored with other mounts. A restore or a move takes along only the volumes that a
    /// replica mounts. If it returns to an earlier one, it therefore gets an empty volume of that name.
    pub(crate) fn diverge_remounted(&mut self, service: &Service) {
        let before = self.service(service.id).filter(|_| self.follows(ReplayRule::RemountedVolumes));
        let Some(before) = before.cloned() else { return };
        for slot in self.volumes().known_slots(service.id) {
            let volumes = self.volumes();
            let Some(node) = volumes.pinned_node(service.id, slot) else { continue };
            let mounted = volumes.volume_names(&before, slot);
            let was_left = |name: &String| {
                !mounted.contains(name)
                    && volumes.data_records(service, slot).iter().any(|one| one.source == *name)
                    && !volumes.all_data().any(|(_, one)| one.source == *name && one.node == node)
            };
            if volumes.volume_names(service, slot).iter().any(was_left)
                && let Some(known) = self.volumes.backups_mut((service.id, slot))
            {
                known.diverge();
            }
        }
    }

    pub(crate) fn forget_volume(&mut self, node: NodeId, volume: &str) {
        self.volumes.released_volumes.remove(&(node, volume.to_owned()));
        self.forget_left(node, &[volume.to_owned()]);
        self.change_data(|_, record| record.node == node && record.source == volume, |_| None);
        self.change_retained(
            |one| one.volume == volume,
            |one| {
                one.former_copies.remove(&node);
                if one.home == Some(node) {
                    one.lose_data();
                }
            },
        );
    }

    /// The node is removed, or is replaced by a `successor` whose disk may be empty. The volumes that its slots use
    /// from now on are not known to descend from their backups.
    pub(super) fn lose_volumes(&mut self, node: NodeId, successor: Option<NodeId>) {
        if !self.follows(ReplayRule::VolumeIdentity) {
            return;
        }
        if self.follows(ReplayRule::BackupLineage) && successor.is_some() {
            self.diverge_volumes(node, |_| true);
        }
        self.change_data(
            |_, record| record.node == node,
            |record| Some(DataRecord { node: successor?, ..record }),
        );
        self.volumes.released_volumes =
            self.volumes.released_volumes.clone().into_iter().filter(|((on, _), _)| *on != node).collect();
        for key in self.volumes().slots_pinned_to(node) {
            if let Some(known) = self.volumes.backups.get_mut(&key) {
                Arc::make_mut(known).last = None;
            }
        }
        self.change_retained(
            |one| one.former_copies.contains(&node),
            |one| one.former_copies.extend(successor),
        );
        self.change_retained(
            |one| one.home == Some(node),
            |one| {
                if successor.is_some() {
                    (one.home, one.last) = (successor, None);
                } else {
                    let has_backups = one.last.is_some() || one.diverged;
                    one.former_copies.extend((has_backups && one.slot > 0).then_some(node));
                    one.lose_data();
                }
            },
        );
    }
}
