//! Replicas that wait for a backup or restore that has no task: the state was restored from a backup, or comes from
//! version 0.2, which did not store tasks.
//!
//! Invariant: a restore that is found in a restored state never runs again, because it may have finished long ago.

use skein_common::VolumeTaskId;
use skein_master_state::storage::{
    volume_backups::{StopCause, VolumeChange},
    volume_tasks::{BackupSource, TaskStep, VolumeEffect, VolumeTask, VolumeWork},
};

use super::{ReplicaKey, Transition, VolumePlanner, change, whole_restore};

const UNKNOWN_OUTCOME: &str = "the cluster state was saved during the restore, so its outcome is unknown";

impl VolumePlanner {
    /// The replicas that are stopped for the task.
    pub(super) fn held_by(&self, task: &VolumeTask) -> Vec<ReplicaKey> {
        let is_held = |replica, cause: &StopCause| match (&task.work, cause) {
            _ if !(TaskStep::Stopping..=TaskStep::Writing).contains(&task.step) || !cause.is_under_way() => {
                false
            }
            (work, _) if work.replica() == Some(replica) => true,
            (VolumeWork::Backup { .. }, StopCause::Backup) => self.replicas_of(task).contains(&replica),
            (VolumeWork::Restore(restore), StopCause::Restore { volumes, node, .. }) => {
                *node == task.node && !volumes.is_empty() && *volumes == restore.volumes
            }
            (VolumeWork::Move(work), StopCause::Move { .. }) => work.replicas.contains(&replica),
            _ => false,
        };
        let held = self
            .state
            .volumes()
            .stopped_slots()
            .filter(|(service, slot, cause)| is_held((*service, *slot), cause));
        held.map(|(service, slot, _)| (service, slot)).collect()
    }

    pub(super) fn adopt_orphan(&self, id: VolumeTaskId) -> Option<Transition> {
        let held: Vec<_> = self.tasks.active().flat_map(|task| self.held_by(task)).collect();
        let mut stopped = self
            .state
            .volumes()
            .stopped_slots()
            .filter(|(service, slot, _)| !held.contains(&(*service, *slot)));
        let has_task = |replica| self.tasks.active().any(|task| task.work.replica() == Some(replica));
        let mut unread = self.state.volumes().unread_slots().filter(|replica| !has_task(*replica));
        let adopted =
            stopped.find_map(|(service, slot, cause)| self.adopt_stopped(id, (service, slot), cause));
        adopted.or_else(|| unread.find_map(|replica| self.adopt_unread(id, replica)))
    }

    fn adopt_stopped(&self, id: VolumeTaskId, replica: ReplicaKey, cause: &StopCause) -> Option<Transition> {
        let ((service, slot), release) = (replica, change(replica, VolumeChange::Release { home: None }));
        let StopCause::Restore { backup, volumes, node, lost, problem } = cause.clone() else {
            return Some(self.record(vec![release]));
        };
        // A recovery has adopted its container, so the previous masters had released the replica.
        if self.state.instances_in(service, slot).any(|one| one.is_live() && one.node.is_some()) {
            return Some(self.record(vec![release, VolumeEffect::RestoreDismissed { service, slot }]));
        }
        if !problem.is_empty() {
            return None;
        }
        if self.state.recovery().is_some() {
            let failed = VolumeChange::RestoreFailed { reason: UNKNOWN_OUTCOME.to_owned(), unchanged: false };
            return Some(self.record(vec![change(replica, failed)]));
        }
        let backup = Some(BackupSource {
            id: backup,
            created_at: None,
            volumes: volumes.clone(),
            ..Default::default()
        });
        let has_data = !volumes.is_empty();
        let work = VolumeWork::Restore(whole_restore((service, slot), backup, volumes, lost));
        let task = VolumeTask { step: TaskStep::Stopping, ..self.new_task(id, work, node) };
        let may_have_written =
            has_data && self.held_by(&task).into_iter().all(|one| self.running_in(one).next().is_none());
        let step = if may_have_written { TaskStep::Writing } else { TaskStep::Stopping };
        let (attempts, deadline) = (u32::from(may_have_written), self.now + self.limit(&task, step));
        Some(self.put(VolumeTask { step, attempts, deadline, ..task }, Vec::new()))
    }

    fn adopt_unread(&self, id: VolumeTaskId, (service, slot): ReplicaKey) -> Option<Transition> {
        if self.state.recovery().is_some() {
            let failed = VolumeChange::Loaded { problem: UNKNOWN_OUTCOME.to_owned() };
            return Some(self.record(vec![change((service, slot), failed)]));
        }
        let unread = self.state.volumes().backups_of(service, slot).unread?;
        let backup = Some(BackupSource { id: unread, ..Default::default() });
        let work = whole_restore((service, slot), backup, Vec::new(), None);
        let task =
            self.new_task(id, VolumeWork::Restore(work), self.state.volumes().content_node(service, slot)?);
        Some(self.enter(&task, TaskStep::Starting))
    }
}
