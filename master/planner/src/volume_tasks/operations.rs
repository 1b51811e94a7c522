//! The transitions that all kinds of operations share: steps start in their order, follow their tasks, and are canceled.
//!
//! Invariant: a step waits only for tasks and unresponsive nodes, each with a deadline, so every operation finishes.
//!
//! See `node_restore` and `moves` for what a step does, and `docs/design/operations.md` for the rationale.

use std::sync::Arc;

use skein_common::{OperationId, VolumeTaskId};
use skein_master_state::storage::{
    operations::{Operation, OperationKind, OperationState, OperationStep, StepWork},
    volume_tasks::{TaskStep, VolumeEffect, VolumeTask},
};

use super::{Transition, VolumePlanner, shortened};

/// Every change of a step replicates the whole operation, so its size is limited.
const MAX_NOTES: usize = 8;

/// What to do with a step whose predecessors have finished.
pub(super) enum StepStart {
    Wait,
    /// The transition that creates its task.
    Run(Transition),
    /// It consists of these effects.
    Done(Vec<VolumeEffect>),
    /// It is no longer necessary.
    Skip {
        reason: String,
        effects: Vec<VolumeEffect>,
    },
}

impl VolumePlanner {
    /// Stores a planned operation, which [`Self::next`] then advances.
    #[must_use]
    pub fn start_operation(&self, operation: Operation) -> Transition {
        self.record(vec![self.store(operation)])
    }

    #[must_use]
    pub fn cancel_operation(&self, id: OperationId, reason: &str) -> Option<Transition> {
        let operation =
            self.tasks.operation(id).filter(|found| found.is_active() && found.canceled.is_none())?;
        let canceled = Some(reason.to_owned());
        Some(self.record(vec![self.store(Operation { canceled, ..operation.clone() })]))
    }

    /// Starts or ends the first waiting step for which that is possible. `id` names a new task.
    pub(super) fn advance_operations(&self, id: VolumeTaskId) -> Option<Transition> {
        self.tasks.active_operations().find_map(|operation| {
            (0..operation.steps.len()).find_map(|position| self.advance_step(operation, position, id))
        })
    }

    fn advance_step(&self, operation: &Operation, position: usize, id: VolumeTaskId) -> Option<Transition> {
        let step = &operation.steps[position];
        let end = |state, message: &str, mut effects: Vec<VolumeEffect>| {
            let ended = OperationStep { state, message: shortened(message), ..step.clone() };
            effects.push(self.store_step(operation, position, ended));
            Some(self.record(effects))
        };
        // A recovery cancels tasks without a transition, which leaves their steps running.
        let has_task = step.task.and_then(|id| self.tasks.get(id)).is_some_and(|task| task.is_active());
        if step.is_finished() || has_task {
            return None;
        }
        if let Some(reason) = &operation.canceled {
            return end(OperationState::Canceled, reason, Vec::new());
        }
        if !step.after.iter().all(|earlier| operation.steps[*earlier].is_finished()) {
            return None;
        }
        let start = match (&step.work, operation.kind) {
            (StepWork::Restore { service, slot, .. }, OperationKind::RestoreNode(restore)) => {
                self.start_restore_step(restore, step, (*service, *slot), id)
            }
            (StepWork::Restore { .. }, _) => Err("the operation does not restore a node".to_owned()),
            (StepWork::Move(work), _) => self.start_move_step(&step.target, work, id),
            (StepWork::Drain(drain), _) => self.start_drain_step(*drain),
        };
        match start {
            Ok(StepStart::Wait) => None,
            Ok(StepStart::Run(mut next)) => {
                let node = next.update.task.as_ref().map(|task| task.node);
                let running =
                    OperationStep { state: OperationState::Running, task: Some(id), node, ..step.clone() };
                next.update.effects.push(self.store_step(operation, position, running));
                Some(next)
            }
            Ok(StepStart::Done(effects)) => end(OperationState::Succeeded, "", effects),
            Ok(StepStart::Skip { reason, effects }) => end(OperationState::Skipped, &reason, effects),
            Err(reason) => end(OperationState::Failed, &reason, Vec::new()),
        }
    }

    /// Why the task's operation no longer wants it. A replica that has already moved still needs its dump.
    pub(super) fn cancellation_of(&self, task: &VolumeTask) -> Option<String> {
        self.step_of(task.id)?.0.canceled.clone().filter(|_| task.step < TaskStep::Starting)
    }

    /// The effect that copies the outcome of a finished task to its step.
    pub(super) fn conclude_step(&self, task: &VolumeTask) -> Option<VolumeEffect> {
        let (operation, position) = self.step_of(task.id)?;
        let state = match task.step {
            TaskStep::Succeeded => OperationState::Succeeded,
            TaskStep::Canceled => OperationState::Canceled,
            TaskStep::Failed => OperationState::Failed,
            _ => return None,
        };
        let step =
            OperationStep { state, message: task.problem.clone(), ..operation.steps[position].clone() };
        Some(self.store_step(operation, position, step))
    }

    fn step_of(&self, task: VolumeTaskId) -> Option<(&Operation, usize)> {
        self.tasks.active_operations().find_map(|operation| {
            Some((operation, operation.steps.iter().position(|step| step.task == Some(task))?))
        })
    }

    fn store_step(&self, operation: &Operation, position: usize, step: OperationStep) -> VolumeEffect {
        let mut operation = operation.clone();
        operation.steps[position] = step;
        self.store(operation)
    }

    fn store(&self, operation: Operation) -> VolumeEffect {
        let finished_at = operation.steps.iter().all(OperationStep::is_finished).then_some(self.now);
        VolumeEffect::Operation(Arc::new(Operation { finished_at, ..operation }))
    }
}

impl Transition {
    /// Keeps an agent's remarks with the step that this transition concludes, because no client may be listening.
    pub(super) fn add_step_notes(&mut self, task: VolumeTaskId, moved_aside: &[String], warnings: &[String]) {
        for effect in &mut self.update.effects {
            let VolumeEffect::Operation(operation) = effect else { continue };
            for step in Arc::make_mut(operation).steps.iter_mut().filter(|step| step.task == Some(task)) {
                let what = match step.work {
                    StepWork::Move(_) => "the destination's outdated copy",
                    _ => "the replaced data",
                };
                let aside = moved_aside.iter().map(|name| format!("{what} is in {name}"));
                step.notes =
                    aside.chain(warnings.iter().map(|text| shortened(text))).take(MAX_NOTES).collect();
            }
        }
    }
}
