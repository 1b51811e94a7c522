//! What a backup does not cover: the volumes that a restore leaves to other backups, or to none.
//!
//! Invariant: a dump writes no volume, so it never moves a volume that has backups of its own.

use skein_common::NodeId;
use skein_master_state::{
    ClusterState,
    volume_tasks::{RestoreWork, TaskStep, VolumeTask, VolumeWork},
};

use super::{ReplicaKey, VolumePlanner, catalog::Snapshot, sharers};
use crate::node_loss::awaiting_node;

/// Whether only the replica's own backups can bring its data to the node.
pub(super) fn needs_own_restore(state: &ClusterState, (id, slot): ReplicaKey, node: NodeId) -> bool {
    let known = state.backups_of(id, slot);
    let is_elsewhere = state.data_node(id, slot).is_some_and(|own| own != node);
    (known.last.is_some() && is_elsewhere)
        || (known.lacks_data() && state.service(id).is_some_and(|service| service.spec.backup.is_some()))
}

/// Rejects a move that would separate a shared volume from its data.
pub(super) fn check_move(
    state: &ClusterState,
    task: &VolumeTask,
    restore: &RestoreWork,
) -> Result<(), String> {
    let (name, service) = (&task.target, state.service(restore.service));
    let awaiting = service.and_then(|service| awaiting_node(state, service, restore.slot));
    if let Some(node) = awaiting.filter(|node| *node != task.node).map(|node| state.node_name(node)) {
        return Err(format!("a volume that {name} shares has been restored on {node}: add --to {node}"));
    }
    if restore.backup.as_ref().is_none_or(|backup| !backup.volumes.is_empty()) {
        return Ok(());
    }
    let others = sharers(state, restore, task.node).into_iter();
    let first = others.filter(|other| needs_own_restore(state, *other, task.node)).find_map(|(id, slot)| {
        let other = state.service(id)?;
        let mut saved = state.saved_volumes(other, slot, task.node).into_iter();
        Some((state.slot_name(other, slot), saved.find(|volume| restore.volumes.contains(volume))?))
    });
    first.map_or(Ok(()), |(other, volume)| {
        Err(format!(
            "the dump of {name} does not contain the volume {volume}, which {other} backs up: restore {other} first"
        ))
    })
}

/// Rejects an automatic failover that would start the replica without data that its lost node still has.
pub(super) fn check_failover(
    state: &ClusterState,
    restore: &RestoreWork,
    node: NodeId,
) -> Result<(), String> {
    let Some(service) = state.service(restore.service) else { return Ok(()) };
    let (records, present) = (state.data_records(service, restore.slot), state.volume_users(node));
    let mut volumes = state.volume_names(service, restore.slot).into_iter().zip(service.spec.local_volumes());
    let missing = volumes.find(|(volume, mount)| {
        // Project files that no container has written to are unpacked again.
        let has_data = mount.options.files.is_none() || records.iter().any(|one| one.source == *volume);
        has_data && !restore.volumes.contains(volume) && !present.contains_key(volume)
    });
    missing.map_or(Ok(()), |(volume, mount)| {
        Err(format!(
            "its latest backup lacks the volume {volume}: to start without that data, run skein volume restore {} \
             --to NODE, or list {} in x-skein.data.disposable",
            state.slot_name(service, restore.slot),
            mount.target
        ))
    })
}

/// Rejects a restore in place that the agent would reject only after the replica has stopped.
pub(super) fn check_replaceable(state: &ClusterState, restore: &RestoreWork) -> Result<(), String> {
    let has_volumes = restore.backup.as_ref().is_some_and(|backup| !backup.volumes.is_empty());
    // A restore on another node has created a plain volume.
    let is_original = state.former_copies(restore.service, restore.slot).is_empty();
    let Some(service) = state.service(restore.service).filter(|_| has_volumes && is_original) else {
        return Ok(());
    };
    let volumes = state.volume_names(service, restore.slot).into_iter().zip(service.spec.local_volumes());
    let bound = volumes
        .filter(|(volume, _)| restore.volumes.contains(volume))
        .find_map(|(volume, mount)| Some((volume, mount.options.driver_options.get("device")?)));
    bound.map_or(Ok(()), |(volume, device)| {
        Err(format!(
            "volume {volume} is a mount of {device}, so it cannot be replaced: restore it with --into VOLUME, then \
             copy the files there"
        ))
    })
}

/// What the replica will lack after a restore of its volumes on this node.
#[must_use]
pub fn omissions(state: &ClusterState, restore: &RestoreWork, node: NodeId) -> Vec<String> {
    let has_volumes = restore.backup.as_ref().is_some_and(|backup| !backup.volumes.is_empty());
    let service = state.service(restore.service).filter(|_| has_volumes && restore.path.is_empty());
    let Some(service) = service else { return Vec::new() };
    let (name, present) = (state.slot_name(service, restore.slot), state.volume_users(node));
    let mut missing = state.volume_names(service, restore.slot);
    missing.retain(|volume| !restore.volumes.contains(volume) && !present.contains_key(volume));
    let describe =
        |volume| format!("the backup lacks the volume {volume}, so {name} starts without that data");
    let excluded = service.spec.backup.as_ref().map(|policy| policy.exclude.join(", "));
    let excluded = excluded.filter(|list| !list.is_empty());
    let excluded =
        excluded.map(|list| format!("backups exclude {list}, so the restored volumes lack those files"));
    missing.into_iter().map(describe).chain(excluded).collect()
}

impl VolumePlanner {
    /// Rejects a repository that has none of a replica's backups, although a task has saved one. `sampled` is the result
    /// of the verification.
    ///
    /// # Errors
    /// Names the replica.
    pub fn check_sampled(&self, verification: &VolumeTask, sampled: &[Snapshot]) -> Result<(), String> {
        let state = &*self.state;
        let is_missing = |task: &VolumeTask| {
            let VolumeWork::Backup { service, slot, .. } = task.work else { return false };
            // A verification does not cover what an agent of version 0.2 has saved.
            task.step == TaskStep::Succeeded
                && task.deadline < verification.created_at
                && self.agents.get(&task.node) == Some(&true)
                && state.backups_of(service, slot).last.is_some()
                && !sampled.iter().any(|one| one.is_of_replica(state, (service, slot)))
        };
        self.tasks.all().find(|task| is_missing(task)).map_or(Ok(()), |task| {
            Err(format!(
                "the repository on {} has no backup of {name}, although one was saved at {}: check that \
                 volume_backups.location is mounted and shared by all nodes, or run skein volume backup {name}",
                state.node_name(verification.node),
                task.created_at,
                name = task.target
            ))
        })
    }
}
