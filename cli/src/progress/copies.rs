//! Starts and follows the operation that makes a sealed copy: a clone, a restore drill or a rehearsal.

use skein_output::{operation::unsuccessful, text::printable};
use skein_proto::v1::{CloneStackRequest, Operation, OperationState};

use super::moves;
use crate::{
    app::App,
    failure::{Failure, Result},
};

/// Returns the operation once it has succeeded, or `None` if none has run. `what` is its name in messages.
pub async fn run(app: &App, request: CloneStackRequest, what: &str) -> Result<Option<Operation>> {
    let (is_dry_run, keeps) = (request.validate_only, request.keep_failed);
    let response = Box::pin(app.api.clone_stack(request)).await?;
    let omitted = response.operation.iter().flat_map(|one| &one.not_tested);
    let omitted = omitted.map(|service| format!("not tested: {service}"));
    for line in response.warnings.iter().map(|warning| format!("warning: {warning}")).chain(omitted) {
        app.terminal.print_stderr(&printable(&line));
    }
    let Some(operation) = response.operation else { return Ok(None) };
    if is_dry_run {
        let steps = operation.steps.iter().filter_map(moves::action).map(|step| format!("\n  {step}"));
        app.print_done(&operation, &format!("{what} would take these steps:{}", steps.collect::<String>()))?;
        return Ok(None);
    }
    let operation = moves::wait(app, operation, what).await?;
    let Some(failure) = failure_of(&operation, what, keeps) else { return Ok(Some(operation)) };
    if app.is_json_or_yaml() {
        app.print_done(&operation, "")?;
    }
    Err(failure)
}

/// The step that has failed, with its log. A failure also cancels the other steps.
fn failure_of(operation: &Operation, what: &str, keeps: bool) -> Option<Failure> {
    let step = unsuccessful(operation).min_by_key(|step| step.state() == OperationState::Canceled)?;
    let (Operation { id, copy, .. }, reason) = (operation, printable(&step.message));
    if step.state() == OperationState::Canceled {
        return Some(failed!("{what} was canceled: {reason}\nnext: run this command again"));
    }
    let action = moves::action(step).unwrap_or_default();
    let log: String = step.log.iter().flat_map(|line| ["\n  | ".to_owned(), printable(line)]).collect();
    let next = match keeps {
        true => format!("examine the copy with skein stack logs {copy}, then run skein stack rm {copy}"),
        false => format!("skein operation inspect {id}; to examine the copy, add --keep-failed"),
    };
    Some(failed!("{what} failed while {action}: {reason}{log}\nnext: {next}"))
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::{OperationStep, OperationStepKind};

    use super::*;

    #[test]
    fn a_failure_shows_its_step_and_a_printable_log() {
        let step = |state: OperationState| OperationStep {
            target: "shop-drill_db".to_owned(),
            kind: OperationStepKind::CheckCopy.into(),
            state: state.into(),
            message: "exit code 3".to_owned(),
            log: vec!["no\x1b[2Jrows".to_owned()],
            ..OperationStep::default()
        };
        let mut operation =
            Operation { steps: vec![step(OperationState::Succeeded)], ..Operation::default() };
        assert!(failure_of(&operation, "the drill", false).is_none());
        operation.steps.extend([OperationState::Canceled, OperationState::Failed].map(step));
        let text = failure_of(&operation, "the drill", false).unwrap().to_string();
        assert!(text.contains("while checking shop-drill_db: exit code 3\n  | no [2Jrows\n"), "{text}");
    }
}
