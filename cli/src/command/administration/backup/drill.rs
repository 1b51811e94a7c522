//! `skein backup drill`.

use std::time::SystemTime;

use clap_complete::ArgValueCompleter;
use skein_master_diagnosis::drills;
use skein_output::text;
use skein_proto::v1::CloneStackRequest;

use crate::{app::App, completion, failure::Result, progress::copies, time_argument};

/// Prove that a stack's backups bring it back
///
/// The masters restore the latest backups into a sealed copy, start it, run each x-skein.backup.check, and delete the
/// copy. The stack itself is not touched. Exits with code 1 unless the drill passes.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein backup drill shop\n  skein backup drill shop --keep-failed")]
pub struct DrillArgs {
    /// Stack or Compose project
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    stack: String,
    /// Use the latest backups as of this time in UTC, or this long ago
    #[arg(long, value_name = "TIME", value_parser = time_argument::utc)]
    at: Option<SystemTime>,
    /// If the drill fails, keep the copy for a day
    #[arg(long)]
    keep_failed: bool,
    /// Show the steps without running them
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(app: &App, args: DrillArgs) -> Result<()> {
    let request = CloneStackRequest {
        stack: args.stack,
        drill: true,
        at: args.at.map(Into::into),
        keep_failed: args.keep_failed,
        validate_only: args.dry_run,
        ..Default::default()
    };
    let Some(operation) = Box::pin(copies::run(app, request, "the drill")).await? else { return Ok(()) };
    // The drill has passed even if its result cannot be read.
    let recorded =
        app.api.explain_availability(&operation.target, None).await.ok().and_then(|one| one.drills);
    let result = recorded.map(|one| drills::describe(&one, text::now()).message);
    app.print_done(&operation, &result.unwrap_or_else(|| format!("{} passed the drill", operation.target)))
}
