//! What a backup does not cover: the volumes that a restore leaves to other backups, or to none.
//!
//! Invariant: a dump writes no volume, so it never moves a volume that has backups of its own.

use skein_common::{NodeId, service::KeepsNode};
use skein_master_state::{
    ClusterState,
    state::{DataKind, DataRecord},
    storage::volume_tasks::{RestoreWork, TaskStep, VolumeTask, VolumeWork},
};

use super::{ReplicaKey, VolumePlanner, catalog::Snapshot, sharers};
use crate::node_loss::{awaiting_node, previous_nodes};

fn current_data(state: &ClusterState, (id, slot): ReplicaKey) -> Vec<&DataRecord> {
    state.service(id).map(|service| state.volumes().data_in_use(service, slot)).unwrap_or_default()
}

/// Describes the replica's anonymous volumes and host paths that a backup of its files does not contain.
#[must_use]
pub fn unsaved_data(state: &ClusterState, replica: ReplicaKey) -> Vec<String> {
    let Some(service) = state.service(replica.0).filter(|one| !one.spec.is_dumped()) else {
        return Vec::new();
    };
    let describe = |DataRecord { kind, source, target, .. }: &DataRecord| {
        format!(
            "the backup does not contain {target} ({kind} {source}): keep that data in a named volume, or list \
             the path in x-skein.data.disposable"
        )
    };
    let is_saved = |one: &DataRecord| {
        state.volumes().name_in_backup(service, replica.1, one.node, &one.source).is_some()
    };
    current_data(state, replica)
        .into_iter()
        .filter(|one| one.kind != DataKind::Volume && !is_saved(one))
        .map(describe)
        .collect()
}

/// Rejects an automatic failover whose backup cannot be assumed to contain the data outside the restored volumes.
fn check_other_data(state: &ClusterState, restore: &RestoreWork) -> Result<(), String> {
    let (replica, slot) = ((restore.service, restore.slot), restore.slot);
    let Some(service) = state.service(restore.service) else { return Ok(()) };
    let data = current_data(state, replica);
    let reason = if restore.backup.as_ref().is_some_and(|backup| backup.volumes.is_empty()) {
        let is_written = |one: &&&DataRecord| {
            service.spec.local_volumes().any(|mount| mount.target == one.target && !mount.read_only)
        };
        let paths: Vec<_> = data.iter().filter(is_written).map(|one| one.target.as_str()).collect();
        (paths.len() > 1).then(|| {
            format!(
                "its dump may not contain all of {}: list the others in x-skein.data.disposable",
                paths.join(", ")
            )
        })
    } else {
        let waits = data.first().is_some_and(|latest| state.volumes().ties(latest, &service.spec));
        unsaved_data(state, replica).into_iter().next().filter(|_| waits)
    };
    reason.map_or(Ok(()), |reason| {
        let name = state.slot_name(service, slot);
        Err(format!("{reason}; to start without that data, run skein volume restore {name} --to NODE"))
    })
}

/// Whether only the replica's own backups can bring its data to the node.
pub(super) fn needs_own_restore(state: &ClusterState, (id, slot): ReplicaKey, node: NodeId) -> bool {
    let known = state.volumes().backups_of(id, slot);
    let is_elsewhere = state.volumes().content_node(id, slot).is_some_and(|own| own != node);
    (known.last.is_some() && is_elsewhere)
        || (known.lacks_data() && state.service(id).is_some_and(|service| service.spec.backup.is_some()))
}

/// Whether another service has already brought this volume or host path to the node, for a replica without a policy. One
/// that reads the data of several writers has no backup that would bring all of it.
pub(super) fn has_arrived(state: &ClusterState, (id, slot): ReplicaKey, name: &String, node: NodeId) -> bool {
    let volumes = state.volumes();
    let Some(service) = state.service(id).filter(|one| one.spec.backup.is_none()) else { return false };
    let origins = previous_nodes(state, id, slot);
    state.services_of_stack(service.spec.stack()).any(|other| {
        volumes.known_slots(other.id).into_iter().any(|slot| {
            volumes.content_node(other.id, slot) == Some(node)
                && !volumes.lacks_data(other.id, slot)
                && !volumes.former_copies(other.id, slot).is_disjoint(&origins)
                && volumes.backup_contents(other, slot, node).contains(name)
        })
    })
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
    let (known, created_at) = (
        state.volumes().backups_of(restore.service, restore.slot),
        restore.backup.as_ref().and_then(|backup| backup.created_at),
    );
    let paths = service.map(|one| state.volumes().saved_host_paths(one)).unwrap_or_default();
    let complete = known.latest().and_then(|last| last.complete_at.filter(|_| last.omits_host_paths));
    if let Some(at) = complete.filter(|at| Some(*at) < created_at)
        && let Some(missing) = paths.iter().find(|path| !restore.volumes.contains(&path.name))
    {
        return Err(format!(
            "this backup lacks {}, which an earlier one has: first run skein volume restore {name} --at {at} --to {}, \
             and then restore again for the newer volumes",
            missing.path.display(),
            state.node_name(task.node)
        ));
    }
    if restore.backup.as_ref().is_none_or(|backup| !backup.volumes.is_empty()) {
        return Ok(());
    }
    let others = sharers(state, restore, task.node).into_iter();
    let first = others.filter(|other| needs_own_restore(state, *other, task.node)).find_map(|(id, slot)| {
        let other = state.service(id)?;
        let mut saved = state.volumes().saved_volumes(other, slot, task.node).into_iter();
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
    check_other_data(state, restore)?;
    let (records, present) =
        (state.volumes().data_records(service, restore.slot), state.volumes().on_node(node));
    let mut volumes =
        state.volumes().volume_names(service, restore.slot).into_iter().zip(service.spec.local_volumes());
    let missing = volumes.find(|(volume, mount)| {
        let has_data = match mount.storage().keeps_node() {
            KeepsNode::OnceMounted => true,
            // Project files that no container has written to are unpacked again.
            KeepsNode::OnceWritten | KeepsNode::OnceReported => {
                records.iter().any(|one| one.source == *volume)
            }
            KeepsNode::Never => false,
        };
        has_data && !restore.volumes.contains(volume) && !present.is_used(volume)
    });
    let unnamed = state.volumes().data_in_use(service, restore.slot).into_iter().find(|one| {
        let name = state.volumes().name_in_backup(service, restore.slot, one.node, &one.source);
        let saved = restore.backup.iter().flat_map(|backup| &backup.volumes);
        one.kind != DataKind::Volume && name.is_some_and(|name| saved.into_iter().all(|other| *other != name))
    });
    let missing = missing.map(|(volume, mount)| (format!("volume {volume}"), &mount.target));
    let missing = missing.or(unnamed.map(|one| (format!("{} {}", one.kind, one.source), &one.target)));
    missing.map_or(Ok(()), |(data, target)| {
        Err(format!(
            "its latest backup lacks the {data}: to start without that data, run skein volume restore {} --to NODE, or \
             list {target} in x-skein.data.disposable",
            state.slot_name(service, restore.slot),
        ))
    })
}

/// Rejects a restore in place that the agent would reject only after the replica has stopped.
pub(super) fn check_replaceable(state: &ClusterState, restore: &RestoreWork) -> Result<(), String> {
    let has_volumes = restore.backup.as_ref().is_some_and(|backup| !backup.volumes.is_empty());
    // A restore on another node has created a plain volume.
    let is_original = state.volumes().former_copies(restore.service, restore.slot).is_empty();
    let Some(service) = state.service(restore.service).filter(|_| has_volumes && is_original) else {
        return Ok(());
    };
    let volumes =
        state.volumes().volume_names(service, restore.slot).into_iter().zip(service.spec.local_volumes());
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

/// Rejects a restore in place that would also rewind a volume which the replica only reads. A backup service, which
/// writes to none of the volumes, exists to restore them.
pub(super) fn check_read_only(
    state: &ClusterState,
    restore: &RestoreWork,
    node: NodeId,
) -> Result<(), String> {
    let has_volumes = restore.backup.as_ref().is_some_and(|backup| !backup.volumes.is_empty());
    let applies = has_volumes && !state.volumes().lacks_data(restore.service, restore.slot);
    let Some(service) = state.service(restore.service).filter(|_| applies) else { return Ok(()) };
    let writes = |(id, slot): ReplicaKey, volume: &String| {
        state.service(id).is_some_and(|one| {
            let mut mounts =
                state.volumes().volume_names(one, slot).into_iter().zip(one.spec.local_volumes());
            mounts.any(|(name, mount)| name == *volume && !mount.read_only)
        })
    };
    let (own, read): (Vec<_>, Vec<_>) =
        restore.volumes.iter().partition(|volume| writes((service.id, restore.slot), volume));
    let others = sharers(state, restore, node);
    let foreign = read.into_iter().find_map(|volume| {
        let (id, slot) = *others.iter().find(|other| writes(**other, volume))?;
        Some((volume, state.slot_name(state.service(id)?, slot)))
    });
    own.first().zip(foreign).map_or(Ok(()), |(own, (volume, writer))| {
        Err(format!(
            "{} only reads {volume}, and restoring it would replace the data of {writer}: restore each volume \
             that you need separately, as with --volume {own}",
            state.slot_name(service, restore.slot)
        ))
    })
}

/// The host paths that a restore would write on a node where the stack has never used them. Any files there belong to
/// something else, or are on a shared file system.
#[must_use]
pub fn unclaimed_host_paths(state: &ClusterState, restore: &RestoreWork, node: NodeId) -> Vec<String> {
    let Some(service) = state.service(restore.service) else { return Vec::new() };
    let (mut paths, origins) =
        (state.volumes().host_paths(service), previous_nodes(state, service.id, restore.slot));
    // Another project has shared the path on the previous node, and was restored first.
    let has_same_origin = |name: &str| {
        let other = state.service_by_name(name);
        other.is_some_and(|one| !state.volumes().former_copies(one.id, restore.slot).is_disjoint(&origins))
    };
    paths.retain(|path| {
        let mut there = state
            .volumes()
            .all_data()
            .filter(|(_, one)| one.node == node && path.path.starts_with(&one.source));
        restore.volumes.contains(&path.name)
            && !there.any(|(name, one)| {
                name == service.spec.name
                    || has_same_origin(name)
                    || one.stack.as_deref() == Some(service.spec.stack())
            })
    });
    paths.iter().map(|one| one.path.display().to_string()).collect()
}

/// What the replica will lack after a restore of its volumes on this node.
#[must_use]
pub fn omissions(state: &ClusterState, restore: &RestoreWork, node: NodeId) -> Vec<String> {
    let has_volumes = restore.backup.as_ref().is_some_and(|backup| !backup.volumes.is_empty());
    let service = state.service(restore.service).filter(|_| has_volumes && restore.path.is_empty());
    let Some(service) = service else { return Vec::new() };
    let (name, present) = (state.slot_name(service, restore.slot), state.volumes().on_node(node));
    let moves = state.volumes().content_node(service.id, restore.slot) != Some(node);
    let mut missing = match moves {
        true => state.volumes().restore_contents(service, restore.slot),
        false => state.volumes().volume_names(service, restore.slot),
    };
    missing.retain(|volume| !restore.volumes.contains(volume) && !present.is_used(volume));
    let describe =
        |volume| format!("the backup lacks the volume {volume}, so {name} starts without that data");
    let excluded = service.spec.backup.as_ref().map(|policy| policy.exclude.join(", "));
    let excluded =
        excluded.filter(|list| !list.is_empty() && restore.backup.iter().all(|one| one.copy.is_none()));
    let excluded =
        excluded.map(|list| format!("backups exclude {list}, so the restored volumes lack those files"));
    let unsaved = unsaved_data(state, (restore.service, restore.slot));
    let known = state.volumes().backups_of(service.id, restore.slot);
    let is_saved_earlier =
        known.latest().is_some_and(|last| last.omits_host_paths && last.complete_at.is_some());
    let paths = state.volumes().saved_host_paths(service).into_iter();
    let older = paths.filter(|path| is_saved_earlier && !restore.volumes.contains(&path.name)).map(|path| {
        let (shown, volume) = (path.path.display(), &path.name);
        format!("{shown} was not restored: only earlier backups have it; run skein volume restore {name} --volume {volume}")
    });
    missing.into_iter().map(describe).chain(older).chain(unsaved).chain(excluded).collect()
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
            task.step == TaskStep::Succeeded
                && task.deadline < verification.created_at
                && self.agents.contains(&task.node)
                && state.volumes().backups_of(service, slot).last.is_some()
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
