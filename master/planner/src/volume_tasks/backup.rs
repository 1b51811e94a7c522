//! The steps of a backup: open the repository, stop the replica if its policy says so, and save.
//!
//! Invariant: nothing is stopped before the repository has been opened. Data that is incomplete, or that does not
//! descend from the existing backups, is not saved without a user's confirmation.

use skein_common::service::BackupMethod;
use skein_master_state::{
    volume_backups::{StopCause, VolumeChange},
    volume_tasks::{TaskStep, VolumeEffect, VolumeTask},
};

use super::{
    ReplicaKey, Transition, VolumePlanner,
    catalog::{Snapshot, unrestored},
    change,
};

impl VolumePlanner {
    pub(super) fn start_backup(&self, task: &VolumeTask, (service, slot): ReplicaKey) -> Transition {
        let (known, name) = (self.state.backups_of(service, slot), &task.target);
        if known.stopped_for.is_some() || known.lacks_data() {
            let reason = format!(
                "the last restore of {name} has not succeeded, so its volumes may be incomplete: retry skein volume \
                 restore {name}, or add --cancel"
            );
            return self.fail(task, &reason);
        }
        // A restore may have moved the replica while the task was queued.
        match self.state.data_node(service, slot) {
            Some(node) => self.enter(&VolumeTask { node, ..task.clone() }, TaskStep::Opening, Vec::new()),
            None => self.fail(task, &format!("{name} has no volumes on any node")),
        }
    }

    pub(super) fn continue_backup(
        &self,
        task: &VolumeTask,
        replica: ReplicaKey,
        fresh_start: bool,
        snapshots: &[Snapshot],
    ) -> Transition {
        if task.step == TaskStep::Saving {
            let effects = self.end_backup(task, replica, VolumeChange::BackedUp { at: task.created_at });
            return self.enter(task, TaskStep::Succeeded, effects);
        }
        if let Some(reason) = unrestored(&self.state, replica, snapshots).filter(|_| !fresh_start) {
            return self.fail(task, &reason);
        }
        if self.policy(replica.0).is_none_or(|policy| policy.method != BackupMethod::Stop) {
            return self.enter(task, TaskStep::Saving, Vec::new());
        }
        if self.state.recovery().is_some() {
            return self
                .fail(task, "no replica is stopped during a recovery: run skein recovery finish first");
        }
        self.enter(
            task,
            TaskStep::Stopping,
            vec![change(replica, VolumeChange::Stop { cause: StopCause::Backup })],
        )
    }

    pub(super) fn end_backup(
        &self,
        task: &VolumeTask,
        replica: ReplicaKey,
        outcome: VolumeChange,
    ) -> Vec<VolumeEffect> {
        let released =
            self.held_by(task).into_iter().map(|held| change(held, VolumeChange::Release { home: None }));
        released.chain([change(replica, outcome)]).collect()
    }
}
