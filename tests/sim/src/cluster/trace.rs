//! Formats the lines of the trace that a failure prints.

use skein_agent_core::{ActionOutput, EngineAction, RuntimeError};
use skein_master_state::{AppliedCommand, Command, CommandKind};

#[must_use]
pub fn format_action(action: &EngineAction) -> String {
    match action {
        EngineAction::Pull { image } => format!("pull {image}"),
        EngineAction::Create { assignment, attempt, .. } => {
            format!(
                "create {}.{} {} attempt {attempt}",
                assignment.service_name, assignment.slot, assignment.instance
            )
        }
        EngineAction::Start { container, .. } => format!("start {container}"),
        EngineAction::Stop { container, .. } => format!("stop {container}"),
        EngineAction::Remove { container, .. } => format!("remove {container}"),
    }
}

#[must_use]
pub fn format_action_result(outcome: &Result<ActionOutput, RuntimeError>) -> String {
    match outcome {
        Ok(ActionOutput::Created(id)) => format!("created {id}"),
        Ok(ActionOutput::Done | ActionOutput::Stopped(_)) => "done".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[must_use]
pub fn format_applied_command(command: &Command, applied: &AppliedCommand) -> String {
    let mut text = format!("{:?}", command.kind);
    if let CommandKind::CreateService { spec, .. } | CommandKind::UpdateService { spec, .. } = &command.kind {
        text = format!("put service {} {:?} {:?}", spec.name, spec.mode, spec.container.command);
    }
    if let CommandKind::RegisterNode { description, incarnation, .. } = &command.kind {
        text = format!("register {} incarnation {incarnation}", description.name);
    }
    match &applied.outcome {
        Ok(_) => text,
        Err(rejection) => format!("{text} REJECTED: {rejection}"),
    }
}
