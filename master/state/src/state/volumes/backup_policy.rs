//! The implicit backup policy, which the cluster's schedule gives to services without their own, and the host paths
//! that it saves.
//!
//! Invariant: the policy is derived, and never part of a spec. It therefore neither replaces nor fences a container.

use std::{borrow::Cow, collections::BTreeSet, path::Path};

use skein_common::{
    NodeId,
    instance::Slot,
    service::{BackupKeep, BackupPolicy, Mount},
};

use super::{DataRecord, VolumeIndex};
use crate::{
    replay_rules::ReplayRule,
    state::{ClusterState, DataKind, Service},
};

const IMPLICIT_KEEP: BackupKeep = BackupKeep { last: 6, daily: 7, weekly: 0, monthly: 0 };
/// Follows the stack in the name of a host path.
const HOST_INFIX: &str = "_host.";
/// With a prefix, the name must be a valid file name.
const MAX_NAME_BYTES: usize = 230;

/// A writable host path of a project. A backup has it as a volume, and a restore writes it to the same path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPath<'a> {
    /// Such as `shop_host.srv.data`. Different paths have different names.
    pub name: String,
    pub path: &'a Path,
}

impl<'a> HostPath<'a> {
    #[must_use]
    pub fn new(stack: &str, path: &'a Path) -> Self {
        let escape = |byte: &u8| match byte.is_ascii_alphanumeric() || *byte == b'-' {
            true => char::from(*byte).to_string(),
            false => format!("_{byte:02x}"),
        };
        let parts =
            path.iter().skip(1).map(|part| String::from_iter(part.as_encoded_bytes().iter().map(escape)));
        Self { name: format!("{stack}{HOST_INFIX}{}", Vec::from_iter(parts).join(".")), path }
    }

    #[must_use]
    pub fn contains(&self, source: &str) -> bool {
        Path::new(source).starts_with(self.path)
    }

    #[must_use]
    pub fn overlaps(&self, source: &str) -> bool {
        self.contains(source) || (!source.is_empty() && self.path.starts_with(source))
    }
}

/// Whether a volume in a backup of this stack has the name of a [`HostPath`].
#[must_use]
pub fn is_host_path_name(stack: &str, volume: &str) -> bool {
    volume.strip_prefix(stack).is_some_and(|rest| rest.starts_with(HOST_INFIX))
}

impl ClusterState {
    /// The service's own policy, or else the implicit one.
    #[must_use]
    pub fn backup_policy<'s>(&self, service: &'s Service) -> Option<Cow<'s, BackupPolicy>> {
        if !self.has_implicit_backups(service) {
            return service.spec.backup.as_deref().map(Cow::Borrowed);
        }
        let cron = self.settings.config.volume_backups.active_schedule()?.to_owned();
        Some(Cow::Owned(BackupPolicy { cron, keep: IMPLICIT_KEEP, ..BackupPolicy::default() }))
    }

    #[must_use]
    pub fn has_implicit_backups(&self, service: &Service) -> bool {
        self.settings.config.volume_backups.active_schedule().is_some()
            && service.owner.is_none()
            && service.spec.accepts_implicit_backups()
            && (service.spec.has_local_volumes() || !self.volumes().host_paths(service).is_empty())
    }

    /// Makes the replica continue with the host paths that a restore has written on this node.
    pub(crate) fn settle_host_paths(
        &mut self,
        service: &Service,
        slot: Slot,
        node: NodeId,
        restored: &[String],
    ) {
        let mut paths = self.volumes().host_paths(service);
        paths.retain(|path| restored.contains(&path.name));
        let owner = self.volumes().data_owner(service, slot);
        let is_restored = |mount: &&Mount| paths.iter().any(|path| path.contains(&mount.source));
        for Mount { source, target, .. } in service.spec.data_mounts().filter(is_restored) {
            self.change_data(|own, old| *own == owner && old.node == node && old.source == *source, |_| None);
            let record = DataRecord {
                node,
                kind: DataKind::BindMount,
                source: source.clone(),
                target: target.clone(),
                generation: service.generation,
                instance: self.revision,
                used_at: self.time,
                origin: None,
                recreated_at: None,
                stack: Some(service.spec.stack().to_owned()),
                released: None,
                lasting: false,
            };
            self.volumes.add_record(owner.clone(), record);
        }
    }
}

impl VolumeIndex<'_> {
    /// The outermost host paths that a backup of the service can contain.
    #[must_use]
    pub fn host_paths(self, service: &Service) -> Vec<HostPath<'_>> {
        let spec = &service.spec;
        if !spec.is_in_project()
            || spec.mode.is_per_node()
            || !self.state.follows(ReplayRule::ImplicitBackups)
        {
            return Vec::new();
        }
        let binds = spec
            .savable_host_paths()
            .filter(|mount| !mount.source.contains("{{") && !spec.omits_from_backups(&mount.target));
        let all: BTreeSet<_> = binds.map(|mount| Path::new(&mount.source)).collect();
        let outermost = all.iter().filter(|path| !path.ancestors().skip(1).any(|above| all.contains(above)));
        outermost
            .map(|path| HostPath::new(spec.stack(), path))
            .filter(|one| one.name.len() <= MAX_NAME_BYTES)
            .collect()
    }

    /// The host paths that the service's next backup contains. A policy for volumes gains them only with the cluster's
    /// schedule, so that an upgrade does not enlarge its backups.
    #[must_use]
    pub fn saved_host_paths(self, service: &Service) -> Vec<HostPath<'_>> {
        let (spec, schedule) = (&service.spec, self.state.settings.config.volume_backups.active_schedule());
        let is_wanted = spec.backs_up_only_host_paths() || (schedule.is_some() && spec.can_save_host_paths());
        if is_wanted && service.owner.is_none() { self.host_paths(service) } else { Vec::new() }
    }

    /// The names of the volumes and host paths in the replica's next backup.
    #[must_use]
    pub fn backup_contents(self, service: &Service, slot: Slot, node: NodeId) -> Vec<String> {
        let paths = self.saved_host_paths(service).into_iter().map(|path| path.name);
        self.saved_volumes(service, slot, node).into_iter().chain(paths).collect()
    }

    /// The names of the volumes and host paths that restores must bring to another node before the replica runs there.
    #[must_use]
    pub fn needed_contents(self, service: &Service, slot: Slot) -> Vec<String> {
        let paths = self.may_have_full_backups(service, slot).then(|| self.host_paths(service));
        self.volume_names(service, slot)
            .into_iter()
            .chain(paths.into_iter().flatten().map(|path| path.name))
            .collect()
    }

    /// Whether backups may cover more than pinned volumes. They stay restorable after the schedule is turned off.
    pub(super) fn may_have_full_backups(self, service: &Service, slot: Slot) -> bool {
        self.state.has_implicit_backups(service)
            || !self.saved_host_paths(service).is_empty()
            || (self.state.settings.config.volume_backups.schedule.is_some()
                && (service.spec.backup.is_none() || service.spec.can_save_host_paths())
                && self.store.backups.contains_key(&(service.id, slot)))
    }

    /// The replicas that the implicit policy backs up, each with its node. Every backup pauses the writers, so shared
    /// data is not saved again for further replicas of a service, for readers or for jobs.
    #[must_use]
    pub fn implicit_replicas(self, service: &Service) -> Vec<(Slot, NodeId)> {
        let is_writer =
            |one: &Service| !one.spec.mode.is_job() && one.spec.data_mounts().any(|mount| !mount.read_only);
        if !self.state.has_implicit_backups(service) {
            return Vec::new();
        }
        let (mut replicas, mut saved) = (self.replicas_with_contents(service), BTreeSet::new());
        let mut adds_data = |one: &Service, (slot, node): (Slot, NodeId)| {
            let (before, paths) = (saved.len(), self.host_paths(one).into_iter().map(|path| path.name));
            saved.extend(self.volume_names(one, slot).into_iter().chain(paths).map(|name| (node, name)));
            saved.len() > before
        };
        if !is_writer(service) {
            // The writer's choice applies, even if it has opted out or has another method.
            for writer in self.state.services_of_stack(service.spec.stack()).filter(|one| is_writer(one)) {
                for replica in self.replicas_with_contents(writer) {
                    adds_data(writer, replica);
                }
            }
        }
        replicas.retain(|replica| adds_data(service, *replica));
        replicas
    }

    /// The replicas that have run with volumes or host paths on their current nodes.
    fn replicas_with_contents(self, service: &Service) -> Vec<(Slot, NodeId)> {
        let mut found = BTreeSet::new();
        for (number, records) in self.data_by_name(&service.spec.name) {
            for record in records.iter().filter(|one| one.kind != DataKind::AnonymousVolume) {
                found.insert((
                    if number == 0 { Slot::Node(record.node) } else { Slot::Number(number) },
                    record.node,
                ));
            }
        }
        found.into_iter().filter(|(slot, node)| self.data_node(service.id, *slot) == Some(*node)).collect()
    }
}
