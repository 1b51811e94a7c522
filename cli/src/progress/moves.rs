//! Follows an operation that moves, saves or restores data.

use std::{collections::BTreeMap, time::Duration};

use skein_output::{
    operation::unsuccessful,
    text::{instant, printable, rfc3339_seconds, with_reason},
};
use skein_proto::v1::{Operation, OperationState, OperationStep, OperationStepKind};

use crate::{
    app::App,
    failure::{Failure, Result},
    terminal::meter::ProgressMeter,
};

pub const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub fn moves(operation: &Operation) -> impl Iterator<Item = &OperationStep> {
    operation.steps.iter().filter(|step| is_move(step))
}

/// Reports each change of an operation's steps once.
pub struct StepReporter<'a> {
    app: &'a App,
    meter: ProgressMeter<'a>,
    reported: BTreeMap<usize, String>,
}

impl<'a> StepReporter<'a> {
    pub fn new(app: &'a App) -> Self {
        Self { app, meter: ProgressMeter::new(&app.terminal), reported: BTreeMap::new() }
    }

    pub fn show(&mut self, operation: &Operation) {
        for (position, step) in operation.steps.iter().enumerate() {
            if let Some(line) = describe(step).filter(|line| self.reported.get(&position) != Some(line)) {
                self.meter.clear();
                self.app.terminal.note(&line);
                step.notes
                    .iter()
                    .filter(|_| is_move(step) && step.state() == OperationState::Succeeded)
                    .for_each(|note| self.app.terminal.note(&printable(note)));
                self.reported.insert(position, line);
            }
            if let Some(progress) = &step.progress {
                self.meter.show(&step.target, progress);
            }
        }
        if operation.finished_at.is_some() {
            self.meter.clear();
        }
    }
}

/// Like [`wait`], and fails unless every step of a move or a drain has succeeded.
pub async fn follow(app: &App, operation: Operation) -> Result<()> {
    unsuccessful(&wait(app, operation, "the move").await?).next().map_or(Ok(()), |step| Err(failure_of(step)))
}

/// Reports each change of a step, and returns the finished operation. Copying can take hours, so there is no time limit.
pub async fn wait(app: &App, mut operation: Operation, what: &str) -> Result<Operation> {
    let id = operation.id.clone();
    app.on_interrupt(format!(
        "{what} continues in the background; to stop it, run skein operation cancel {id}"
    ));
    let mut reporter = StepReporter::new(app);
    reporter.show(&operation);
    while operation.finished_at.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
        operation = app.api.operation(&id).await?;
        reporter.show(&operation);
    }
    app.on_interrupt(String::new());
    Ok(operation)
}

/// For a move or a drain that did not succeed.
pub fn failure_of(step: &OperationStep) -> Failure {
    let (target, reason) = (&step.target, printable(&step.message));
    Failure::Failed(match step.kind() {
        OperationStepKind::Drain => {
            format!("{target} was not drained: {reason}\nnext: run this command again")
        }
        _ => format!("failed to move {target}: {reason}\nnext: remove the cause, and run this command again"),
    })
}

fn is_move(step: &OperationStep) -> bool {
    step.kind() == OperationStepKind::Move
}

/// What a step of a backup, a restore or a copy does, such as `backing up shop_db.1`.
pub fn action(step: &OperationStep) -> Option<String> {
    let verb = match step.kind() {
        OperationStepKind::BackUp => "backing up",
        OperationStepKind::Restore => "restoring",
        OperationStepKind::Stop => "stopping",
        OperationStepKind::Start | OperationStepKind::DeployCopy => "starting",
        OperationStepKind::CheckCopy => "checking",
        OperationStepKind::FinishCopy => "finishing",
        OperationStepKind::Rehearse => "rehearsing",
        OperationStepKind::Release => "deploying",
        _ => return None,
    };
    let taken =
        instant(step.backup_created_at.as_ref()).filter(|_| step.kind() == OperationStepKind::Restore);
    let source = taken.map(|at| format!(" from the backup of {}", rfc3339_seconds(at)));
    Some(format!("{verb} {}{}", step.target, source.unwrap_or_default()))
}

fn describe(step: &OperationStep) -> Option<String> {
    let OperationStep { target, node, activity, .. } = step;
    if let Some(action) = action(step) {
        return (step.state() == OperationState::Running).then(|| with_reason(&action, &printable(activity)));
    }
    match step.state() {
        _ if !is_move(step) => (!activity.is_empty()).then(|| format!("waiting: {}", printable(activity))),
        OperationState::Running => Some(format!("moving {target} to {node}: {}", printable(activity))),
        OperationState::Succeeded => Some(format!("moved the data of {target} to {node}")),
        _ => None,
    }
}
