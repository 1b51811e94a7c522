//! `skein volume restore`: restores one replica, or all replicas of a lost node.

mod loss;
pub mod node;

use std::time::SystemTime;

use clap::builder::NonEmptyStringValueParser;
use clap_complete::ArgValueCompleter;
use skein_output::{text, volume::short_id};
use skein_proto::v1::{RestoreVolumeBackupRequest, restore_volume_backup_response::News as RestoreNews};

use super::{
    ProgressMeter, ended_early,
    stack::{self, StackRestoreArgs},
};
use crate::{app::App, completion, failure::Result, time_argument};

/// Restore a replica's volumes from a backup, on the same node or another node
///
/// If a move has left an original that is newer than the latest backup, that
/// is restored instead; skein volume backups lists both.
///
/// The replica is stopped during the restore, unless --path names something
/// that is missing. The previous contents of the volumes are kept on the
/// node; skein volume ls shows where. A dump is instead loaded by the
/// running replica, which first dumps its current data into a backup of
/// SERVICE.before-restore.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
Examples:
  skein volume restore shop_db.1                             restore the latest backup
  skein volume restore shop_db.1 --at 2026-01-31T12:00:00Z   restore the latest backup as of that time
  skein volume restore shop_db.1 --to n3                     restore on n3 after losing the original node
  skein volume restore --node n1                             restore everything that was on the lost node n1
  skein volume restore shop_db.1 --into trial                restore into a new volume
  skein volume restore test_db.1 --from shop_db.1            restore into another service
  skein volume restore shop_db.1 --path conf/app.ini         restore one file
  skein volume restore shop_db.1 --cancel                    cancel a failed restore and use the volumes as they are")]
pub struct RestoreArgs {
    /// Replica to restore, such as db.1, or a stack, which takes only --at, --from and --yes
    #[arg(required_unless_present = "node", add = ArgValueCompleter::new(completion::instances))]
    pub replica: Option<String>,
    /// Restore all replicas of this lost node on other nodes
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    #[arg(conflicts_with_all = ["replica", "backup", "from", "into", "path", "volume"])]
    pub node: Option<String>,
    /// Node to restore the volumes on; the replica moves with them
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    pub to: Option<String>,
    /// Use the latest backup as of a UTC timestamp (2026-01-31T12:00:00Z) or a relative time (2h)
    #[arg(long, value_name = "TIME", value_parser = time_argument::utc)]
    pub at: Option<SystemTime>,
    /// Use the restore point with this ID or ID prefix
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    pub backup: Option<String>,
    /// Use a backup of another replica or stack
    #[arg(long, value_name = "REPLICA", value_parser = NonEmptyStringValueParser::new())]
    pub from: Option<String>,
    /// Use a backup of another cluster; skein volume backups --all-clusters -o wide shows the IDs
    #[arg(long, value_name = "ID")]
    pub from_cluster: Option<String>,
    /// Restore into a new volume, without affecting the replica
    #[arg(long, value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    pub into: Option<String>,
    /// Restore only this file or directory, relative to the volume
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub path: Option<String>,
    /// Restore only this volume of the backup
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub volume: Option<String>,
    /// Load a dump without saving the current data first
    #[arg(long, conflicts_with_all = ["node", "cancel"])]
    pub overwrite: bool,
    /// Cancel a failed restore and run the replica with the volumes in their current state
    #[arg(long, conflicts_with_all = ["to", "at", "backup", "node", "from", "from_cluster", "into", "path", "volume"])]
    pub cancel: bool,
    /// With --node or a stack, do not prompt before discarding the writes since the backups; only a terminal is prompted
    #[arg(short, long)]
    pub yes: bool,
}

impl RestoreArgs {
    fn suits_stack(&self) -> bool {
        let others = [&self.to, &self.backup, &self.from_cluster, &self.into, &self.path, &self.volume];
        !self.overwrite && others.iter().all(|one| one.is_none())
    }
}

pub async fn run(app: &App, args: &RestoreArgs) -> Result<()> {
    let target = args.replica.as_deref().unwrap_or_default();
    if args.cancel {
        app.api.release_volumes(target).await?;
        super::warn_of_unrestored(app, &[&service_of(app, target).await]).await;
        return app.report(&format!("{target} will use its volumes as they are\n"));
    }
    match &args.node {
        Some(name) => node::restore_node(app, args, name).await,
        None => match restore(app, args, target).await {
            Err(failure) if args.suits_stack() && stack::is_meant(app, target, &failure).await => {
                let args = StackRestoreArgs { at: args.at, from: args.from.clone(), yes: args.yes };
                Box::pin(stack::restore(app, target, &args, false)).await
            }
            result => result,
        },
    }
}

/// The name of the replica's service, which need not be deployed.
async fn service_of(app: &App, replica: &str) -> String {
    match replica.rsplit_once('.').filter(|(_, slot)| slot.parse::<u32>().is_ok()) {
        Some((service, _)) => service.to_owned(),
        None => app.api.instance(replica).await.map_or_else(|_| replica.to_owned(), |one| one.service_name),
    }
}

async fn restore(app: &App, args: &RestoreArgs, target: &str) -> Result<()> {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let request = RestoreVolumeBackupRequest {
        replica: target.to_owned(),
        node: text(&args.to),
        at: args.at.map(Into::into),
        backup_id: text(&args.backup),
        from_replica: text(&args.from),
        from_cluster: text(&args.from_cluster),
        new_volume: text(&args.into),
        path: text(&args.path),
        volume: text(&args.volume),
        to_any_node: false,
        overwrite: args.overwrite,
    };
    let mut answers = app.api.restore_volumes(request).await?;
    app.on_interrupt("the restore continues in the background; next: skein volume tasks".to_owned());
    let mut meter = ProgressMeter::new(&app.terminal);
    while let Some(answer) = answers.message().await? {
        match answer.news {
            Some(RestoreNews::Backup(backup)) => {
                let at =
                    text::instant(backup.created_at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default();
                let name = args.into.as_deref().unwrap_or(target);
                let age = text::age(backup.created_at.as_ref(), text::now());
                let loss = match args.path.as_ref().or(args.volume.as_ref()) {
                    _ if args.into.is_some() => String::new(),
                    Some(part) => format!("; only {part} returns to its state of {age} ago"),
                    None => format!(", without the writes of the last {age}"),
                };
                let point = match backup.node_volumes.as_slice() {
                    [] => format!("backup {} taken at {at}", short_id(&backup)),
                    volumes => format!("{} on {}, as of {at}", volumes.join(", "), backup.node),
                };
                app.terminal.note(&format!("restoring {name} from {point}{loss}"));
                if args.to.is_some() && args.into.is_none() {
                    app.terminal.note(
                        "Later writes are not included. To leave a healthy node, use skein volume move.",
                    );
                }
            }
            Some(RestoreNews::Progress(progress)) => meter.show(target, &progress),
            Some(RestoreNews::Restored(restored)) => {
                meter.clear();
                for volume in &restored.moved_aside {
                    let kind = if volume.starts_with('/') { "" } else { "volume " };
                    app.terminal.note(&format!(
                        "The replaced data is in {kind}{}.",
                        skein_output::text::printable(volume)
                    ));
                }
                restored.notes.iter().for_each(|note| app.terminal.print_stderr(note));
                let name = args.into.as_deref().unwrap_or(target);
                app.report(&format!("{name} restored on {}\n", restored.node))?;
                if args.into.is_none() {
                    let service = service_of(app, target).await;
                    app.terminal
                        .note(&format!("next: skein service ps {service} shows when the replica is ready"));
                }
                return Ok(());
            }
            None => {}
        }
    }
    Err(ended_early("skein volume tasks"))
}
