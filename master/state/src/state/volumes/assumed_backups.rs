//! What the state machine assumes that backups contain.
//!
//! Invariant: `apply` reads these answers, so they never change. They are a subset of what `backup_contents` saves; the
//! planner decides about the rest, and records the result with `VolumeEffect::Restored`.

use skein_common::{
    NodeId,
    instance::Slot,
    service::{Mount, ServiceSpec},
};

use super::{DataRecord, HostPath, VolumeIndex};
use crate::{
    replay_rules::ReplayRule,
    state::{ClusterState, DataKind, Service},
};

fn saves_project_paths(spec: &ServiceSpec) -> bool {
    spec.is_in_project()
        && !spec.mode.is_per_node()
        && spec.savable_host_paths().next().is_some()
        && spec.accepts_backups()
        && spec.saves_all_files()
        && spec.backup.as_ref().is_none_or(|policy| policy.on_node_loss.is_none())
}

impl ClusterState {
    /// Makes the replica continue with the host paths that a restore has written on this node.
    pub(crate) fn settle_host_paths(
        &mut self,
        service: &Service,
        slot: Slot,
        node: NodeId,
        restored: &[String],
    ) {
        let mut paths = self.volumes().project_paths(service);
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
    fn project_paths(self, service: &Service) -> Vec<HostPath<'_>> {
        let applies = service.spec.is_in_project()
            && !service.spec.mode.is_per_node()
            && self.state.follows(ReplayRule::ImplicitBackups);
        if applies { self.host_paths(service) } else { Vec::new() }
    }

    /// The names of the volumes and host paths for which a replica is held after a loss.
    #[must_use]
    pub fn needed_contents(self, service: &Service, slot: Slot) -> Vec<String> {
        let paths = self.may_have_full_backups(service, slot).then(|| self.project_paths(service));
        self.volume_names(service, slot)
            .into_iter()
            .chain(paths.into_iter().flatten().map(|path| path.name))
            .collect()
    }

    /// Whether backups may cover more than pinned volumes. They stay restorable after the schedule is turned off.
    pub(super) fn may_have_full_backups(self, service: &Service, slot: Slot) -> bool {
        let (spec, config) = (&service.spec, &self.state.settings.config.volume_backups);
        let (is_on, has_volumes) = (config.active_schedule().is_some(), spec.has_local_volumes());
        let has_paths = || saves_project_paths(spec) && !self.project_paths(service).is_empty();
        let is_scheduled = match spec.backup {
            None => is_on && spec.accepts_backups() && (has_volumes || has_paths()),
            Some(_) => (is_on || !has_volumes) && has_paths(),
        };
        (is_scheduled && service.owner.is_none())
            || (config.schedule.is_some()
                && (spec.backup.is_none() || saves_project_paths(spec))
                && self.store.backups.contains_key(&(service.id, slot)))
    }
}
