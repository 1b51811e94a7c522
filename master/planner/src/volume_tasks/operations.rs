//! The transitions that all kinds of operations share: steps start in their order, follow their tasks, and are canceled.
//!
//! Invariant: everything that a step waits for has a deadline, so every operation finishes.
//!
//! See the module of each kind for what a step does, and `docs/design/operations.md` for the rationale.

use std::sync::Arc;

use skein_common::{
    OperationId, VolumeTaskId,
    access::{Caller, Role},
};
use skein_master_state::storage::{
    copies::CopyStep,
    operations::{Operation, OperationKind, OperationState, OperationStep, StepWork},
    volume_tasks::{TaskStep, VolumeEffect, VolumeTask, VolumeWork},
};

use super::{Transition, VolumePlanner, catalog::Snapshot, shortened};

/// Every change of a step replicates the whole operation, so its size is limited.
const MAX_NOTES: usize = 8;

/// Identifies a request, so that a retry or a repeated command finds its operation.
#[derive(Debug, Clone, Copy)]
pub struct OperationKey {
    pub id: OperationId,
    pub fingerprint: u64,
}

/// What to do with a step whose predecessors have finished.
pub(super) enum StepStart {
    Wait,
    /// The transition that creates its task.
    Run(Transition),
    /// It has these effects, and then waits for their result without a task.
    Begin(Vec<VolumeEffect>),
    /// It consists of these effects.
    Done(Vec<VolumeEffect>),
    /// It is no longer necessary.
    Skip {
        reason: String,
        effects: Vec<VolumeEffect>,
    },
}

impl VolumePlanner {
    pub(crate) const fn new_operation(
        &self,
        OperationKey { id, fingerprint }: OperationKey,
        kind: OperationKind,
        target: String,
        steps: Vec<OperationStep>,
    ) -> Operation {
        Operation {
            id,
            kind,
            target,
            fingerprint,
            steps,
            canceled: None,
            created_at: self.now,
            finished_at: None,
            deployer: None,
        }
    }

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
        // A recovery cancels tasks without a transition, which leaves their steps running.
        let has_task = step.task.and_then(|id| self.tasks.get(id)).is_some_and(|task| task.is_active());
        if step.is_finished() || has_task {
            return None;
        }
        let is_next = step.after.iter().all(|earlier| operation.steps[*earlier].is_finished());
        if let StepWork::Copy(CopyStep::Finish { keeps_failed }) = step.work {
            return is_next.then(|| self.finish_copy_operation(operation, keeps_failed))?;
        }
        let abandoned = || {
            is_next.then_some(())?;
            self.reason_to_abandon(operation, step).or_else(|| self.reason_to_abandon_copy(operation))
        };
        let cancellation = match operation.kind {
            OperationKind::RestoreStack => self.restore_cancellation(operation, position),
            _ => {
                operation.canceled.clone().or_else(abandoned).or_else(|| self.missed_release(operation, step))
            }
        };
        if let Some(reason) = cancellation {
            return Some(self.end_step(operation, position, OperationState::Canceled, &reason));
        }
        let mut changed = step.clone();
        let mut next = match is_next.then(|| self.start_step(operation, step, id))? {
            Ok(StepStart::Wait) => return None,
            Err(reason) => return Some(self.end_step(operation, position, OperationState::Failed, &reason)),
            Ok(StepStart::Run(next)) => {
                (changed.state, changed.task) = (OperationState::Running, Some(id));
                changed.node = next.update.task.as_ref().map(|task| task.node);
                next
            }
            Ok(StepStart::Begin(effects)) => {
                (changed.state, changed.started_at) = (OperationState::Running, Some(self.now));
                self.record(effects)
            }
            Ok(StepStart::Done(effects)) => {
                changed.state = OperationState::Succeeded;
                self.record(effects)
            }
            Ok(StepStart::Skip { reason, effects }) => {
                (changed.state, changed.message) = (OperationState::Skipped, shortened(&reason));
                self.record(effects)
            }
        };
        next.update.effects.push(self.store_step(operation, position, changed));
        Some(next)
    }

    fn start_step(
        &self,
        operation: &Operation,
        step: &OperationStep,
        id: VolumeTaskId,
    ) -> Result<StepStart, String> {
        match (&step.work, operation.kind) {
            (StepWork::Restore { service, slot, .. }, OperationKind::RestoreNode(restore)) => {
                self.start_restore_step(restore, &self.caller_of(operation)?, step, (*service, *slot), id)
            }
            (StepWork::Retire(work), OperationKind::RetireNode(retirement)) => {
                self.continue_retirement(retirement, step, work)
            }
            (StepWork::Restore { .. } | StepWork::Retire(_), _) => {
                Err("the step belongs to another kind of operation".to_owned())
            }
            (StepWork::BackUp(work), _) => self.start_backup_step(operation, work, id),
            (StepWork::Replace(work), _) => self.start_replace_step(&self.caller_of(operation)?, work, id),
            (StepWork::Stop(services), _) => self.switch_services(operation, step, services, false),
            (StepWork::Start { services, .. }, _) => self.switch_services(operation, step, services, true),
            (StepWork::Copy(work), _) => self.continue_copy(operation, step, work, id),
            (StepWork::Rehearse(rehearsal), _) => self.await_rehearsal(step, *rehearsal),
            (StepWork::Release { reference, since }, _) => {
                self.continue_release(operation, step, (reference, *since))
            }
            (StepWork::Move(work), _) => self.start_move_step(&step.target, work, id),
            (StepWork::Drain(drain), _) => {
                let start = self.start_drain_step(*drain)?;
                // Data that has moved to where its service does not run may have to come back.
                let failed = operation.steps.iter().find(|step| step.is_unsuccessful());
                failed.map_or(Ok(start), |step| Err(format!("the move of {} did not succeed", step.target)))
            }
        }
    }

    /// A deployer's permissions may have been reduced since the request, and the services may have changed.
    fn caller_of(&self, operation: &Operation) -> Result<Caller, String> {
        let Some(name) = &operation.deployer else { return Ok(Caller::Root) };
        let user = self.state.access().users.get(name).cloned().map(Caller::User);
        user.filter(|user| user.is(Role::Deployer)).ok_or_else(|| format!("{name} is no longer a deployer"))
    }

    pub(super) fn end_step(
        &self,
        operation: &Operation,
        position: usize,
        state: OperationState,
        message: &str,
    ) -> Transition {
        let ended = OperationStep { state, message: shortened(message), ..operation.steps[position].clone() };
        self.record(vec![self.store_step(operation, position, ended)])
    }

    /// Why the task's operation no longer wants it. A replica that has already moved still needs its dump, or its way back.
    pub(super) fn cancellation_of(&self, task: &VolumeTask) -> Option<String> {
        let (operation, position) =
            self.step_of(task.id).filter(|_| task.step < TaskStep::Starting || self.is_for_copy(task))?;
        operation.canceled.clone().or_else(|| self.missed_release(operation, &operation.steps[position]))
    }

    /// The effect that copies the outcome of a finished task to its step.
    pub(super) fn conclude_step(&self, task: &VolumeTask) -> Option<VolumeEffect> {
        let (operation, position) = self.step_of(task.id)?;
        let state = match task.step {
            TaskStep::Succeeded => OperationState::Succeeded,
            TaskStep::Canceled => OperationState::Canceled,
            TaskStep::Failed => OperationState::Failed,
            // The notes on the last pass are stored with the switch.
            TaskStep::Starting if matches!(task.work, VolumeWork::Move(_)) => OperationState::Running,
            _ => return None,
        };
        let step =
            OperationStep { state, message: task.problem.clone(), ..operation.steps[position].clone() };
        Some(self.store_step(operation, position, step))
    }

    /// The task's operation, and the position of its step.
    #[must_use]
    pub fn step_of(&self, task: VolumeTaskId) -> Option<(&Operation, usize)> {
        self.tasks.active_operations().find_map(|operation| {
            Some((operation, operation.steps.iter().position(|step| step.task == Some(task))?))
        })
    }

    pub(super) fn store_step(
        &self,
        operation: &Operation,
        position: usize,
        step: OperationStep,
    ) -> VolumeEffect {
        let mut operation = operation.clone();
        operation.steps[position] = step;
        self.store(operation)
    }

    fn store(&self, mut operation: Operation) -> VolumeEffect {
        self.condense_copy(&mut operation);
        let finished_at = operation.steps.iter().all(OperationStep::is_finished).then_some(self.now);
        VolumeEffect::Operation(Arc::new(Operation { finished_at, ..operation }))
    }
}

impl Transition {
    /// Keeps an agent's remarks with the step that this transition concludes, because no client may be listening.
    pub(super) fn add_step_notes(
        &mut self,
        task: VolumeTaskId,
        saved: Option<&Snapshot>,
        moved_aside: &[String],
        warnings: &[String],
    ) {
        for effect in &mut self.update.effects {
            let VolumeEffect::Operation(operation) = effect else { continue };
            for step in Arc::make_mut(operation).steps.iter_mut().filter(|step| step.task == Some(task)) {
                if let StepWork::BackUp(work) = &mut step.work {
                    work.saved =
                        saved.filter(|_| step.state == OperationState::Succeeded).map(Snapshot::source);
                }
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
