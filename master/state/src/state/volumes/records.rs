//! Answers one question for every component: what data is on this node, and who needs it?
//!
//! Invariant: a record outlives its instance and its service. It is deleted only with its data or its node, or when
//! the user marks the mount as shared or disposable.
//!
//! See `apply/instances/node_data.rs` for how records are written, and `docs/design/data.md` for the rationale.

use std::{collections::BTreeMap, fmt, path::Path};

use serde::{Deserialize, Serialize};
use skein_common::{
    NodeId, Revision, Timestamp,
    instance::{Instance, Slot},
    service::{Generation, KeepsNode, Mount, ServiceSpec},
};

use super::VolumeIndex;
use crate::{
    owners::has_prefix,
    replay_rules::ReplayRule,
    state::{ClusterState, Service},
    storage::data_locations::DataKind,
};

/// A service's name and a replica's number, which is 0 for a global service. Unlike IDs, it survives a redeployment.
pub(crate) type DataOwner = (String, u32);

/// A place where a replica has stored data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRecord {
    pub node: NodeId,
    pub kind: DataKind,
    /// The name of the volume, or the path on the node.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// The generation and the `created_revision` of the last instance that used it.
    pub generation: Generation,
    pub instance: Revision,
    pub used_at: Timestamp,
    /// See [`skein_common::instance::ObservedVolume::origin`]; `None` = not known yet.
    pub origin: Option<String>,
    /// When the volume turned out to have been deleted or rolled back outside Skein.
    pub recreated_at: Option<Timestamp>,
    /// The stack of the service that has mounted this host path. `None` before version 0.5, and for other kinds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The user has allowed the replica to start without it, until an instance after this revision has used it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released: Option<Revision>,
    /// For an anonymous volume outside a project: every generation of the service mounts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lasting: bool,
}

/// Who needs data, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataNeed {
    InUse,
    /// Its replica is not running, and will use it again.
    Stopped,
    /// Its service or its mount was removed. A deployment can bring them back.
    Removed,
    /// Its replica continues with another copy.
    LeftBehind,
}

/// Data that would be lost with its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeData {
    pub kind: DataKind,
    /// The name of the volume or image, or the path on the node.
    pub source: String,
    /// The replica, or the stack of an image.
    pub owner: String,
    pub need: DataNeed,
}

/// Whether the mount gets a record under the name of its source.
fn holds_data(instance: &Instance, mount: &Mount) -> bool {
    match mount.storage().keeps_node() {
        KeepsNode::OnceMounted => true,
        KeepsNode::OnceWritten => {
            instance.observed.volumes.iter().any(|one| Path::new(&one.target) == Path::new(&mount.target))
        }
        KeepsNode::OnceReported | KeepsNode::Never => false,
    }
}

impl<'a> VolumeIndex<'a> {
    /// All data on the node, most urgent first.
    #[must_use]
    pub fn data_on(self, node: NodeId, now: Timestamp) -> Vec<NodeData> {
        let mut found = BTreeMap::new();
        // The sources overlap. Each is more authoritative than the ones after it.
        let mut add = |kind, source, (service, slot): DataOwner, need| {
            let slot = if slot == 0 { Slot::Node(node) } else { Slot::Number(slot) };
            found.entry((kind, source, self.state.named(&service, slot))).or_insert(need);
        };
        for instance in
            self.state.instances_on(node).filter(|instance| instance.occupies().is_some() && !instance.lost)
        {
            let Some(service) = self.state.service(instance.service) else { continue };
            for record in self.data_of(instance) {
                add(record.kind, record.source, self.data_owner(service, instance.slot), DataNeed::InUse);
            }
        }
        let pins = self.slots_pinned_to(node).into_iter().map(|(id, slot)| (id, slot, DataNeed::Stopped));
        let stale =
            self.former_copies_on(node).into_iter().map(|(id, slot, _)| (id, slot, DataNeed::LeftBehind));
        for (id, slot, need) in pins.chain(stale) {
            let Some(service) = self.state.service(id) else { continue };
            for volume in self.local_volumes(service, slot, node, |_| true) {
                add(DataKind::Volume, volume, self.data_owner(service, slot), need);
            }
        }
        for one in self
            .store
            .retained_volumes
            .iter()
            .filter(|one| one.home == Some(node) || one.former_copies.contains(&node))
        {
            let need = if one.home == Some(node) { DataNeed::Removed } else { DataNeed::LeftBehind };
            add(DataKind::Volume, one.volume.clone(), (one.service.clone(), one.slot), need);
        }
        for (owner, records) in &self.store.data {
            for record in
                records.iter().filter(|record| record.node == node && !self.state.has_expired(record, now))
            {
                add(record.kind, record.source.clone(), owner.clone(), self.need_of(owner, record));
            }
        }
        for (volume, stack, need) in self.copies_on(node) {
            if !found.iter().any(|((_, source, _), need)| source == volume && *need != DataNeed::LeftBehind) {
                found.insert((DataKind::Volume, volume.clone(), stack.clone()), need);
            }
        }
        let is_spare =
            |id: &NodeId| *id != node && self.state.node(*id).is_some_and(|other| other.is_durable());
        for image in self
            .state
            .images()
            .filter(|image| image.holders.contains(&node) && !image.holders.iter().any(is_spare))
        {
            found.insert(
                (DataKind::Image, image.spec.name.clone(), image.spec.stack.clone()),
                DataNeed::InUse,
            );
        }
        let holders = &self.state.settings.backup_holders.nodes;
        if holders.contains(&node) && !holders.iter().any(is_spare) {
            found
                .insert((DataKind::Backups, "backups".to_owned(), "the cluster".to_owned()), DataNeed::InUse);
        }
        let mut found: Vec<_> = found
            .into_iter()
            .map(|((kind, source, owner), need)| NodeData { kind, source, owner, need })
            .collect();
        found.sort_by_key(|data| data.need);
        found
    }

    /// The host paths that a stack's services have written, and that those no longer mount.
    pub fn removed_paths(self, stack: &'a str) -> impl Iterator<Item = &'a DataRecord> {
        self.store.data.iter().flat_map(move |(owner, records)| {
            records.iter().filter(move |record| {
                // The name is ambiguous: `shop_2_db` may belong to `shop` or to `shop_2`.
                let is_in_stack =
                    record.stack.as_ref().map_or_else(|| has_prefix(&owner.0, stack), |own| own == stack);
                record.kind == DataKind::BindMount
                    && is_in_stack
                    && self.need_of(owner, record) == DataNeed::Removed
            })
        })
    }

    /// The data that a placed instance has on its node.
    #[must_use]
    pub fn data_of(self, instance: &Instance) -> Vec<DataRecord> {
        let (Some(names), Some(service)) =
            (self.state.names_of(instance), self.state.service(instance.service))
        else {
            return Vec::new();
        };
        let reported = &instance.observed.volumes;
        let mounts = names.spec.container.mounts.iter().filter(|mount| holds_data(instance, mount));
        let mounts =
            mounts.filter_map(|mount| Some((DataKind::of(mount)?, names.fill(&mount.source), &mount.target)));
        let anonymous = reported.iter().filter(|volume| volume.anonymous);
        let anonymous =
            anonymous.map(|volume| (DataKind::AnonymousVolume, volume.name.clone(), &volume.target));
        let record = |(kind, source, target): (_, String, &String)| DataRecord {
            // An instance on a former primary can still report.
            node: self.mirror_with(&source).map_or(names.node.id, |mirror| mirror.record.primary),
            kind,
            origin: reported.iter().find(|volume| volume.name == source).map(|volume| volume.origin.clone()),
            source,
            target: target.clone(),
            generation: names.spec.container.volume_generation(instance.generation),
            // A command borrows its owner's data, so it does not decide which copy is the latest.
            instance: if service.purpose.is_some() { Revision::default() } else { instance.created_revision },
            used_at: self.state.time,
            recreated_at: None,
            released: None,
            lasting: false,
            stack: (kind == DataKind::BindMount && self.state.follows(ReplayRule::SharedHostPaths))
                .then(|| service.spec.stack().to_owned()),
        };
        mounts.chain(anonymous).filter(|(.., target)| service.spec.protects(target)).map(record).collect()
    }

    /// Whether the instance binds its replica to the node's volumes.
    pub(crate) fn has_volume_data(self, instance: &Instance) -> bool {
        self.state.spec_of(instance).is_some_and(|spec| {
            spec.local_volumes().any(|mount| spec.backup.is_some() || holds_data(instance, mount))
        })
    }

    /// Every place where the replica has stored data.
    #[must_use]
    pub fn data_records(self, service: &Service, slot: Slot) -> &'a [DataRecord] {
        self.store.data.get(&self.data_owner(service, slot)).map(Vec::as_slice).unwrap_or_default()
    }

    /// The records of each replica of the service with this name, which need not exist.
    pub fn data_by_name(self, service: &str) -> impl Iterator<Item = (u32, &'a [DataRecord])> {
        let own = self.store.data.range((service.to_owned(), 0)..=(service.to_owned(), u32::MAX));
        own.map(|((_, slot), records)| (*slot, records.as_slice()))
    }

    /// Every record, with the name of its service.
    pub fn all_data(self) -> impl Iterator<Item = (&'a str, &'a DataRecord)> {
        self.store
            .data
            .iter()
            .flat_map(|((name, _), records)| records.iter().map(move |one| (name.as_str(), one)))
    }

    /// Whether any replica has stored data.
    pub(crate) fn has_records(self) -> bool {
        !self.store.data.is_empty()
    }

    /// The records of the services whose names start with this prefix.
    pub(crate) fn data_by_prefix(
        self,
        prefix: &str,
    ) -> impl Iterator<Item = (&'a DataOwner, &'a Vec<DataRecord>)> {
        self.store
            .data
            .range((prefix.to_owned(), 0)..)
            .take_while(move |((name, _), _)| name.starts_with(prefix))
    }

    /// An instance whose container may have one of these volumes open.
    #[must_use]
    pub fn instance_using(self, node: NodeId, volumes: &[String]) -> Option<&'a Instance> {
        self.instances_using(node, volumes).next()
    }

    pub fn instances_using(self, node: NodeId, volumes: &[String]) -> impl Iterator<Item = &'a Instance> {
        self.state.instances_on(node).map(AsRef::as_ref).filter(|one| one.occupies().is_some()).filter(
            move |one| {
                self.state.names_of(one).is_some_and(|names| {
                    names
                        .spec
                        .container
                        .mounts
                        .iter()
                        .any(|mount| volumes.contains(&names.fill(&mount.source)))
                })
            },
        )
    }

    /// The latest data that a new instance of this generation would find again on its node.
    #[must_use]
    pub fn latest_data(
        self,
        service: &Service,
        generation: Generation,
        slot: Slot,
    ) -> Option<&'a DataRecord> {
        let spec = self.state.spec(service.id, generation)?;
        let records = self
            .data_records(service, slot)
            .iter()
            .filter(|record| !self.state.has_expired(record, self.state.time));
        records
            .filter(|record| record.is_mounted_by(service, generation, spec))
            .max_by_key(|record| record.instance)
    }

    /// The anonymous volumes with the replica's data on the instance's node, by their paths in the container.
    pub(crate) fn anonymous_volumes_of(self, instance: &Instance) -> BTreeMap<String, String> {
        let service = self.state.service(instance.service).filter(|service| service.owner.is_none());
        let Some((service, spec)) = service.zip(self.state.spec_of(instance)) else { return BTreeMap::new() };
        let is_own = |record: &&DataRecord| {
            record.kind == DataKind::AnonymousVolume
                && Some(record.node) == instance.node
                && record.is_mounted_by(service, instance.generation, spec)
        };
        let mut records: Vec<_> = self.data_records(service, instance.slot).iter().filter(is_own).collect();
        records.sort_by_key(|record| record.instance);
        records.into_iter().map(|record| (record.target.clone(), record.source.clone())).collect()
    }

    /// A run stores data on behalf of its owner.
    pub(crate) fn data_owner(self, service: &Service, slot: Slot) -> DataOwner {
        let service =
            service.owner.and_then(|owner| self.state.service(owner)).map_or(service, AsRef::as_ref);
        (service.spec.name.clone(), if let Slot::Number(number) = slot { number } else { 0 })
    }

    fn need_of(self, owner: &DataOwner, record: &DataRecord) -> DataNeed {
        let mut others = self
            .store
            .data
            .get(owner)
            .into_iter()
            .flatten()
            .filter(|other| owner.1 > 0 || other.node == record.node);
        let is_superseded =
            others.any(|other| other.target == record.target && other.instance > record.instance);
        match self.state.service_by_name(&owner.0) {
            _ if is_superseded => DataNeed::LeftBehind,
            Some(service) if record.is_mounted_by(service, service.generation, &service.spec) => {
                DataNeed::Stopped
            }
            _ if record.kind == DataKind::AnonymousVolume => DataNeed::LeftBehind,
            _ => DataNeed::Removed,
        }
    }
}

impl ClusterState {
    /// Whether to record that the node's agent has saved this revision. An agent can be ahead of restored masters.
    #[must_use]
    pub fn needs_saved_revision(&self, node: NodeId, saved: Revision) -> bool {
        self.follows(ReplayRule::SnapshotDetection)
            && saved <= self.revision
            && saved > self.saved_revisions.get(&node).copied().unwrap_or_default()
            && self.volumes.data.values().flatten().any(|record| record.node == node)
    }

    /// Whether an agent that knows only this revision has lost one that it had saved.
    #[must_use]
    pub fn is_rolled_back(&self, node: NodeId, seen: Revision) -> bool {
        seen != Revision::default() && self.saved_revisions.get(&node).is_some_and(|saved| seen < *saved)
    }

    /// Replaces or deletes the records that match.
    pub(crate) fn change_data(
        &mut self,
        matches: impl Fn(&DataOwner, &DataRecord) -> bool,
        change: impl Fn(DataRecord) -> Option<DataRecord>,
    ) {
        for (owner, records) in &self.volumes.data.clone() {
            if records.iter().any(|record| matches(owner, record)) {
                let next =
                    |record: DataRecord| if matches(owner, &record) { change(record) } else { Some(record) };
                let records: Vec<_> = records.iter().cloned().filter_map(next).collect();
                self.volumes.data.remove(owner);
                self.volumes.data.extend((!records.is_empty()).then(|| (owner.clone(), records)));
            }
        }
    }

    /// These volumes have been restored, so their next origin is not a sign of a deletion.
    pub(crate) fn forget_origins(&mut self, node: NodeId, volumes: &[String]) {
        let is_restored =
            |_: &_, record: &DataRecord| record.node == node && volumes.contains(&record.source);
        self.change_data(is_restored, |record| Some(DataRecord { origin: None, ..record }));
    }
}

impl DataRecord {
    /// Whether the data was found on its node, and no replica has run with it yet.
    pub(super) fn is_unused(&self) -> bool {
        self.instance == Revision::default()
    }

    /// Whether an instance of this generation and spec uses the data, if it runs on that node.
    #[must_use]
    pub fn is_mounted_by(&self, service: &Service, generation: Generation, spec: &ServiceSpec) -> bool {
        if self.kind == DataKind::AnonymousVolume {
            return (self.generation == spec.container.volume_generation(generation)
                || (self.lasting && !spec.is_in_project()))
                && (self.instance > service.created_revision
                    || (self.is_unused() && spec.placement.home.is_some()));
        }
        // The target identifies a source with placeholders, and a directory that the user has moved.
        spec.data_mounts().any(|mount| mount.source == self.source || mount.target == self.target)
    }
}

impl NodeData {
    /// `volume pgdata of db.1, bind mount /srv/media of web.2`.
    #[must_use]
    pub fn list(all: &[Self], limit: usize) -> String {
        let mut listed: Vec<_> = all
            .iter()
            .take(limit)
            .map(|one| format!("{} {} of {}", one.kind, one.source, one.owner))
            .collect();
        if all.len() > limit {
            listed.push(format!("{} more", all.len() - limit));
        }
        listed.join(", ")
    }
}

impl fmt::Display for DataKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Volume => "volume",
            Self::AnonymousVolume => "anonymous volume",
            Self::BindMount => "bind mount",
            Self::Image => "pushed image",
            Self::Backups => "the volume",
        })
    }
}
