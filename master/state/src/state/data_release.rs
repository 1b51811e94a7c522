//! Decides which anonymous volumes may expire, and remembers the mounts of removed services.
//!
//! Invariant: a volume is released only when its service is removed, or marks it as disposable. Any other use of it
//! withdraws the release.

use serde::{Deserialize, Serialize};
use skein_common::{
    NodeId, Timestamp,
    instance::Instance,
    service::{ANONYMOUS_RETENTION, Mount, ServiceSpec},
};

use super::{ClusterState, DataKind, DataRecord, Service};
use crate::capability::Capability;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeRelease {
    since: Timestamp,
    /// The service and the path that it has marked; `None` = the service was removed.
    marked_by: Option<(String, String)>,
}

impl ClusterState {
    /// The volumes that the leader should delete.
    #[must_use]
    pub fn expired_volumes(&self, now: Timestamp) -> Vec<(NodeId, String)> {
        let is_needed = |(node, name): &(NodeId, String)| {
            let mut mounts = self.specs.values().flat_map(|spec| &spec.container.mounts);
            let mut reported = self.instances_on(*node).flat_map(|one| &one.observed.volumes);
            self.recovery().is_some()
                || mounts.any(|one| one.source == *name)
                || reported.any(|one| one.name == *name)
        };
        let due =
            self.released_volumes.iter().filter(|(_, release)| release.since + ANONYMOUS_RETENTION < now);
        due.map(|(volume, _)| volume.clone()).filter(|volume| !is_needed(volume)).collect()
    }

    /// The mounts that a project's service with data had when it was last removed.
    #[must_use]
    pub fn removed_mounts(&self, service: &str) -> Option<&[Mount]> {
        self.removed_mounts.get(service).map(Vec::as_slice)
    }

    /// Follows a report of an instance that has run.
    pub(crate) fn update_releases(&mut self, instance: &Instance) {
        let service =
            self.service(instance.service).filter(|_| self.supports(Capability::VolumeRelease)).cloned();
        let Some((node, service)) = instance.node.zip(service) else { return };
        for volume in &instance.observed.volumes {
            if volume.anonymous && !service.spec.protects(&volume.target) {
                self.release_marked(node, &volume.name, &service.spec, &volume.target);
            } else {
                self.released_volumes.remove(&(node, volume.name.clone()));
            }
        }
    }

    fn release_marked(&mut self, node: NodeId, volume: &str, spec: &ServiceSpec, target: &str) {
        let marked_by = Some((spec.name.clone(), target.to_owned()));
        self.released_volumes
            .insert((node, volume.to_owned()), VolumeRelease { since: self.time, marked_by });
    }

    /// Follows a change of the paths that a service marks, before their records are deleted.
    pub(crate) fn update_marked_releases(&mut self, spec: &ServiceSpec) {
        let before = self.clone();
        for (volume, release) in &before.released_volumes {
            if release
                .marked_by
                .as_ref()
                .is_some_and(|(name, target)| *name == spec.name && spec.protects(target))
            {
                self.released_volumes.remove(volume);
            }
        }
        for record in before.data_by_name(&spec.name).flat_map(|(_, records)| records) {
            if self.supports(Capability::VolumeRelease)
                && before.is_anonymous(record)
                && !spec.protects(&record.target)
            {
                self.release_marked(record.node, &record.source, spec, &record.target);
            }
        }
    }

    /// A volume that a service has mounted by name no longer counts as anonymous.
    fn is_anonymous(&self, record: &DataRecord) -> bool {
        let is_named = |other: &DataRecord| other.kind == DataKind::Volume && other.source == record.source;
        record.kind == DataKind::AnonymousVolume && !self.data.values().flatten().any(is_named)
    }

    /// Follows the removal of a service.
    pub(super) fn release_data_of(&mut self, service: &Service) {
        if !self.supports(Capability::VolumeRelease) || service.owner.is_some() {
            return;
        }
        let name = &service.spec.name;
        self.removed_mounts.remove(name);
        if service.spec.is_in_project() {
            self.removed_mounts.insert(name.clone(), service.spec.container.mounts.clone());
        }
        let has_data = |(name, _): &(String, _)| self.data_by_name(name).next().is_some();
        self.removed_mounts = self.removed_mounts.clone().into_iter().filter(has_data).collect();
        self.release_orphaned_volumes();
    }

    /// Releases the anonymous volumes of removed services.
    pub(crate) fn release_orphaned_volumes(&mut self) {
        let before = self.clone();
        for ((service, _), records) in &before.data {
            if self.service_by_name(service).is_none() {
                for record in records.iter().filter(|record| before.is_anonymous(record)) {
                    self.released_volumes
                        .entry((record.node, record.source.clone()))
                        .or_insert(VolumeRelease { since: self.time, marked_by: None });
                }
            }
        }
    }
}
