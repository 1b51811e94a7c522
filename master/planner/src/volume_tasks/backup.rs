//! The steps of a backup: open the repository, stop all writers if the policy requires it, and save.
//!
//! Invariant: nothing is stopped before the repository has been opened. Data that is incomplete, or that does not
//! descend from the existing backups, is not saved without a user's confirmation.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    NodeId, Timestamp,
    instance::{Instance, InstanceCause},
    service::{BackupMethod, ServiceSpec},
};
use skein_master_state::{
    FeatureLevel,
    state::DataKind,
    storage::{
        volume_backups::{SavedBackup, StopCause, VolumeChange},
        volume_tasks::{TaskStep, VolumeEffect, VolumeTask, VolumeWork},
    },
};

use super::{
    ReplicaKey, Transition, VolumePlanner,
    catalog::{Snapshot, unrestored},
    change, shortened,
};

/// Each attempt to save a host path may fill the repository. If that has never succeeded, or not for long, it is
/// therefore tried only this often.
const COMPLETE_ATTEMPT_EVERY: Duration = Duration::from_hours(6);
const LASTING_OMISSION: Duration = Duration::from_hours(24);
const HOST_PATHS_OMITTED: &str = "the volumes were saved, but not the host paths (to exclude one, add \
    io.skein.backup-omit=TARGET to deploy.labels): ";

impl VolumePlanner {
    pub(super) fn start_backup(&self, task: &VolumeTask, (service, slot): ReplicaKey) -> Transition {
        let (known, name) = (self.state.volumes().backups_of(service, slot), &task.target);
        if known.hold().is_some() || known.lacks_data() {
            let reason = format!(
                "the last restore of {name} has not succeeded, so its volumes may be incomplete: retry skein volume \
                 restore {name}, or add --cancel"
            );
            return self.fail(task, &reason);
        }
        // A restore may have moved the replica while the task was queued.
        match self.state.volumes().content_node(service, slot) {
            Some(node) => self.enter(&VolumeTask { node, ..task.clone() }, TaskStep::Opening),
            None => self.fail(task, &format!("{name} has no volumes on any node")),
        }
    }

    pub(super) fn continue_backup(
        &self,
        task: &VolumeTask,
        replica: ReplicaKey,
        fresh_start: bool,
        snapshots: &[Snapshot],
    ) -> Result<Transition, String> {
        if task.step == TaskStep::Saving {
            return Ok(self.finish_backup(task, replica, snapshots.first()));
        }
        if let Some(reason) = unrestored(&self.state, replica, snapshots).filter(|_| !fresh_start) {
            return Err(reason);
        }
        if self.state.may_share_backups() && !fresh_start {
            return Err(format!(
                "this cluster was rebuilt, and the original may still use these backups. If it is gone, run skein volume \
                 backup {} --fresh-start; in a rehearsal, set another volume_backups.location",
                task.target
            ));
        }
        if self.policy(replica.0).is_none_or(|policy| policy.method != BackupMethod::Stop) {
            return Ok(self.enter(task, TaskStep::Saving));
        }
        if self.state.recovery().is_some() {
            return Err("no replica is stopped during a recovery: run skein recovery finish first".to_owned());
        }
        let replicas = self.replicas_of(task);
        let mut instances = replicas.iter().flat_map(|(id, slot)| self.state.instances_in(*id, *slot));
        if let Some(one) =
            instances.find(|one| one.is_live() && one.observed.reported_cause == Some(InstanceCause::Paused))
        {
            let name = self.state.instance_name(one);
            return Err(format!("{name} is paused, and a stop would resume it: unpause it first"));
        }
        let unstoppable = replicas.iter().find_map(|(id, slot)| {
            let (service, known) = (self.state.service(*id)?, self.state.volumes().backups_of(*id, *slot));
            (service.spec.mode.is_job() || known.lacks_data() || known.hold().is_some())
                .then_some(&service.spec.name)
        });
        if let Some(name) = unstoppable {
            return Err(format!(
                "{name} also uses its volumes, and cannot be stopped now: retry when it has finished"
            ));
        }
        let stranded = replicas.iter().find_map(|(id, slot)| {
            let (service, node) = (self.state.service(*id)?, self.state.node(task.node)?);
            let runs = self.state.instances_in(*id, *slot).any(|one| one.is_live() && one.node.is_some());
            (runs && !(node.takes_instances() && node.suits(&service.spec))).then_some(&service.spec.name)
        });
        if let Some(name) = stranded {
            let node = self.state.node_name(task.node);
            return Err(format!(
                "{name} is not stopped, because it could not start again on {node}, which is paused, drained, \
                 degraded or excluded by its constraints: see skein node ls, or stop the service before the backup"
            ));
        }
        let stop = |replica| change(replica, VolumeChange::Stop { cause: StopCause::Backup });
        Ok(self.enter_with(task, TaskStep::Stopping, replicas.into_iter().map(stop).collect()))
    }

    /// The origins that the volumes of an opened backup must have on its node, by name.
    ///
    /// # Errors
    /// A volume has turned out to be new since the backup was requested, so the opening may have missed that.
    pub fn expected_origins(&self, task: &VolumeTask) -> Result<BTreeMap<&str, &str>, String> {
        let (state, name) = (&*self.state, &task.target);
        let records = match task.work {
            VolumeWork::Backup { service, slot, fresh_start: false, .. } if task.step > TaskStep::Opening => {
                state
                    .service(service)
                    .map(|service| state.volumes().data_records(service, slot))
                    .unwrap_or_default()
            }
            _ => &[],
        };
        let records = records.iter().filter(|one| one.node == task.node && one.kind == DataKind::Volume);
        let mut recreations = records.clone().filter_map(|one| one.recreated_at);
        if recreations.any(|at| at > task.created_at && !state.is_in_future(at)) {
            return Err(format!(
                "{name} has a new volume since this backup was requested: run skein volume restore {name}, or keep \
                 the new data with skein volume backup {name} --fresh-start"
            ));
        }
        Ok(records.filter_map(|one| Some((one.source.as_str(), one.origin.as_deref()?))).collect())
    }

    /// Whether a scheduled backup saves only the volumes, so that a host path that is too large, too busy or missing does
    /// not leave them unprotected. One failure may have any other cause.
    pub(super) fn should_omit_host_paths(&self, (id, slot): ReplicaKey, node: NodeId) -> bool {
        let (volumes, known) = (self.state.volumes(), self.state.volumes().backups_of(id, slot));
        let has_both = self.state.service(id).is_some_and(|one| {
            let paths = volumes.saved_host_paths(one).len();
            (1..volumes.backup_contents(one, slot, node).len()).contains(&paths)
                && !volumes.has_outgrown_pause(one, slot)
        });
        let period = |at: Timestamp| u128::from(at.unix_ms()) / COMPLETE_ATTEMPT_EVERY.as_millis();
        let is_recent = known.latest().is_some_and(|last| {
            last.omits_host_paths
                && period(last.at) == period(self.now)
                && last.complete_at.is_none_or(|at| self.now.since(at) > LASTING_OMISSION)
        });
        has_both && known.failure.is_some_and(|failure| is_recent || failure.count > 1)
    }

    /// An incomplete backup is still the latest one, so it is not retried before the next scheduled time.
    fn finish_backup(&self, task: &VolumeTask, replica: ReplicaKey, saved: Option<&Snapshot>) -> Transition {
        let (at, (service, slot)) = (task.created_at, replica);
        let mut effects = self.end_backup(task, replica, VolumeChange::BackedUp { at });
        let known = self.state.volumes().backups_of(service, slot);
        let omits_host_paths = matches!(task.work, VolumeWork::Backup { omits_host_paths: true, .. });
        if let Some(saved) = saved {
            let earlier = known.latest().map_or(known.last, |last| last.complete_at);
            // A directory that has had data before, such as a spool, would otherwise be saved each time that it fills.
            let before = known.latest().filter(|last| last.volumes == saved.volumes);
            let unwritten = saved.unwritten.iter().filter(|directory| {
                self.state.level() >= FeatureLevel::EIGHTH
                    && before.is_none_or(|last| last.unwritten.contains(directory))
            });
            let backup = SavedBackup {
                at,
                unwritten: unwritten.cloned().collect(),
                location: self.state.settings().config.volume_backups.location.clone(),
                volumes: saved.volumes.clone(),
                pause: saved.pause,
                omits_host_paths,
                complete_at: if omits_host_paths { earlier } else { Some(saved.created_at) },
            };
            effects.push(VolumeEffect::Saved { service, slot, backup });
        }
        let omission = known.failure.filter(|_| omits_host_paths).map(|failure| {
            format!("{HOST_PATHS_OMITTED}{}", failure.reason.trim_start_matches(HOST_PATHS_OMITTED))
        });
        let omission = omission.or_else(|| self.ignored_volume(task, replica, saved?));
        let Some(problem) = omission.as_deref().map(shortened) else {
            return self.enter_with(task, TaskStep::Succeeded, effects);
        };
        effects.push(change(replica, VolumeChange::BackupFailed { reason: problem.clone() }));
        self.enter_with(&VolumeTask { problem, ..task.clone() }, TaskStep::Failed, effects)
    }

    /// An agent before version 0.8 ignores the anonymous volumes of a request.
    fn ignored_volume(&self, task: &VolumeTask, (id, slot): ReplicaKey, saved: &Snapshot) -> Option<String> {
        let wanted = self.state.volumes().saved_anonymous_volumes(self.state.service(id)?, slot);
        let (_, data) = wanted
            .iter()
            .find(|(name, one)| one.used_at < task.created_at && !saved.volumes.contains(name))?;
        let node = self.state.node_name(task.node);
        Some(format!("the backup lacks the anonymous volume at {}: upgrade the agent on {node}", data.target))
    }

    /// The other replicas that a backup with `stop` must stop, because they can write to the volumes that it saves.
    pub(super) fn other_writers(&self, replica: ReplicaKey, node: NodeId) -> Vec<ReplicaKey> {
        let state = &*self.state;
        let stops = self.policy(replica.0).is_some_and(|policy| policy.method == BackupMethod::Stop);
        let Some(service) = state.service(replica.0).filter(|_| stops) else { return Vec::new() };
        let saved = state.volumes().saved_volumes(service, replica.1, node);
        let paths = state.volumes().saved_host_paths(service);
        let writes_path = |spec: &ServiceSpec| {
            spec.data_mounts().any(|mount| paths.iter().any(|path| path.overlaps(&mount.source)))
        };
        let writes = |instance: &Instance| {
            state.names_of(instance).is_some_and(|names| {
                let mut mounts = names.spec.container.mounts.iter().filter(|mount| !mount.read_only);
                mounts.any(|mount| saved.contains(&names.fill(&mount.source))) || writes_path(names.spec)
            })
        };
        let running = state.instances_on(node).filter(|one| one.occupies().is_some() && writes(one));
        let mut writers: BTreeSet<_> = running.map(|one| (one.service, one.slot)).collect();
        let is_held = |(id, slot, cause): &(_, _, &StopCause)| {
            let volumes = state
                .service(*id)
                .map(|other| state.volumes().volume_names(other, *slot))
                .unwrap_or_default();
            **cause == StopCause::Backup
                && state.volumes().content_node(*id, *slot).is_none_or(|origin| origin == node)
                && (volumes.iter().any(|name| saved.contains(name))
                    || state.service(*id).is_some_and(|other| writes_path(&other.spec)))
        };
        writers.extend(state.volumes().stopped_slots().filter(is_held).map(|(id, slot, _)| (id, slot)));
        writers.into_iter().filter(|writer| *writer != replica && state.service(writer.0).is_some()).collect()
    }

    pub(super) fn end_backup(
        &self,
        task: &VolumeTask,
        replica: ReplicaKey,
        end: VolumeChange,
    ) -> Vec<VolumeEffect> {
        self.release_held(task).into_iter().chain([change(replica, end)]).collect()
    }

    pub(super) fn release_held(&self, task: &VolumeTask) -> Vec<VolumeEffect> {
        let release = |held| change(held, VolumeChange::Release { home: None });
        self.held_by(task).into_iter().map(release).collect()
    }
}
