//! Queries about what keeps volume backups from protecting a replica: data that they omit, and a repository that
//! has lost its holders, or that another cluster may still use.

use skein_common::{
    Timestamp,
    instance::Slot,
    node::{Liveness, Node},
};

use super::{DataRecord, VolumeIndex};
use crate::{
    replay_rules::ReplayRule,
    state::{ClusterState, DataKind, Service},
};

impl<'a> VolumeIndex<'a> {
    /// Everything that the replica has written to since its last start.
    #[must_use]
    pub fn data_in_use(self, service: &Service, slot: Slot) -> Vec<&'a DataRecord> {
        let node = self.content_node(service.id, slot);
        let records = self.data_records(service, slot).iter().filter(|one| Some(one.node) == node);
        let latest = records.clone().map(|one| one.instance).max();
        records.filter(|one| Some(one.instance) == latest).collect()
    }

    /// The data that a user must expect in the replica's backups, although they cannot name it, such as a host path with
    /// placeholders. A service that version 0.4 has backed up expects none.
    #[must_use]
    pub fn missing_from_backups(self, service: &Service, slot: Slot) -> Vec<&'a DataRecord> {
        let expects_all = service.spec.saves_all_files()
            && self.state.follows(ReplayRule::BackupCoverage)
            && !self.state.is_legacy_service(service);
        let mut data = if expects_all { self.data_in_use(service, slot) } else { Vec::new() };
        data.retain(|one| {
            one.kind != DataKind::Volume
                && !service.spec.omits_from_backups(&one.target)
                && self.name_in_backup(service, slot, one.node, &one.source).is_none()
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
