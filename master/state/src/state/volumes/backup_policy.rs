//! A service's backup policy, which is the cluster's with the spec's overrides, and the replicas that it covers.
//!
//! Invariant: the cluster's policy is never part of a spec, so a change of it replaces no container.

use std::collections::BTreeSet;

use skein_common::{NodeId, instance::Slot, service::BackupPolicy};

use super::VolumeIndex;
use crate::state::{ClusterState, DataKind, Service};

impl ClusterState {
    /// `None` = the service has opted out, or it overrides nothing and either lacks data or backups are off.
    #[must_use]
    pub fn backup_policy(&self, service: &Service) -> Option<BackupPolicy> {
        let (spec, schedule) = (&service.spec, self.settings.config.volume_backups.active_schedule());
        let has_data = || {
            let mut records = self.volumes().data_by_name(&spec.name).flat_map(|(_, records)| records);
            spec.has_local_volumes()
                || !self.volumes().host_paths(service).is_empty()
                || records.any(|one| one.kind == DataKind::AnonymousVolume)
        };
        let applies = spec.backup.is_some() || (schedule.is_some() && spec.accepts_backups() && has_data());
        (applies && service.owner.is_none()).then_some(())?;
        let mut policy = spec.backup.as_deref().cloned().unwrap_or_default();
        if policy.cron.is_empty() {
            policy.cron = schedule.unwrap_or_default().to_owned();
        }
        Some(policy)
    }
}

impl VolumeIndex<'_> {
    /// The replicas that the service's policy backs up, each with its node. Every backup pauses the writers, so shared
    /// data is not saved again for further replicas of a service, for readers or for jobs.
    #[must_use]
    pub fn saved_replicas(self, service: &Service) -> Vec<(Slot, NodeId)> {
        let is_writer =
            |one: &Service| !one.spec.mode.is_job() && one.spec.data_mounts().any(|mount| !mount.read_only);
        if self.state.backup_policy(service).is_none() {
            return Vec::new();
        }
        if service.spec.is_dumped() {
            let live = self.state.instances_of(service.id).filter(|one| one.is_live());
            let found = live.filter_map(|one| Some((one.slot, self.content_node(service.id, one.slot)?)));
            return Vec::from_iter(BTreeSet::from_iter(found));
        }
        let mut saved = BTreeSet::new();
        // The writer's choice applies, even if it has opted out or has another method, unless a reader makes its own.
        if !is_writer(service) && service.spec.backup.is_none() {
            for writer in self.state.services_of_stack(service.spec.stack()).filter(|one| is_writer(one)) {
                for (slot, node) in self.replicas_with_contents(writer) {
                    let paths = self.host_paths(writer).into_iter().map(|path| path.name);
                    saved.extend(
                        self.volume_names(writer, slot).into_iter().chain(paths).map(|name| (node, name)),
                    );
                }
            }
        }
        let mut replicas = self.replicas_with_contents(service);
        replicas.retain(|&(slot, node)| {
            let before = saved.len();
            saved.extend(self.backup_contents(service, slot, node).into_iter().map(|name| (node, name)));
            saved.len() > before
        });
        replicas
    }

    /// The replicas that have recorded data on their current nodes.
    fn replicas_with_contents(self, service: &Service) -> Vec<(Slot, NodeId)> {
        let mut found = BTreeSet::new();
        for (number, records) in self.data_by_name(&service.spec.name) {
            let slot = |node| if number == 0 { Slot::Node(node) } else { Slot::Number(number) };
            found.extend(records.iter().map(|record| (slot(record.node), record.node)));
        }
        found.into_iter().filter(|(slot, node)| self.content_node(service.id, *slot) == Some(*node)).collect()
    }
}
