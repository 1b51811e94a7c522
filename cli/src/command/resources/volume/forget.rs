//! `skein volume forget`: deletes backups that are no longer needed.

use skein_proto::v1::ForgetVolumeBackupsRequest;

use crate::{app::App, failure::Result};

/// Delete all backups of a service that is no longer backed up
///
/// Backups outlive their service, and count toward the disk budget until you delete them. This cannot be undone.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
#[command(
    after_help = "Examples:\n  skein volume forget review-12_db\n  skein volume forget --cluster-repository"
)]
pub struct ForgetArgs {
    /// Service that was removed, or has x-skein.backup: false
    pub service: Option<String>,
    /// Delete all backups that are stored on the nodes, after a change to another location
    #[arg(long)]
    pub cluster_repository: bool,
}

pub(super) async fn run(app: &App, args: ForgetArgs) -> Result<()> {
    let ForgetArgs { service, cluster_repository } = args;
    let which = service.as_ref().map_or_else(|| "on the nodes".to_owned(), |name| format!("of {name}"));
    let request = ForgetVolumeBackupsRequest { service: service.unwrap_or_default(), cluster_repository };
    let mut responses = app.api.forget_volume_backups(request).await?;
    app.on_interrupt("the deletion continues in the background; next: skein volume tasks".to_owned());
    responses.message().await?.ok_or_else(|| super::ended_early("skein volume tasks"))?;
    app.report(&format!("the backups {which} were deleted\n"))
}
