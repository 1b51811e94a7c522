//! `skein recovery`: inspects running containers after a restore, and resumes scheduling.
//!
//! See `skein-master restore` for the restore itself. The masters decide what happens to each instance.

mod rebuild;

use skein_common::event::EventReason;
use skein_output::text;
use skein_proto::v1::{FinishRecoveryRequest, Image, RecoveryAction, RecoveryFinding, Severity};

use crate::{app::App, failure::Result};

const NOT_OPEN: &str = "No recovery is in progress: the masters are operating normally.";

/// Finish a restore: adopt running containers and resume scheduling
///
/// After skein-master restore or recover, containers that were started after the backup are still running but are unknown to the
/// masters. The masters therefore do not start, stop or move anything until the recovery is finished. See
/// docs/recover/restore-cluster.md for the procedure.
#[derive(Debug, clap::Subcommand)]
pub enum RecoverySubcommand {
    /// List differences from the backup and how skein recovery finish would resolve them
    ///
    /// Containers that match the backup are not listed.
    #[command(visible_alias = "list", after_help = "Example:\n  skein recovery ls")]
    Ls,
    /// Adopt running containers into their services and finish the recovery
    ///
    /// The command fails if it would remove a container that does not belong to a known service, or open a route or
    /// port more widely than the nodes do now.
    #[command(after_help = "\
Examples:
  skein recovery finish
  skein recovery finish --discard   finish even if skein recovery ls shows that containers would be lost")]
    Finish {
        /// Finish even if containers would be lost
        #[arg(long)]
        discard: bool,
        /// Finish even if routes or ports would admit clients that the nodes now reject
        #[arg(long)]
        reopen: bool,
    },
    /// Make the tokens and console sessions of a restored state valid again
    ///
    /// A restore suspends them, because some may have been revoked since the backup. Review skein user ls and skein
    /// token ls, revoke those again, and then run this command as root on a master, during or after the recovery.
    #[command(after_help = "Example:\n  skein recovery confirm")]
    Confirm,
    Rebuild(rebuild::RebuildArgs),
}

pub async fn run(app: &App, command: RecoverySubcommand) -> Result<()> {
    match command {
        RecoverySubcommand::Ls => list(app).await,
        RecoverySubcommand::Finish { discard, reopen } => finish(app, discard, reopen).await,
        RecoverySubcommand::Rebuild(args) => Box::pin(rebuild::run(app, &args)).await,
        RecoverySubcommand::Confirm => {
            let count = app.api.confirm_tokens().await?;
            app.report(&format!("{} confirmed.\n", text::count(count as usize, "token")))
        }
    }
}

fn warn_of_suspended_tokens(app: &App, count: u32) {
    if count > 0 {
        app.warn(&format!(
            "the restore has suspended {}: as root on a master, review skein user ls and skein token ls, then \
             run skein recovery confirm",
            text::count(count as usize, "token")
        ));
    }
}

/// The pushed images and project files that services need, and no node has.
async fn missing_images(app: &App) -> Vec<Image> {
    let mut images = app.api.images(None).await.unwrap_or_default();
    images.retain(|image| !image.services.is_empty());
    // After a rebuild, only a rollback would use the lost version.
    let is_missing = |image: &&Image| {
        let mut versions =
            images.iter().filter(|other| other.name == image.name && other.stack == image.stack);
        let pushed = text::instant(image.pushed_at.as_ref());
        !versions.any(|other| !other.nodes.is_empty() && text::instant(other.pushed_at.as_ref()) >= pushed)
    };
    images.iter().filter(is_missing).cloned().collect()
}

async fn list(app: &App) -> Result<()> {
    let recovery = app.api.recovery().await?;
    app.print_list(&recovery.findings)?;
    warn_of_suspended_tokens(app, recovery.suspended_tokens);
    let Some(created) = text::instant(recovery.backup_created_at.as_ref()) else {
        app.terminal.note(NOT_OPEN);
        return Ok(());
    };
    for Image { name, services, stack, .. } in missing_images(app).await {
        app.warn(&format!(
            "no node has the pushed image {name} of {}: deploy stack {stack} again with --build",
            services.join(", ")
        ));
    }
    let backup = format!(
        "The restored state dates from {}. Scheduled runs that were due since then will be skipped.",
        text::rfc3339_seconds(created)
    );
    let next = if recovery.findings.iter().any(|one| one.needs_discard) {
        "Containers would be lost: resolve the issues listed above, then run skein recovery finish."
    } else if recovery.findings.iter().any(|one| one.action() == RecoveryAction::Reopen) {
        "Access would widen: deploy the current files of the services listed as reopen, then run skein recovery finish."
    } else {
        "next: skein recovery finish"
    };
    app.terminal.note(&format!("{backup}\n{next}"));
    Ok(())
}

async fn finish(app: &App, discard: bool, reopen: bool) -> Result<()> {
    let recovery = app.api.recovery().await?;
    let was_open = recovery.backup_created_at.is_some();
    let findings =
        app.api.finish_recovery(FinishRecoveryRequest { discard, reopen, resume_backups: false }).await?;
    warn_of_suspended_tokens(app, recovery.suspended_tokens);
    if was_open {
        // After a rebuild, this event says that volume backups wait for a confirmation.
        let events = app.api.events("cluster", 20).await.unwrap_or_default();
        let finished = events.iter().rfind(|one| one.reason == EventReason::RecoveryFinished.as_str());
        if let Some(event) = finished.filter(|one| one.severity() == Severity::Warning) {
            app.warn(&event.message);
        }
    }
    if !app.is_table() {
        return app.print_list(&findings);
    }
    if !was_open {
        app.terminal.note(NOT_OPEN);
        return Ok(());
    }
    let count = |action| findings.iter().filter(|one: &&RecoveryFinding| one.action() == action).count();
    app.report(&format!(
        "Recovery finished: {} adopted, {} removed, {} restarted.\n",
        text::count(count(RecoveryAction::Adopt), "instance"),
        count(RecoveryAction::Remove),
        count(RecoveryAction::Start),
    ))
}
