//! Applies the transitions of volume tasks.
//!
//! Invariant: an update takes effect completely or not at all.

use std::sync::Arc;

use skein_common::{
    NodeId, ServiceId,
    event::{EventReason, EventSeverity},
    instance::Slot,
    node::{Liveness, Node},
};

use super::{copies, data_locations, image_updates, mirrors, volume_backups};
use crate::{
    apply::{ApplyCommandResult, ApplyContext, workloads::stops},
    command::{CommandOutcome, Precondition, Rejection},
    replay_rules::ReplayRule,
    state::{ClusterSettings, DataRecord, VolumeRecord},
    storage::{
        backup_holders::BackupHolders,
        data_locations::{DataCommand, DataKind, FoundData},
        volume_backups::ReplicaBackups,
        volume_tasks::{RestoreWork, TaskStep, VolumeEffect, VolumeTask, VolumeUpdate, VolumeWork},
    },
};

pub(in crate::apply) fn apply(step: &mut ApplyContext<'_>, update: &VolumeUpdate) -> ApplyCommandResult {
    if update.sequence != step.state.volume_tasks.sequence {
        return Precondition::Busy.reject("another volume task was updated in the meantime");
    }
    let before = step.state.clone();
    if let Err(rejection) = update.effects.iter().try_for_each(|effect| apply_effect(step, effect)) {
        *step.state = before;
        step.changes.clear();
        return Err(rejection);
    }
    step.state.volume_tasks.sequence += 1;
    if let Some(task) = &update.task {
        conclude(step, task);
        if let (VolumeWork::Restore(restore), TaskStep::Writing) = (&task.work, task.step)
            && !task.adopts_copy()
        {
            step.state.forget_left(task.node, &restore.volumes);
        }
        step.state.volume_tasks.put(task.clone());
    }
    Ok(CommandOutcome::Done)
}

fn apply_effect(step: &mut ApplyContext<'_>, effect: &VolumeEffect) -> Result<(), Rejection> {
    match effect {
        VolumeEffect::Replica(command) => _ = volume_backups::apply(step, command)?,
        VolumeEffect::RestoreAborted { service, slot, reason } => {
            let Some(service) = step.state.service(*service).cloned() else { return Ok(()) };
            let name = step.state.slot_name(&service, *slot);
            let message = format!("failed to restore {name}: {reason}; its data is unchanged");
            step.service_event(EventSeverity::Warning, EventReason::VolumeRestoreFailed, &service, message);
            let known = step.state.volumes().backups_of(service.id, *slot);
            let failed_restore = Some(volume_backups::failure(step, known.failed_restore.as_ref(), reason));
            volume_backups::put(step, service.id, *slot, ReplicaBackups { failed_restore, ..known });
        }
        VolumeEffect::RestoreDismissed { service, slot } => dismiss_restore(step, *service, *slot),
        VolumeEffect::Skipped { service, message } => {
            if let Some(service) = step.state.service(*service).cloned() {
                let reason = EventReason::VolumeFilesSkipped;
                step.service_event(EventSeverity::Warning, reason, &service, message.clone());
            }
        }
        VolumeEffect::Saved { service, slot, backup } => {
            let known = step.state.volumes().backups_of(*service, *slot);
            volume_backups::put(
                step,
                *service,
                *slot,
                ReplicaBackups { saved: Some(backup.clone()), ..known },
            );
        }
        VolumeEffect::Restored(data) => data.iter().for_each(|one| record_restored(step, one)),
        VolumeEffect::Continued { service, slot, copies, is_unsaved } => {
            if let Some(service) = step.state.service(*service).cloned() {
                step.state.set_left_copies(&service, *slot, copies, *is_unsaved);
            }
        }
        VolumeEffect::Seal(seal) => step.state.set_seal(seal)?,
        VolumeEffect::Unseal(stack) => step.state.end_seal(stack),
        VolumeEffect::Replicated(holders) => set_holders(step, holders.clone()),
        VolumeEffect::VolumeDeleted { node, volume } => step.state.forget_volume(*node, volume),
        VolumeEffect::Moved(moved) => {
            step.state.forget_origins(moved.to, &moved.volumes);
            data_locations::apply(step, &DataCommand::Move(moved.clone()))?;
        }
        VolumeEffect::MovedBack(moved) => data_locations::move_back(step, moved)?,
        VolumeEffect::Converted(moved, conversion) => data_locations::convert(step, moved, conversion)?,
        // Data may have arrived, or another copy may have been lost, since the leader's decision.
        VolumeEffect::NodeRetired(node) if !step.state.is_vacant(*node) => {
            let message = format!("node {} is still needed", step.state.node_name(*node));
            return Precondition::InUse.reject(message);
        }
        // See `node::follow_operation`.
        VolumeEffect::Availability { .. } | VolumeEffect::LeaveTraffic(_) | VolumeEffect::NodeRetired(_) => {}
        VolumeEffect::Switch { services, runs: true } => {
            services.iter().for_each(|id| _ = stops::resume(step, *id));
        }
        VolumeEffect::Switch { services, runs: false } => {
            services.iter().for_each(|id| _ = stops::stop(step, *id));
        }
        VolumeEffect::DeployCopy(deploy) => copies::deploy(step, deploy)?,
        VolumeEffect::RemoveCopy(stack) => copies::remove(step, stack),
        VolumeEffect::Drilled(stack, drills) => copies::record_drill(step.state, stack, drills),
        VolumeEffect::DeployUpdate(deploy) => image_updates::deploy(step, deploy)?,
        VolumeEffect::Followed(tag) => image_updates::record(step.state, tag),
        VolumeEffect::Operation(operation) => {
            step.state.volume_tasks.put_operation(operation.clone());
            // The node may have returned after the operation was planned.
            if let Some(node) = operation.lost_node().and_then(|id| step.state.node(id)).cloned() {
                on_node_changed(step, &node);
            }
        }
    }
    Ok(())
}

fn dismiss_restore(step: &mut ApplyContext<'_>, service: ServiceId, slot: Slot) {
    let mut known = step.state.volumes().backups_of(service, slot);
    if known.lacks_data() && step.state.follows(ReplayRule::BackupLineage) {
        known.diverge();
    }
    let last = known.last.filter(|_| !known.lacks_data());
    volume_backups::put(step, service, slot, ReplicaBackups { last, failed_restore: None, ..known });
}

/// The record supersedes those of every earlier instance.
fn record_restored(step: &mut ApplyContext<'_>, restored: &FoundData) {
    let (FoundData { service, slot, node, kind, source, target }, state) =
        (restored.clone(), &mut *step.state);
    let Some(known) = state.service_by_name(&service).filter(|_| state.node(node).is_some()).cloned() else {
        return;
    };
    let owner = (service, slot);
    state.change_data(|own, old| *own == owner && old.node == node && old.source == source, |_| None);
    let record = DataRecord {
        node,
        kind,
        source,
        target,
        generation: known.spec.container.volume_generation(known.generation),
        instance: state.revision,
        used_at: state.time,
        origin: None,
        recreated_at: None,
        stack: (kind == DataKind::BindMount).then(|| known.spec.stack().to_owned()),
        released: None,
        lasting: kind == DataKind::AnonymousVolume && !known.spec.is_in_project(),
    };
    state.volumes.add_record(owner, record);
}

/// A node that returns has newer data than its backups. The state records this, because the node may be down again
/// before a leader looks.
pub(in crate::apply) fn on_node_changed(step: &mut ApplyContext<'_>, node: &Node) {
    if node.liveness == Liveness::Ready {
        step.state.volume_tasks.cancel_operations(|operation| {
            (operation.lost_node() == Some(node.id)).then(|| format!("{} is back online", operation.target))
        });
    }
}

fn set_holders(step: &mut ApplyContext<'_>, backup_holders: BackupHolders) {
    let before = ClusterSettings::clone(&step.state.settings);
    if before.backup_holders.nodes != backup_holders.nodes && !backup_holders.nodes.is_empty() {
        let names: Vec<_> = backup_holders.nodes.iter().map(|node| step.state.node_name(*node)).collect();
        let message = format!("volume backups are stored on {}", names.join(" and "));
        step.inform(EventReason::BackupHoldersChanged, message);
    }
    if before.backup_holders != backup_holders {
        step.put_settings(ClusterSettings { backup_holders, ..before });
    }
}

/// Records the effects of a task that do not belong to a replica.
fn conclude(step: &mut ApplyContext<'_>, task: &VolumeTask) {
    // Each attempt may stop the services, so only a user repeats it.
    if let (VolumeWork::Move(work), TaskStep::Failed | TaskStep::Canceled) = (&task.work, task.step)
        && let Some(conversion) = &work.conversion
    {
        let _is_withdrawn = mirrors::end_conversion(step, conversion, &work.volumes, None);
    }
    match (&task.work, task.step) {
        // After a failed or partial restore, a recreated volume still lacks its data. The container that loads a dump
        // has already reported the origins.
        (
            VolumeWork::Restore(RestoreWork { backup: Some(backup), volumes, path, .. }),
            TaskStep::Succeeded,
        ) if step.state.follows(ReplayRule::BackupLineage)
            && path.is_empty()
            && !backup.volumes.is_empty() =>
        {
            step.state.forget_origins(task.node, volumes);
        }
        (VolumeWork::Restore(RestoreWork { volumes, .. }), TaskStep::Writing)
            if !step.state.follows(ReplayRule::BackupLineage) =>
        {
            step.state.forget_origins(task.node, volumes);
        }
        (VolumeWork::Extract { volumes, .. }, TaskStep::Writing) => {
            step.state.forget_origins(task.node, volumes);
        }
        (VolumeWork::Backup { service, slot, fresh_start: true, .. }, TaskStep::Saving) => {
            accept_volumes(step, task.node, *service, *slot);
        }
        (VolumeWork::Copy(copy), TaskStep::Writing) => {
            step.state.forget_origins(copy.to, std::slice::from_ref(&copy.new_volume));
        }
        (VolumeWork::Extract { backup, volumes, service, slot, path }, TaskStep::Succeeded) => {
            let (home, last) = (Some(task.node), backup.created_at.filter(|_| path.is_empty()));
            for volume in volumes {
                let (volume, service) = (volume.clone(), service.clone());
                step.state.retain_restored(VolumeRecord {
                    volume,
                    slot: *slot,
                    service,
                    home,
                    last,
                    ..Default::default()
                });
            }
        }
        (VolumeWork::Forget { service }, TaskStep::Deleting) => {
            let id = step.state.service_by_name(service).map(|service| service.id);
            step.state.volumes.forget_last_backups(service, id);
        }
        (VolumeWork::Prune { .. }, TaskStep::Succeeded) if !task.problem.is_empty() => {
            step.warn(EventReason::BackupsDeletedEarly, task.problem.clone());
        }
        (work, TaskStep::Failed) if work.replica().is_none() => {
            let message = format!("failed to {} {}: {}", work.name(), task.target, task.problem);
            step.warn(EventReason::VolumeTaskFailed, message);
        }
        _ => {}
    }
}

/// The user has confirmed that the replica's current volumes supersede its backups, but not those of other replicas
/// that mount them.
fn accept_volumes(step: &mut ApplyContext<'_>, node: NodeId, service: ServiceId, slot: Slot) {
    if step.state.settings.may_share_backups {
        let settings = ClusterSettings::clone(&step.state.settings);
        step.put_settings(ClusterSettings { may_share_backups: false, ..settings });
    }
    let state = &*step.state;
    let Some(service) = state.service(service).filter(|_| state.follows(ReplayRule::BackupLineage)) else {
        return;
    };
    let (replica, volumes) =
        (state.volumes().data_owner(service, slot), state.volumes().saved_volumes(service, slot, node));
    // The origin that a running container reports is current.
    let running = state.instances_on(node).filter(|one| one.observed.progress.phase.is_running());
    let reported = running.flat_map(|one| &one.observed.volumes);
    let current: Vec<_> = reported.map(|one| (one.name.clone(), Some(one.origin.clone()))).collect();
    step.state.change_data(
        |owner, record| {
            (owner, record.node) == (&replica, node)
                && volumes.contains(&record.source)
                && !current.iter().any(|(name, origin)| (name, origin) == (&record.source, &record.origin))
        },
        |record| Some(DataRecord { origin: None, ..record }),
    );
}

/// The tasks in a restored state may have finished long ago, so they must not run again.
pub(in crate::apply) fn cancel_all(step: &mut ApplyContext<'_>) {
    let reason = "the cluster state was restored from a backup";
    step.state.volume_tasks.cancel_operations(|_| Some(reason.to_owned()));
    for task in step.state.volume_tasks.clone().active() {
        let (problem, deadline) = (reason.to_owned(), step.state.time);
        let task = VolumeTask { step: TaskStep::Canceled, problem, deadline, ..VolumeTask::clone(task) };
        step.state.volume_tasks.put(Arc::new(task));
        step.state.volume_tasks.sequence += 1;
    }
}
