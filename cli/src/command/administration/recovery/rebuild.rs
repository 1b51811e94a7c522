//! `skein recovery rebuild`: restores all data on the new machines of a lost cluster.
//!
//! Invariant: a replica stays stopped until it has its data, so this command and `up` can run in either order.

use std::collections::BTreeSet;

use skein_output::text::printable;
use skein_proto::v1::{FinishRecoveryRequest, Liveness, RestoreNodeRequest};

use super::{missing_images, warn_of_suspended_tokens};
use crate::{app::App, command::resources::volume::restore::node::follow, failure::Result};

/// Restore all data after skein cluster create --restore-from or skein init --restore-from
///
/// Finishes the recovery, restores the latest backup of every replica that was on a lost machine, and resumes the
/// backups. It lists the projects that need skein compose up, because backups contain no images or project files. The
/// masters run the restores, and the command is safe to repeat.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein recovery rebuild
  skein recovery rebuild --rehearsal   the original cluster still runs")]
pub struct RebuildArgs {
    /// Write nothing to the backup location, because the original cluster still uses it
    #[arg(long)]
    rehearsal: bool,
    /// Do not ask whether the original cluster is gone; only a terminal is prompted
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(app: &App, args: &RebuildArgs) -> Result<()> {
    let prompts = !args.yes && !args.rehearsal && app.terminal.can_prompt();
    if prompts && !app.terminal.confirm("This cluster takes over the backups. Is the original gone?").await {
        return Err(failed!("nothing was changed\nnext: skein recovery rebuild --rehearsal"));
    }
    let listed = app.api.volume_backups("", false).await?;
    for (location, cause) in &listed.unreadable_locations {
        app.warn(&printable(&format!("cannot read {location}: {cause}")));
    }
    if listed.backups.is_empty() && !listed.unreadable_locations.is_empty() {
        return Err(failed!("no backup was found\nnext: fix the cause, and repeat this command"));
    }
    app.api
        .finish_recovery(FinishRecoveryRequest { resume_backups: !args.rehearsal, ..Default::default() })
        .await?;
    warn_of_suspended_tokens(app, app.api.recovery().await?.suspended_tokens);

    let images = missing_images(app).await;
    let mut stacks: BTreeSet<_> = images.iter().map(|image| image.stack.clone()).collect();
    let mut blocked: BTreeSet<_> = images.into_iter().flat_map(|image| image.services).collect();
    // A home is a checkout on a lost machine.
    for spec in app.api.services(&[]).await?.iter().filter_map(crate::images::spec_of) {
        if let Some(home) = spec.placement.home {
            stacks.insert(home.stack);
            blocked.insert(spec.name);
        }
    }
    // Only a running container can load a dump.
    let awaits_up = listed.backups.iter().any(|one| one.volumes.is_empty() && blocked.contains(&one.service));
    let outcome = restore_nodes(app, !awaits_up).await;
    for stack in &stacks {
        app.terminal.print_stderr(&format!(
            "next: backups lack the images and files of {stack}: run skein compose -p {stack} up -d --build in its \
             directory, or deploy the stack again with --build"
        ));
    }
    outcome?;
    app.report(if awaits_up {
        "the restores have started, and wait up to an hour for that deployment; see skein operation ls\n"
    } else {
        "the latest backups are restored; skein service ls shows any replica that waits because it has none\n"
    })
}

/// Starts all restores before it waits for one, because a replica may depend on those of another node.
async fn restore_nodes(app: &App, waits: bool) -> Result<()> {
    let (mut operations, mut outcome) = (Vec::new(), Ok(()));
    for node in app.api.nodes().await?.into_iter().filter(|node| node.liveness() == Liveness::Ready) {
        let request = RestoreNodeRequest { node: node.id, if_needed: true, ..Default::default() };
        match app.api.restore_node(request).await {
            Ok(operation) => operations.extend(Some(operation).filter(|one| waits && !one.id.is_empty())),
            Err(failure) => outcome = outcome.and(Err(failure)),
        }
    }
    let mut failures = 0;
    for operation in operations {
        failures += skein_output::operation::unsuccessful(&follow(app, operation).await?).count();
    }
    outcome?;
    match failures {
        0 => Ok(()),
        count => Err(failed!(
            "{count} replicas were not restored, and keep waiting\nnext: fix the causes above, and repeat this command"
        )),
    }
}
