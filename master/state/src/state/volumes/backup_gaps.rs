//! Queries about what keeps volume backups from protecting a replica: data that they omit, and a repository that
//! has lost its holders, or that another cluster may still use.

use std::path::Path;

use skein_common::{
    Timestamp,
    instance::Slot,
    node::{Liveness, Node},
    service::{BackupMethod, ServiceSpec},
};

use super::{DataRecord, VolumeIndex};
use crate::{
    replay_rules::ReplayRule,
    state::{ClusterState, DataKind, Service},
};

/// Whether the path is for logs, caches or temporary files.
#[must_use]
pub fn is_dispensable(path: &str) -> bool {
    ["/tmp", "/var/cache", "/var/log", "/var/tmp"].iter().any(|tree| Path::new(path).starts_with(tree))
}

/// Whether the data is in an anonymous volume that hides a part of a volume which backups save.
#[must_use]
pub fn is_inside_saved_volume(spec: &ServiceSpec, data: &DataRecord) -> bool {
    let listed = spec.backup.as_deref().map(|policy| policy.volumes.as_slice()).unwrap_or_default();
    let mut saved = spec.local_volumes().filter(|mount| listed.is_empty() || listed.contains(&mount.source));
    data.kind == DataKind::AnonymousVolume
        && saved.any(|mount| Path::new(&data.target).starts_with(&mount.target))
}

impl<'a> VolumeIndex<'a> {
    /// Everything that the replica has written to since its last start.
    #[must_use]
    pub fn data_in_use(self, service: &Service, slot: Slot) -> Vec<&'a DataRecord> {
        let node = self.data_node(service.id, slot);
        let records = self.data_records(service, slot).iter().filter(|one| Some(one.node) == node);
        let latest = records.clone().map(|one| one.instance).max();
        records.filter(|one| Some(one.instance) == latest).collect()
    }

    /// The data outside named volumes that a user must expect in the replica's backups. A service that lists its volumes,
    /// or that version 0.4 has backed up, expects only what appears to be inside one of them.
    #[must_use]
    pub fn missing_from_backups(self, service: &Service, slot: Slot) -> Vec<&'a DataRecord> {
        let policy = service.spec.backup.as_deref();
        let is_dump = policy.is_some_and(|policy| matches!(policy.method, BackupMethod::Dump { .. }));
        if is_dump || !(self.state.follows(ReplayRule::BackupCoverage) && service.spec.has_local_volumes()) {
            return Vec::new();
        }
        let expects_all =
            policy.is_none_or(|policy| policy.volumes.is_empty()) && !self.state.is_legacy_service(service);
        let (mut data, saved) = (self.data_in_use(service, slot), self.saved_host_paths(service));
        data.retain(|one| {
            let is_saved =
                one.kind == DataKind::Volume || saved.iter().any(|path| path.contains(&one.source));
            let is_unwanted = service.spec.omits_from_backups(&one.target)
                || is_dispensable(&one.source)
                || is_dispensable(&one.target);
            !(is_saved || is_unwanted) && (expects_all || is_inside_saved_volume(&service.spec, one))
        });
        data
    }
}

impl ClusterState {
    /// The nodes that have all backups which were saved in the cluster, even if the location has changed since.
    pub fn backup_holders(&self) -> impl Iterator<Item = &Node> {
        self.settings.backup_holders.nodes.iter().filter_map(|id| self.node(*id)).map(AsRef::as_ref)
    }

    /// The holders from which a backup that was requested at this time can be restored.
    pub fn holders_of_backup(&self, at: Timestamp) -> impl Iterator<Item = &Node> {
        let is_stored = at >= self.settings.backup_holders.since;
        self.backup_holders().filter(move |node| is_stored && node.liveness != Liveness::Down)
    }

    /// Whether the open recovery may be a rehearsal on other machines. Any node that has returned from before the
    /// restore shows that it is not.
    pub(crate) fn is_rebuild(&self) -> bool {
        self.recovery().is_some_and(|open| {
            let is_new = |node: &Node| node.created_revision > open.since;
            self.nodes().all(|node| is_new(node) || node.liveness != Liveness::Ready)
                && (open.has_lost_nodes || self.nodes().any(|node| is_new(node)))
        })
    }

    /// Whether the original of a rebuilt cluster may still save volume backups under the same ID.
    #[must_use]
    pub fn may_share_backups(&self) -> bool {
        self.settings.may_share_backups
            || (self.is_rebuild()
                && self.follows(ReplayRule::BackupLineage)
                && !self.settings.config.volume_backups.is_in_cluster()
                && self.settings.config.volume_backups.location.is_some())
    }
}
