//! Follows an operation that moves data.

use std::time::Duration;

use skein_output::{operation::unsuccessful, text::printable};
use skein_proto::v1::{Operation, OperationState, OperationStep, OperationStepKind};

use crate::{app::App, failure::Failure, terminal::meter::ProgressMeter};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub fn moves(operation: &Operation) -> impl Iterator<Item = &OperationStep> {
    operation.steps.iter().filter(|step| step.kind() == OperationStepKind::Move)
}

/// Reports each change of a move. A copy can take hours, so there is no time limit.
pub async fn follow(app: &App, mut operation: Operation) -> Result<(), Failure> {
    let id = operation.id.clone();
    app.on_interrupt(format!(
        "the move continues in the background; to stop it, run skein operation cancel {id}"
    ));
    let (mut meter, mut reported) =
        (ProgressMeter::new(&app.terminal), vec![String::new(); operation.steps.len()]);
    loop {
        for (step, reported) in moves(&operation).zip(&mut reported) {
            if let Some(line) = describe(step).filter(|line| line != reported) {
                meter.clear();
                app.terminal.note(&line);
                step.notes.iter().for_each(|note| app.terminal.note(&printable(note)));
                *reported = line;
            }
            if let Some(progress) = &step.progress {
                meter.show(&step.target, progress);
            }
        }
        if operation.finished_at.is_some() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        operation = app.api.operation(&id).await?;
    }
    meter.clear();
    let Some(step) = unsuccessful(&operation).next() else { return Ok(()) };
    let (target, reason) = (&step.target, printable(&step.message));
    Err(Failure::Failed(match step.kind() {
        OperationStepKind::Drain => {
            format!("{target} was not drained: {reason}\nnext: run this command again")
        }
        _ => format!(
            "the data of {target} stays on its node: {reason}\nnext: remove the cause, and run this command again"
        ),
    }))
}

fn describe(step: &OperationStep) -> Option<String> {
    let OperationStep { target, node, activity, .. } = step;
    match step.state() {
        OperationState::Running => Some(format!("moving {target} to {node}: {}", printable(activity))),
        OperationState::Succeeded => Some(format!("moved the data of {target} to {node}")),
        _ => None,
    }
}
