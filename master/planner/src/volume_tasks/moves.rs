//! The steps of a move: copy the volumes while they are in use, stop their users, copy the rest, and switch.
//!
//! Invariant: the source has the current data until the command that switches all replicas and releases them. After any
//! failure before that command, they resume on the source.
//!
//! See `volume_move` for what moves together, and `docs/design/moves.md` for the rationale.

mod destination;
pub mod requests;

use skein_common::{instance::Instance, node::Availability};
use skein_master_state::storage::{
    data_locations::VolumeMove,
    volume_backups::{StopCause, VolumeChange},
    volume_tasks::{MoveWork, TaskStep, VolumeEffect, VolumeTask, VolumeWork},
};

use super::{Transition, VolumePlanner, change};
use crate::volume_move::{self, MoveRequest};

/// Each restart stops the services once more.
const MAX_RESTARTS: u32 = 2;

impl VolumePlanner {
    /// The transition after an agent has completed the current step. `None` = the move waits for a job.
    pub(super) fn continue_move(&self, task: &VolumeTask, work: &MoveWork) -> Option<Transition> {
        // A deployment or a first write may have changed what has to move.
        let request = MoveRequest {
            target: &task.target,
            from: Some(work.from),
            to: task.node,
            accepts_change: work.accepts_change,
        };
        let (current, users) = match volume_move::survey(&self.state, request) {
            Ok(found) => found,
            Err(reason) => return Some(self.abort(task, TaskStep::Failed, &reason, false)),
        };
        if current.volumes != work.volumes {
            let work = &MoveWork { volumes: current.volumes, ..work.clone() };
            return Some(self.restart_move(task, work, "its services have changed their volumes"));
        }
        if task.step == TaskStep::Writing {
            return Some(self.switch(task, VolumeMove { time: work.stopped_at, ..current }));
        }
        // The capacity of the destination is not reserved during the first copy.
        match self.plan_move(request, work.may_stop, &[]) {
            Ok(_) if users.iter().any(|user| self.is_job(user)) => None,
            Ok(planned) => Some(self.stop_users(task, MoveWork { restarts: work.restarts, ..planned })),
            Err(reason) => Some(self.fail(task, &reason)),
        }
    }

    /// What the task is doing, for users.
    #[must_use]
    pub fn activity(&self, task: &VolumeTask) -> String {
        let VolumeWork::Move(work) = &task.work else { return task.step.name().to_owned() };
        let mut users = self.state.volumes().instances_using(work.from, &work.volumes);
        match (task.step, users.find(|user| self.is_job(user))) {
            (TaskStep::Copying, Some(job)) => {
                format!("copying; the move then waits for {} to finish", self.state.instance_name(job))
            }
            (TaskStep::Stopping, _) => "stopping its users".to_owned(),
            (TaskStep::Writing, _) => "copying the last changes".to_owned(),
            (step, _) => step.name().to_owned(),
        }
    }

    /// A job that is stopped would start over.
    fn is_job(&self, instance: &Instance) -> bool {
        self.state.spec_of(instance).is_some_and(|spec| spec.mode.is_job())
    }

    fn stop_users(&self, task: &VolumeTask, work: MoveWork) -> Transition {
        let stop =
            |replica: &_| change(*replica, VolumeChange::Stop { cause: StopCause::Move { node: task.node } });
        let effects = work.replicas.iter().map(stop).collect();
        let work = VolumeWork::Move(work);
        self.enter(&VolumeTask { work, ..task.clone() }, TaskStep::Stopping, effects)
    }

    pub(super) fn start_last_pass(&self, task: &VolumeTask, work: &MoveWork) -> Transition {
        let work = VolumeWork::Move(MoveWork { stopped_at: self.state.time(), ..work.clone() });
        self.enter(&VolumeTask { work, ..task.clone() }, TaskStep::Writing, Vec::new())
    }

    fn switch(&self, task: &VolumeTask, moved: VolumeMove) -> Transition {
        // The state machine would reject the update, and the replicas would stay stopped.
        if !moved.is_unused(&self.state) {
            return self.abort(
                task,
                TaskStep::Failed,
                "a container has used the volumes during the last pass",
                false,
            );
        }
        let mut effects = vec![VolumeEffect::Moved(moved)];
        effects.extend(self.release_users(task));
        self.enter(task, TaskStep::Succeeded, effects)
    }

    /// The last pass cannot be repeated without the first, so the services run again in the meantime.
    pub(super) fn restart_move(&self, task: &VolumeTask, work: &MoveWork, reason: &str) -> Transition {
        if work.restarts >= MAX_RESTARTS {
            return self.abort(task, TaskStep::Failed, reason, false);
        }
        let effects = self.resume_on_source(task, work, false);
        let work = VolumeWork::Move(MoveWork { restarts: work.restarts + 1, ..work.clone() });
        self.enter(&VolumeTask { work, ..task.clone() }, TaskStep::Copying, effects)
    }

    /// `unchanged` = the destination is known not to have completed its copy.
    pub(super) fn resume_on_source(
        &self,
        task: &VolumeTask,
        work: &MoveWork,
        unchanged: bool,
    ) -> Vec<VolumeEffect> {
        let mut effects = self.release_users(task);
        // A paused node starts nothing, not even the replicas whose data it has.
        let is_paused =
            self.state.node(work.from).is_some_and(|node| node.availability == Availability::Paused);
        if is_paused && self.held_by(task).into_iter().any(|replica| self.is_wanted(replica)) {
            let availability = Availability::Active;
            effects.push(VolumeEffect::Availability { node: work.from, availability, within: None });
        }
        if task.step == TaskStep::Writing && !unchanged {
            let pinned = work.replicas.iter().filter(|(id, slot)| {
                self.state
                    .service(*id)
                    .is_some_and(|one| self.state.volumes().active_pin(one, *slot) == Some(work.from))
            });
            effects.extend(
                pinned.map(|replica| change(*replica, VolumeChange::CopyAbandoned { node: task.node })),
            );
        }
        effects
    }

    fn release_users(&self, task: &VolumeTask) -> Vec<VolumeEffect> {
        self.held_by(task)
            .into_iter()
            .map(|held| change(held, VolumeChange::Release { home: None }))
            .collect()
    }
}
