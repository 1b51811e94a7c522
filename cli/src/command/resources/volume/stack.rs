//! Backs up and restores all data of a stack, for `skein compose` and `skein volume`.

use std::time::SystemTime;

use clap::builder::NonEmptyStringValueParser;
use skein_output::{operation::unsuccessful, text};
use skein_proto::v1::{BackUpStackRequest, Operation, OperationState, RestoreStackRequest};
use tonic::Code;

use super::warn;
use crate::{
    app::App,
    failure::{Failure, Result},
    progress::moves::{action, wait},
    time_argument,
};

/// Return all data of the project to a restore point
///
/// The project stops, gets backups that were taken together, and starts again. The replaced data is kept on its node.
/// Images and settings stay as they are; skein compose rollback changes those.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein compose restore --at 2h                 undo the writes of the last two hours
  skein compose -p staging restore --from shop  give the deployed project staging the data of shop")]
pub struct StackRestoreArgs {
    /// Use the latest backups as of a UTC timestamp (2026-01-31T12:00:00Z) or a relative time (2h)
    #[arg(long, value_name = "TIME", value_parser = time_argument::utc)]
    pub at: Option<SystemTime>,
    /// Use the backups of another project
    #[arg(long, value_name = "PROJECT", value_parser = NonEmptyStringValueParser::new())]
    pub from: Option<String>,
    /// Do not prompt for confirmation; only a terminal is prompted
    #[arg(short, long)]
    pub yes: bool,
}

/// Whether a command has found no service or replica with this name, because it is that of a stack.
pub(super) async fn is_meant(app: &App, name: &str, failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(refusal) if refusal.code == Code::NotFound)
        && app.api.instance(name).await.is_err()
        && app.api.service(name).await.is_err()
        && app.api.stack_services(name).await.is_ok_and(|found| !found.is_empty())
}

/// # Errors
/// When a replica was not saved.
pub async fn back_up(app: &App, stack: &str, dry_run: bool) -> Result<()> {
    let request =
        BackUpStackRequest { stack: stack.to_owned(), validate_only: dry_run, ..Default::default() };
    let operation = app.api.back_up_stack(request).await?;
    if dry_run {
        return app.report(&plan(&operation));
    }
    finish(app, &wait(app, operation, "the backup").await?, "backed up")
}

/// # Errors
/// When no node can read the backups.
pub async fn list(app: &App, stack: &str) -> Result<()> {
    let listed = app.api.stack_backups(stack).await?;
    warn(app, &listed.warnings);
    app.print_list(&listed.backups)
}

/// # Errors
/// When the user declines, or a step fails.
pub async fn restore(app: &App, stack: &str, args: &StackRestoreArgs, dry_run: bool) -> Result<()> {
    let mut request = RestoreStackRequest {
        stack: stack.to_owned(),
        from_stack: args.from.clone().unwrap_or_default(),
        at: args.at.map(Into::into),
        ..Default::default()
    };
    let preview =
        app.api.restore_stack(RestoreStackRequest { validate_only: true, ..request.clone() }).await?;
    warn(app, &preview.warnings);
    let mut operation = preview.operation.unwrap_or_default();
    if dry_run {
        return app.report(&plan(&operation));
    }
    // With an ID, it is not a preview: an earlier command has started it.
    if operation.id.is_empty() {
        if !args.yes && app.terminal.can_prompt() {
            app.terminal.print_stderr_raw(&plan(&operation));
            if !app.terminal.confirm("Discard the later writes?").await {
                return Err(failed!("nothing was restored"));
            }
        }
        // A backup that finishes during the prompt must not change the choice.
        let times = operation.steps.iter().filter_map(|step| step.backup_created_at);
        request.at = times.max_by_key(|at| (at.seconds, at.nanos));
        operation = app.api.restore_stack(request).await?.operation.unwrap_or_default();
    }
    finish(app, &wait(app, operation, "the restore").await?, "restored")
}

fn plan(operation: &Operation) -> String {
    let lines = Vec::from_iter(operation.steps.iter().filter_map(action));
    format!("Steps:\n  {}\n", lines.join("\n  "))
}

fn finish(app: &App, operation: &Operation, done: &str) -> Result<()> {
    for step in &operation.steps {
        step.notes
            .iter()
            .for_each(|note| app.terminal.note(&text::printable(&format!("{}: {note}", step.target))));
    }
    let stack = &operation.target;
    if operation.state() == OperationState::Succeeded {
        return app.print_done(operation, &format!("{stack} {done}"));
    }
    let problems = Vec::from_iter(
        unsuccessful(operation).map(|step| text::printable(&format!("{}: {}", step.target, step.message))),
    );
    Err(failed!(
        "{stack} was not completely {done}:\n  {}\nnext: remove the cause, and run this command again",
        problems.join("\n  ")
    ))
}
