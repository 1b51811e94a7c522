//! Decides which anonymous volumes may expire, and remembers the mounts of removed services.
//!
//! Invariant: a volume expires only if its service has marked it as disposable. Any other use of it withdraws that.

use serde::{Deserialize, Serialize};
use skein_common::{
    NodeId, Timestamp,
    instance::Instance,
    service::{ANONYMOUS_RETENTION, Mount, ServiceSpec},
};

use super::{DataRecord, VolumeIndex};
use crate::{
    replay_rules::ReplayRule,
    state::{ClusterState, DataKind, Service},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeRelease {
    since: Timestamp,
    /// The service and the path that it has marked; `None` = the service was removed, which deletes nothing.
    marked_by: Option<(String, String)>,
}

impl<'a> VolumeIndex<'a> {
    /// The volumes that the leader should delete.
    #[must_use]
    pub fn expired_volumes(self, now: Timestamp) -> Vec<(NodeId, String)> {
        let is_needed = |(node, name): &(NodeId, String)| {
            let mut mounts = self.state.specs.values().flat_map(|spec| &spec.container.mounts);
            let mut reported = self.state.instances_on(*node).flat_map(|one| &one.observed.volumes);
            self.state.recovery().is_some()
                || mounts.any(|one| one.source == *name)
                || reported.any(|one| one.name == *name)
        };
        let due = self.store.released_volumes.iter().filter(|((node, name), release)| {
            self.expires(*node, name) && release.since + ANONYMOUS_RETENTION < now
        });
        due.map(|(volume, _)| volume.clone()).filter(|volume| !is_needed(volume)).collect()
    }

    /// Whether the anonymous volume will be deleted after its retention.
    pub(crate) fn expires(self, node: NodeId, volume: &str) -> bool {
        self.store.released_volumes.get(&(node, volume.to_owned())).is_some_and(|one| one.marked_by.is_some())
    }

    /// The mounts that a project's service with data had when it was last removed.
    #[must_use]
    pub fn removed_mounts(self, service: &str) -> Option<&'a [Mount]> {
        self.store.removed_mounts.get(service).map(Vec::as_slice)
    }

    /// A volume that a service has mounted by name no longer counts as anonymous.
    fn is_anonymous(self, record: &DataRecord) -> bool {
        let is_named = |other: &DataRecord| other.kind == DataKind::Volume && other.source == record.source;
        record.kind == DataKind::AnonymousVolume && !self.store.data.values().flatten().any(is_named)
    }
}

impl ClusterState {
    /// Follows a report of an instance that has run.
    pub(crate) fn update_releases(&mut self, instance: &Instance) {
        let service =
            self.service(instance.service).filter(|_| self.follows(ReplayRule::VolumeRelease)).cloned();
        let Some((node, service)) = instance.node.zip(service) else { return };
        for volume in &instance.observed.volumes {
            if volume.anonymous && !service.spec.protects(&volume.target) {
                self.release_marked(node, &volume.name, &service.spec, &volume.target);
            } else {
                self.volumes.released_volumes.remove(&(node, volume.name.clone()));
            }
        }
    }

    fn release_marked(&mut self, node: NodeId, volume: &str, spec: &ServiceSpec, target: &str) {
        let marked_by = Some((spec.name.clone(), target.to_owned()));
        self.volumes
            .released_volumes
            .insert((node, volume.to_owned()), VolumeRelease { since: self.time, marked_by });
    }

    /// Follows a change of the paths that a service marks, before their records are deleted.
    pub(crate) fn update_marked_releases(&mut self, spec: &ServiceSpec) {
        let before = self.clone();
        for (volume, release) in &before.volumes.released_volumes {
            if release
                .marked_by
                .as_ref()
                .is_some_and(|(name, target)| *name == spec.name && spec.protects(target))
            {
                self.volumes.released_volumes.remove(volume);
            }
        }
        for record in before.volumes().data_by_name(&spec.name).flat_map(|(_, records)| records) {
            if self.follows(ReplayRule::VolumeRelease)
                && before.volumes().is_anonymous(record)
                && !spec.protects(&record.target)
            {
                self.release_marked(record.node, &record.source, spec, &record.target);
            }
        }
    }

    /// Follows the removal of a service.
    pub(in crate::state) fn release_data_of(&mut self, service: &Service) {
        if !self.follows(ReplayRule::VolumeRelease) || service.owner.is_some() {
            return;
        }
        let name = &service.spec.name;
        self.volumes.removed_mounts.remove(name);
        if service.spec.is_in_project() {
            self.volumes.removed_mounts.insert(name.clone(), service.spec.container.mounts.clone());
        }
        let has_data = |(name, _): &(String, _)| self.volumes().data_by_name(name).next().is_some();
        self.volumes.removed_mounts =
            self.volumes.removed_mounts.clone().into_iter().filter(has_data).collect();
        self.release_orphaned_volumes();
    }

    /// Notes the anonymous volumes of removed services, so that a mark from before the removal keeps its date.
    pub(crate) fn release_orphaned_volumes(&mut self) {
        let before = self.clone();
        for ((service, _), records) in &before.volumes.data {
            if self.service_by_name(service).is_none() {
                // A volume of Docker Compose is adopted just before its service is created.
                let used = records
                    .iter()
                    .filter(|one| !(one.is_unused() && before.follows(ReplayRule::ProjectHomes)));
                for record in used.filter(|record| before.volumes().is_anonymous(record)) {
                    self.volumes
                        .released_volumes
                        .entry((record.node, record.source.clone()))
                        .or_insert(VolumeRelease { since: self.time, marked_by: None });
                }
            }
        }
    }
}
