//! The steps of a restore: stop every replica that uses the volumes, write them, and release the replicas on the node
//! that has the new data. A dump is instead loaded by the running replica, which first moves, or saves its current data.
//!
//! Invariant: after a failure, a replica resumes only if its data is known to be unchanged.

use std::collections::BTreeSet;

use skein_common::{NodeId, ServiceId, VolumeTaskId, instance::Slot, service::BackupMethod};
use skein_master_state::{
    ClusterState,
    state::{
        Service,
        volumes::{HostPath, anonymous_name, anonymous_target},
    },
    storage::{
        volume_backups::{StopCause, VolumeChange},
        volume_tasks::{BackupSource, RestoreWork, TaskStep, VolumeEffect, VolumeTask, VolumeWork},
    },
};

use super::{
    ReplicaKey, Transition, VolumePlanner,
    catalog::{Snapshot, choose},
    change,
    coverage::{
        check_failover, check_move, check_read_only, check_replaceable, has_arrived, needs_own_restore,
        unclaimed_host_paths,
    },
    operations::StepStart,
    restore_points::{self, Succession},
};
use crate::data_placement::keeps_replicas_together;

/// The replica's volumes that receive the volumes of a backup: by name, else by name without the stack's prefix, else
/// the one at the same path in the container. If that path is unknown, the only volume receives the only one.
///
/// # Errors
/// Names a volume that has no counterpart.
pub fn target_volumes(
    state: &ClusterState,
    service: &Service,
    slot: Slot,
    backup: &Snapshot,
) -> Result<Vec<String>, String> {
    let own = state.volumes().volume_names(service, slot);
    if backup.volumes.is_empty() {
        return Ok(own);
    }
    let paths = state.volumes().host_paths(service);
    let target = |name: &String| {
        if paths.iter().any(|path| path.name == *name) {
            return Ok(name.clone());
        }
        if let Some(path) = corresponding_path(state, service, backup, name) {
            return Ok(path);
        }
        if let Some(path) = anonymous_target(name).filter(|_| !own.contains(name)) {
            let mut mounts = own.iter().zip(service.spec.local_volumes());
            let named = mounts.find(|(_, mount)| mount.target == path).map(|(name, _)| name);
            let new = anonymous_name(service, slot, &path);
            let current = state.volumes().anonymous_volumes(service, slot).remove(&new);
            return Ok(named.or(current.map(|one| &one.source)).cloned().unwrap_or(new));
        }
        let renamed = name.strip_prefix(&backup.stack).map(|rest| format!("{}{rest}", service.spec.stack()));
        let named = own
            .iter()
            .find(|one| *one == name)
            .or_else(|| own.iter().find(|one| Some(*one) == renamed.as_ref()));
        let count = backup.volumes.iter().filter(|one| anonymous_target(one).is_none()).count();
        let only = own.first().filter(|_| own.len() == 1 && count == 1);
        let earlier = service.kept.iter().rev().filter_map(|generation| state.spec(service.id, *generation));
        let earlier = earlier.filter(|_| backup.service == service.spec.name);
        let source =
            state.service_by_name(&backup.service).filter(|one| one.spec.stack() != service.spec.stack());
        let mut mounts = earlier.chain(source.map(|one| &one.spec)).flat_map(|spec| spec.data_mounts());
        let origin = mounts.find(|one| {
            one.source == *name || HostPath::new(&backup.stack, one.source.as_ref()).name == *name
        });
        let successor = origin.map_or(only, |origin| {
            let mut pairs = own.iter().zip(service.spec.local_volumes());
            pairs
                .find(|(_, mount)| mount.target == origin.target)
                .map(|(name, _)| name)
                .filter(|name| !backup.volumes.contains(name))
        });
        named.or(successor).cloned().ok_or_else(|| {
            format!(
                "{} does not mount the backup's volume {name}: select another with --volume, or restore this one with \
                 --volume {name} --into VOLUME",
                service.spec.name
            )
        })
    };
    backup.volumes.iter().map(target).collect()
}

/// The service's host path at the place in the container where another stack has the saved one. Never a path of that stack.
pub(super) fn corresponding_path(
    state: &ClusterState,
    service: &Service,
    backup: &Snapshot,
    name: &str,
) -> Option<String> {
    let source =
        state.service_by_name(&backup.service).filter(|one| one.spec.stack() != service.spec.stack())?;
    let mut mounts = source.spec.data_mounts();
    let origin = mounts.find(|one| HostPath::new(&backup.stack, one.source.as_ref()).name == name)?;
    let own = service.spec.data_mounts().find(|one| one.target == origin.target)?;
    let mut paths = state.volumes().host_paths(service).into_iter();
    let path = paths.find(|one| one.path.as_os_str() == own.source.as_str())?;
    let mut theirs =
        state.services_of_stack(&backup.stack).flat_map(|one| one.spec.data_mounts()).chain([origin]);
    (!theirs.any(|mount| path.overlaps(&mount.source))).then_some(path.name)
}

/// The other replicas that mount a volume which the restore replaces, or leaves behind as a stale copy.
#[must_use]
pub fn sharers(state: &ClusterState, restore: &RestoreWork, target: NodeId) -> Vec<ReplicaKey> {
    let (origin, stale) = (
        state.volumes().content_node(restore.service, restore.slot),
        state.volumes().former_copies(restore.service, restore.slot),
    );
    let is_together =
        |id| id == restore.service && state.service(id).is_some_and(|one| keeps_replicas_together(&one.spec));
    let is_affected = |service, slot| match (state.volumes().content_node(service, slot), slot) {
        (Some(node), _) if node == target => true,
        (_, Slot::Node(_)) => false,
        (Some(node), _) if Some(node) == origin => true,
        (None, _) if origin.is_none() && is_together(service) => true,
        _ if slot != restore.slot || !restore.path.is_empty() => false,
        // It had the same data before a node was lost, or has none yet.
        (Some(node), _) => {
            stale.contains(&node) || !stale.is_disjoint(&state.volumes().former_copies(service, slot))
        }
        (None, _) => true,
    };
    // At a home, a mount inside or around a restored path has another name, but the same files.
    let paths = state.volumes().home_mounts().filter(|(_, mount, home)| {
        restore.volumes.contains(&mount.source) && state.volumes().node_of(&home.project) == Some(target)
    });
    let paths: Vec<_> = paths.map(|(.., home)| home).collect();
    let owner = state.service(restore.service);
    let mut host_paths = owner.map(|one| state.volumes().host_paths(one)).unwrap_or_default();
    host_paths.retain(|path| restore.volumes.contains(&path.name));
    let overlaps = |service: &Service| {
        if host_paths.iter().any(|path| service.spec.data_group().any(|source| path.overlaps(source))) {
            return owner.is_some_and(|owner| owner.spec.stack() == service.spec.stack())
                || !state.volumes().saved_host_paths(service).is_empty();
        }
        let mut own = service.spec.container.mounts.iter().filter_map(|mount| mount.only_at_home());
        own.any(|own| {
            paths.iter().any(|path| {
                path.project == own.project && skein_common::service::sources_overlap(&path.path, &own.path)
            })
        })
    };
    let mut found = Vec::new();
    for service in state.services().filter(|service| service.spec.has_local_volumes() || overlaps(service)) {
        for slot in state.volumes().known_slots(service.id) {
            let is_written = |name: &String| restore.volumes.contains(name);
            if is_affected(service.id, slot)
                && (overlaps(service) || state.volumes().volume_names(service, slot).iter().any(is_written))
            {
                found.push((service.id, slot));
            }
        }
    }
    found.retain(|other| *other != (restore.service, restore.slot));
    found
}

impl VolumePlanner {
    /// Lets a replica run with the data that a failed restore has left, along with the replicas that share it.
    ///
    /// # Errors
    /// A restore is still in progress.
    pub fn accept_data(&self, replica: ReplicaKey) -> Result<Transition, String> {
        self.check_not_restoring(&[replica], None)?;
        let known = self.state.volumes().backups_of(replica.0, replica.1);
        let is_same = |cause: &StopCause| !cause.is_under_way() && Some(cause) == known.hold();
        let stopped = self.state.volumes().stopped_slots().filter(|(.., cause)| is_same(cause));
        let mut replicas: Vec<_> = stopped.map(|(service, slot, _)| (service, slot)).collect();
        replicas.extend(Some(replica).filter(|_| known.hold().is_none()));
        let effects = replicas.into_iter().flat_map(|(service, slot)| {
            let dismiss = VolumeEffect::RestoreDismissed { service, slot };
            let release = change((service, slot), VolumeChange::Release { home: None });
            // A failed load can leave an empty database, which counts as new if it is dismissed while it lacks data.
            // Volumes hold either their previous data or the backup.
            if self.loads_dumps(service) { [dismiss, release] } else { [release, dismiss] }
        });
        Ok(self.record(effects.collect()))
    }

    pub(super) fn check_not_restoring(
        &self,
        replicas: &[ReplicaKey],
        own: Option<&VolumeTask>,
    ) -> Result<(), String> {
        let others = self.tasks.active().filter(|other| own.is_none_or(|own| own.id != other.id));
        let mut restores =
            others.filter(|other| matches!(other.work, VolumeWork::Restore(_) | VolumeWork::Move(_)));
        match restores.find(|other| self.replicas_of(other).iter().any(|one| replicas.contains(one))) {
            Some(other) => Err(format!(
                "{} is being {}d: wait, or run skein volume cancel {}",
                other.target,
                other.work.name(),
                other.id
            )),
            None => Ok(()),
        }
    }

    /// A replica that is moved to a node on which it may not run would stay pending.
    fn check_constraints(&self, task: &VolumeTask) -> Result<(), String> {
        let Some(node) = self.state.node(task.node) else { return Ok(()) };
        for (id, slot) in self.replicas_of(task) {
            let Some(service) = self.state.service(id) else { continue };
            let moves = self.state.volumes().content_node(id, slot) != Some(node.id);
            if moves && !node.satisfies(&service.spec.placement.constraints) {
                let (name, node) = (self.state.slot_name(service, slot), &node.description.name);
                return Err(format!(
                    "the placement constraints of {name} exclude {node}: change them and deploy, or choose \
                     another node with --to NODE"
                ));
            }
        }
        Ok(())
    }

    /// Another task may have written to the copy with which the replica would continue.
    fn check_adoption(&self, task: &VolumeTask, restore: &RestoreWork) -> Result<(), String> {
        let Some(source) = restore.backup.as_ref().filter(|_| task.adopts_copy()) else { return Ok(()) };
        let is_left = |name: &String| {
            let mut left = self.state.volumes().left_on(task.node);
            left.any(|(_, copy)| Some(copy.at) == source.created_at && copy.sources.contains_key(name))
        };
        let moves = self.state.volumes().content_node(restore.service, restore.slot) != Some(task.node);
        (moves && source.volumes.iter().all(is_left)).then_some(()).ok_or_else(|| {
            let (name, node) = (&task.target, self.state.node_name(task.node));
            format!("the copy on {node} has changed since it was chosen: see skein volume backups {name}")
        })
    }

    pub(super) fn check_restore(&self, task: &VolumeTask, restore: &RestoreWork) -> Result<(), String> {
        self.check_not_restoring(&self.replicas_of(task), Some(task))?;
        self.check_constraints(task)?;
        self.check_adoption(task, restore)?;
        self.check_level(restore, task.node)?;
        let (name, node) = (&task.target, self.state.node_name(task.node));
        let (volumes, service) = (self.state.volumes(), self.state.service(restore.service));
        let known = volumes.backups_of(restore.service, restore.slot);
        let moves = volumes.content_node(restore.service, restore.slot) != Some(task.node);
        let is_dump = restore.backup.as_ref().is_some_and(|backup| backup.volumes.is_empty());
        if !restore.path.is_empty() && (moves || is_dump || known.lacks_data()) {
            return Err(format!(
                "a single path cannot be restored from a dump, or unless {node} has the complete volumes of {name}"
            ));
        }
        if is_dump && !self.loads_dumps(restore.service) {
            return Err(format!(
                "this backup is the output of a dump command, but the service of {name} has no command to load it: \
                 set dump and load in x-skein.backup"
            ));
        }
        if is_dump && service.is_some_and(|one| one.is_stopped()) {
            return Err(format!(
                "this backup is a dump, which the container of {name} must load: start its service first"
            ));
        }
        let stale = service.map(|one| volumes.stale_copies(one, restore.slot));
        if is_dump && moves && stale.is_some_and(|nodes| nodes.contains(&task.node)) {
            return Err(format!(
                "{node} has a stale copy of the volumes of {name}, and this backup can be loaded only into empty \
                 volumes. Find the copy with skein volume ls --node {node}, then delete it with skein volume rm"
            ));
        }
        if moves {
            check_move(&self.state, task, restore)?;
        } else {
            check_replaceable(&self.state, restore)?;
            check_read_only(&self.state, restore, task.node)?;
        }
        let has_own_data = |(service, slot): &ReplicaKey| {
            let is_other_volume =
                matches!(slot, Slot::Number(_)) && (*slot != restore.slot || restore.lost.is_some());
            moves && is_other_volume && self.state.volumes().content_node(*service, *slot) == Some(task.node)
        };
        let other = sharers(&self.state, restore, task.node).into_iter().find(has_own_data);
        match other.and_then(|(id, slot)| Some(self.state.slot_name(self.state.service(id)?, slot))) {
            Some(other) => Err(format!(
                "{other} keeps its data in a volume with the same name on {node}: choose another node with --to NODE"
            )),
            None => Ok(()),
        }
    }

    /// Starts the restore of an operation's step.
    pub(super) fn run_restore(
        &self,
        id: VolumeTaskId,
        work: &RestoreWork,
        node: NodeId,
    ) -> Result<StepStart, String> {
        let task = self.new_task(id, VolumeWork::Restore(work.clone()), node);
        self.check_restore(&task, work)?;
        Ok(StepStart::Run(self.enter(&task, self.first_step(work, node))))
    }

    fn first_step(&self, work: &RestoreWork, node: NodeId) -> TaskStep {
        let needs_survey = !unclaimed_host_paths(&self.state, work, node).is_empty();
        if needs_survey { TaskStep::Opening } else { TaskStep::Queued }
    }

    fn loads_dumps(&self, service: ServiceId) -> bool {
        self.policy(service).is_some_and(|one| matches!(one.method, BackupMethod::Dump { .. }))
    }

    /// The transition after the current step has completed.
    pub(super) fn continue_restore(
        &self,
        task: &VolumeTask,
        restore: &RestoreWork,
        snapshots: &[Snapshot],
    ) -> Transition {
        let replica = (restore.service, restore.slot);
        let Some(backup) = &restore.backup else {
            return match task.step {
                TaskStep::Queued => self.enter(task, TaskStep::Opening),
                _ => self
                    .choose_latest(task, restore, snapshots)
                    .unwrap_or_else(|reason| self.fail(task, &reason)),
            };
        };
        let (step, mut effects) = match task.step {
            TaskStep::Queued => return self.start_restore(task, restore, backup),
            // The agent has restored nothing, because the path exists.
            TaskStep::Copying if snapshots.is_empty() => return self.start_restore(task, restore, backup),
            TaskStep::Copying => {
                let dismiss = VolumeEffect::RestoreDismissed { service: replica.0, slot: replica.1 };
                let is_whole = !self.state.volumes().lacks_data(replica.0, replica.1);
                let effects = Vec::from_iter(is_whole.then_some(dismiss));
                return self.enter_with(task, TaskStep::Succeeded, effects);
            }
            TaskStep::Opening => return self.enter(task, TaskStep::Queued),
            TaskStep::Saving => return self.enter(task, TaskStep::Loading),
            TaskStep::Stopping if backup.volumes.is_empty() => {
                (TaskStep::Starting, self.release(task, restore))
            }
            TaskStep::Stopping => return self.enter(task, TaskStep::Writing),
            TaskStep::Writing => (TaskStep::Succeeded, self.release(task, restore)),
            _ => {
                (TaskStep::Succeeded, vec![change(replica, VolumeChange::Loaded { problem: String::new() })])
            }
        };
        let descends = backup.created_at.filter(|_| restore.path.is_empty());
        let descends = descends.max(self.state.volumes().backups_of(restore.service, restore.slot).last);
        effects.extend(descends.map(|at| change(replica, VolumeChange::BackedUp { at })));
        let released = effects.iter().filter_map(|effect| match effect {
            VolumeEffect::RestoreDismissed { service, slot } => Some((*service, *slot)),
            _ => None,
        });
        let resumed = BTreeSet::from_iter(released.chain([replica]).filter(|_| restore.path.is_empty()));
        let how = Succession::Restore { at: backup.created_at, is_foreign: backup.is_foreign };
        effects.extend(resumed.into_iter().filter_map(|one| self.record_succession(one, task.node, how)));
        self.enter_with(task, step, effects)
    }

    /// The copy on a node is now in the repository, so the task starts over as the restore of a backup.
    pub(super) fn use_upload(&self, task: &VolumeTask, saved: Option<&Snapshot>) -> Transition {
        let mut next = task.clone();
        if let VolumeWork::Restore(RestoreWork { backup: Some(source), .. })
        | VolumeWork::Extract { backup: source, .. } = &mut next.work
        {
            (source.id, source.copy) = (saved.map(|one| one.id.clone()).unwrap_or_default(), None);
        }
        self.enter(&next, TaskStep::Queued)
    }

    /// The backup that the state records may be missing, for example after the repository's location has changed.
    fn choose_latest(
        &self,
        task: &VolumeTask,
        restore: &RestoreWork,
        snapshots: &[Snapshot],
    ) -> Result<Transition, String> {
        let (state, replica) = (&*self.state, (restore.service, restore.slot));
        let points = restore_points::of_replica(state, replica, snapshots);
        let own = points.iter().filter(|one| one.is_local(state));
        // The age of a backup from the future is unknown.
        let (latest, service) = choose(own.filter(|one| !state.is_in_future(one.created_at)), "", None)
            .zip(state.service(restore.service))
            .ok_or("the repository has no backup of it, or only ones that are dated in the future")?;
        let since = restore.lost.and_then(|lost| state.node(lost)).map_or(self.now, |node| node.liveness_at);
        if !self.policy(service.id).is_some_and(|policy| policy.allows_restore_from(since, latest.created_at))
        {
            return Err("its latest backup is older than x-skein.backup.on_node_loss allows".to_owned());
        }
        let volumes = target_volumes(state, service, restore.slot, latest)?;
        let work = RestoreWork { backup: Some(latest.source()), volumes, ..restore.clone() };
        check_failover(state, &work, task.node)?;
        let step = self.first_step(&work, task.node);
        Ok(self.enter(&VolumeTask { work: VolumeWork::Restore(work), ..task.clone() }, step))
    }

    fn start_restore(&self, task: &VolumeTask, restore: &RestoreWork, backup: &BackupSource) -> Transition {
        if let Err(reason) = self.check_restore(task, restore) {
            return self.fail(task, &reason);
        }
        let (service, slot, is_dump) = (restore.service, restore.slot, backup.volumes.is_empty());
        if is_dump
            && self.state.volumes().content_node(service, slot) == Some(task.node)
            && self.state.volumes().stopped_for(service, slot).is_none()
        {
            let step = if restore.saves_first { TaskStep::Saving } else { TaskStep::Loading };
            return self.enter(task, step);
        }
        let mut replicas = self.replicas_of(task).into_iter();
        let is_held = replicas.any(|(id, slot)| self.state.volumes().stopped_for(id, slot).is_some());
        if task.step == TaskStep::Queued && !restore.path.is_empty() && !is_held {
            return self.enter(task, TaskStep::Copying);
        }
        let stop = |replica| {
            let volumes =
                if is_dump && replica == (service, slot) { Vec::new() } else { restore.volumes.clone() };
            let (backup, node, lost, problem) = (backup.id.clone(), task.node, restore.lost, String::new());
            let cause = StopCause::Restore { backup, volumes, node, lost, problem };
            change(replica, VolumeChange::Stop { cause })
        };
        self.enter_with(task, TaskStep::Stopping, self.replicas_of(task).into_iter().map(stop).collect())
    }

    /// A sharer stays stopped if it has further volumes that are elsewhere or incomplete, or its own dump to load.
    fn release(&self, task: &VolumeTask, restore: &RestoreWork) -> Vec<VolumeEffect> {
        let is_dump = restore.backup.as_ref().is_some_and(|backup| backup.volumes.is_empty());
        let release = |replica @ (service, slot): ReplicaKey| {
            let volumes = self.state.volumes();
            let own = self.state.service(service);
            let mut names = own.map(|one| volumes.restore_contents(one, slot)).unwrap_or_default();
            // The records of anonymous volumes are deleted with their node.
            let saved = volumes.backups_of(service, slot).saved.filter(|_| volumes.lacks_data(service, slot));
            let saved = saved.into_iter().flat_map(|last| last.volumes);
            names.extend(saved.filter(|name| anonymous_target(name).is_some()));
            let is_elsewhere = volumes.content_node(service, slot).is_some_and(|node| node != task.node);
            let is_at_risk =
                Some(replica) != task.work.replica() && (is_elsewhere || volumes.lacks_data(service, slot));
            let is_unwritten = is_dump && needs_own_restore(&self.state, replica, task.node);
            let is_there =
                |name| restore.volumes.contains(name) || has_arrived(&self.state, replica, name, task.node);
            match names.iter().find(|&name| is_at_risk && (is_unwritten || !is_there(name))) {
                Some(name) => {
                    let (other, node) = (&task.target, self.state.node_name(task.node));
                    let reason = format!(
                        "{other}, which shares a volume with it, was restored on {node}, but {name} was not"
                    );
                    vec![change(replica, VolumeChange::RestoreFailed { reason, unchanged: false })]
                }
                None => {
                    let own = Some(restore).filter(|_| Some(replica) == task.work.replica());
                    self.resume_on(replica, task.node, own)
                }
            }
        };
        self.held_by(task).into_iter().flat_map(release).collect()
    }

    pub(super) fn abort_restore(
        &self,
        task: &VolumeTask,
        restore: &RestoreWork,
        unchanged: bool,
    ) -> Vec<VolumeEffect> {
        let (service, slot, reason) = (restore.service, restore.slot, task.problem.clone());
        match task.step {
            TaskStep::Stopping | TaskStep::Writing => {
                let fail = |(service, slot)| {
                    let unchanged =
                        unchanged || self.state.volumes().content_node(service, slot) != Some(task.node);
                    change((service, slot), VolumeChange::RestoreFailed { reason: reason.clone(), unchanged })
                };
                self.held_by(task).into_iter().map(fail).collect()
            }
            TaskStep::Starting | TaskStep::Loading
                if !unchanged || self.state.volumes().lacks_data(service, slot) =>
            {
                vec![change((service, slot), VolumeChange::Loaded { problem: reason })]
            }
            _ if restore.lost.is_some() => vec![change((service, slot), VolumeChange::NotMoved { reason })],
            _ => vec![VolumeEffect::RestoreAborted { service, slot, reason }],
        }
    }
}
