//! Lets a replica resume on the node of a restore.
//!
//! Invariant: all of its records follow it, because one that stayed behind would pin it to its previous node.

use std::collections::BTreeMap;

use skein_common::{NodeId, instance::Slot};
use skein_master_state::{
    FeatureLevel,
    state::{DataKind, volumes::anonymous_target},
    storage::{
        data_locations::FoundData,
        volume_backups::VolumeChange,
        volume_tasks::{RestoreWork, VolumeEffect},
    },
};

use super::{ReplicaKey, VolumePlanner, change};

impl VolumePlanner {
    /// `restore` is set if it has written the replica's own backup.
    pub(super) fn resume_on(
        &self,
        replica @ (service, slot): ReplicaKey,
        node: NodeId,
        restore: Option<&RestoreWork>,
    ) -> Vec<VolumeEffect> {
        let mut effects = vec![
            change(replica, VolumeChange::Release { home: Some(node) }),
            VolumeEffect::RestoreDismissed { service, slot },
        ];
        let data = self.new_records(replica, node, restore);
        let saves_paths = self
            .state
            .service(service)
            .is_some_and(|one| !self.state.volumes().saved_host_paths(one).is_empty());
        // The stale copy also leads the other users of a path to the new node.
        let origin =
            self.state.volumes().content_node(service, slot).filter(|own| *own != node && saves_paths);
        effects.extend(origin.map(|node| change(replica, VolumeChange::CopyAbandoned { node })));
        if !data.is_empty() && self.state.level() >= FeatureLevel::EIGHTH {
            effects.push(VolumeEffect::Restored(data));
        }
        effects
    }

    /// Rejects a restore whose records the masters cannot store yet. `Release` already records a project's host paths.
    pub(super) fn check_level(&self, restore: &RestoreWork, node: NodeId) -> Result<(), String> {
        let is_project = self.state.service(restore.service).is_some_and(|one| one.spec.is_in_project());
        let data = self.new_records((restore.service, restore.slot), node, Some(restore));
        let is_new = |one: &FoundData| !(is_project && one.kind == DataKind::BindMount);
        match data.into_iter().find(is_new).filter(|_| self.state.level() < FeatureLevel::EIGHTH) {
            Some(FoundData { kind, target, .. }) => Err(format!(
                "the {kind} at {target} cannot be restored there before all masters are upgraded: see skein cluster status"
            )),
            None => Ok(()),
        }
    }

    /// The anonymous volumes and host paths that the replica does not have on the node yet.
    fn new_records(
        &self,
        (id, slot): ReplicaKey,
        node: NodeId,
        restore: Option<&RestoreWork>,
    ) -> Vec<FoundData> {
        let Some(service) = self.state.service(id).filter(|one| one.owner.is_none()) else {
            return Vec::new();
        };
        let volumes = self.state.volumes();
        let (moves, named) =
            (volumes.content_node(id, slot) != Some(node), volumes.volume_names(service, slot));
        let (current, mut found) = (volumes.anonymous_volumes(service, slot), BTreeMap::new());
        if let Some(RestoreWork { backup: Some(backup), volumes: written, .. }) = restore {
            let is_known =
                |name: &String| named.contains(name) || current.values().any(|one| one.source == *name);
            for (saved, name) in backup.volumes.iter().zip(written).filter(|(_, name)| !is_known(name)) {
                found.extend(
                    anonymous_target(saved).map(|target| (target, (DataKind::AnonymousVolume, name))),
                );
            }
        }
        if moves {
            found.extend(current.values().map(|one| (one.target.clone(), (one.kind, &one.source))));
            let paths = service.spec.savable_host_paths().filter(|mount| !mount.source.contains("{{"));
            found.extend(paths.map(|mount| (mount.target.clone(), (DataKind::BindMount, &mount.source))));
        }
        let slot = if let Slot::Number(number) = slot { number } else { 0 };
        let describe = |(target, (kind, source)): (String, (DataKind, &String))| FoundData {
            service: service.spec.name.clone(),
            slot,
            node,
            kind,
            source: source.clone(),
            target,
        };
        found.into_iter().map(describe).collect()
    }
}
