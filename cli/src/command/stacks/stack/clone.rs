//! `skein stack clone`.

use std::time::{Duration, SystemTime};

use clap_complete::ArgValueCompleter;
use skein_proto::{convert::duration_to_wire, v1::CloneStackRequest};

use crate::{app::App, completion, failure::Result, progress::copies, time_argument};

/// Start a sealed copy of a stack with its data
///
/// The copy has its own networks and volumes, publishes no ports, and reaches nothing outside itself. Use it with skein
/// exec and skein port-forward, and update it with skein compose -p NAME up. skein stack rm deletes it with its data.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein stack clone shop review --ttl 2d
  skein stack clone shop yesterday --at 24h")]
pub struct CloneArgs {
    /// Stack or Compose project to copy
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    source: String,
    /// Name of the copy
    name: String,
    /// Use the latest backups as of this time in UTC, or this long ago [default: a new backup]
    #[arg(long, value_name = "TIME", value_parser = time_argument::utc)]
    at: Option<SystemTime>,
    /// Delete the copy and its data after this time [default: never]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,
    /// Keep the copy if it does not start or its check fails
    #[arg(long)]
    keep_failed: bool,
    /// Show the steps without running them
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(app: &App, args: CloneArgs) -> Result<()> {
    let request = CloneStackRequest {
        stack: args.source,
        name: args.name,
        at: args.at.map(Into::into),
        ttl: args.ttl.map(duration_to_wire),
        keep_failed: args.keep_failed,
        validate_only: args.dry_run,
        ..Default::default()
    };
    let Some(operation) = Box::pin(copies::run(app, request, "the clone")).await? else { return Ok(()) };
    let copy = &operation.copy;
    app.print_done(&operation, &format!("{copy} is running as a sealed copy of {}", operation.target))?;
    app.terminal
        .note(&format!("next: skein port-forward {copy}_SERVICE PORT; to delete it, skein stack rm {copy}"));
    Ok(())
}
