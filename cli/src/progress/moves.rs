//! Follows an operation that moves data.

use std::{collections::BTreeMap, time::Duration};

use skein_output::{operation::unsuccessful, text::printable};
use skein_proto::v1::{Operation, OperationState, OperationStep, OperationStepKind};

use crate::{app::App, failure::Failure, terminal::meter::ProgressMeter};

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

/// Reports each change of a move. A copy can take hours, so there is no time limit.
pub async fn follow(app: &App, mut operation: Operation) -> Result<(), Failure> {
    let id = operation.id.clone();
    app.on_interrupt(format!(
        "the move continues in the background; to stop it, run skein operation cancel {id}"
    ));
    let mut reporter = StepReporter::new(app);
    reporter.show(&operation);
    while operation.finished_at.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
        operation = app.api.operation(&id).await?;
        reporter.show(&operation);
    }
    unsuccessful(&operation).next().map_or(Ok(()), |step| Err(failure_of(step)))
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

fn describe(step: &OperationStep) -> Option<String> {
    let OperationStep { target, node, activity, .. } = step;
    match step.state() {
        _ if !is_move(step) => (!activity.is_empty()).then(|| format!("waiting: {}", printable(activity))),
        OperationState::Running => Some(format!("moving {target} to {node}: {}", printable(activity))),
        OperationState::Succeeded => Some(format!("moved the data of {target} to {node}")),
        _ => None,
    }
}
