//! `skein volume`: lists, copies, backs up and restores volumes, showing progress.
//!
//! Invariant: Ctrl-C stops only the CLI. The cluster finishes any copy, backup or restore that it has started.

use std::time::SystemTime;

use clap_complete::ArgValueCompleter;
use skein_compose::suggest;
use skein_output::{
    text,
    volume::{replica, short_id},
};
use skein_proto::{
    convert::duration_from_wire,
    v1::{
        CopyVolumeRequest, Volume, VolumeCopied, VolumeProgress, copy_volume_response::News as CopyNews,
        create_volume_backup_response::News as BackupNews,
        restore_volume_backup_response::News as RestoreNews,
    },
};

use super::logs::parse_since;
use crate::{app::App, completion, failure::Failure, terminal::Terminal};

/// List, copy, back up and restore volumes
///
/// See docs/volume-backups.md for how to set up backups and run them nightly.
#[derive(Debug, clap::Subcommand)]
pub enum VolumeSubcommand {
    Ls(LsArgs),
    Inspect(InspectArgs),
    Rm(RmArgs),
    Copy(CopyArgs),
    Backup(BackupArgs),
    Backups(BackupsArgs),
    Restore(RestoreArgs),
}

/// List the volumes on all nodes
#[derive(Debug, clap::Args)]
#[command(visible_alias = "list", after_help = "Examples:\n  skein volume ls\n  skein volume ls --node n1")]
pub struct LsArgs {
    /// Show only volumes on this node
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    pub node: Option<String>,
}

/// Show detailed information about a volume
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein volume inspect shop_data")]
pub struct InspectArgs {
    #[command(flatten)]
    pub volume: VolumeArgs,
}

/// Delete a volume and its contents
///
/// A volume cannot be deleted while a container is using it or it holds a replica's data.
#[derive(Debug, clap::Args)]
#[command(visible_alias = "remove", after_help = "Example:\n  skein volume rm shop_data --node n1")]
pub struct RmArgs {
    #[command(flatten)]
    pub volume: VolumeArgs,
}

#[derive(Debug, clap::Args)]
pub struct VolumeArgs {
    /// Name of the volume
    pub name: String,
    /// Node that holds the volume; required if several nodes have a volume with this name
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    pub node: Option<String>,
}

/// Copy a volume to a new volume on the same node or another node
///
/// The data is transferred through the backup repository, which deduplicates it. If the volume was backed up recently,
/// only the changes are uploaded.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein volume copy shop_data shop_data_test              copy on the same node
  skein volume copy shop_data shop_data --to n3           copy to another node under the same name
  skein volume copy shop_data new_data --node n1 --to n3  select the source if several nodes have shop_data")]
pub struct CopyArgs {
    #[command(flatten)]
    pub volume: VolumeArgs,
    /// Name of the new volume
    pub new_name: String,
    /// Destination node [default: the node that holds the source volume]
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    pub to: Option<String>,
    /// Copy even if a running container is using the volume; files modified during the copy may be inconsistent
    #[arg(long)]
    pub while_used: bool,
}

/// Back up the volumes of one replica or of all replicas of a service
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein volume backup shop_db\n  skein volume backup shop_db.1")]
pub struct BackupArgs {
    /// Service, or a replica such as db.1
    #[arg(add = ArgValueCompleter::new(completion::services_and_instances))]
    pub target: String,
}

/// List volume backups, optionally for one service or replica
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein volume backups shop_db.1\n  skein volume backups -o wide")]
pub struct BackupsArgs {
    /// Service, or a replica such as db.1
    #[arg(default_value = "", hide_default_value = true, add = ArgValueCompleter::new(completion::services_and_instances))]
    pub target: String,
}

/// Restore a replica's volumes from a backup, on the same node or another node
///
/// The replica is stopped during the restore. The previous contents of the volumes are kept on the node; skein volume
/// ls shows where.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein volume restore shop_db.1                             restore the latest backup
  skein volume restore shop_db.1 --at 2026-01-31T12:00:00Z   restore the latest backup as of that time
  skein volume restore shop_db.1 --to n3                     restore on n3 after losing the original node
  skein volume restore shop_db.1 --cancel                    cancel a failed restore and use the volumes as they are")]
pub struct RestoreArgs {
    /// Replica to restore, such as db.1
    #[arg(add = ArgValueCompleter::new(completion::instances))]
    pub replica: String,
    /// Node to restore the volumes on; the replica moves with them
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    pub to: Option<String>,
    /// Use the latest backup as of a timestamp (2026-01-31T12:00:00Z) or a relative time (2h)
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    pub at: Option<SystemTime>,
    /// Use the backup with this ID or ID prefix
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    pub backup: Option<String>,
    /// Cancel a failed restore and run the replica with the volumes in their current state
    #[arg(long, conflicts_with_all = ["to", "at", "backup"])]
    pub cancel: bool,
}

/// # Errors
/// When the command fails.
pub async fn run(app: &App, command: VolumeSubcommand) -> Result<(), Failure> {
    match command {
        VolumeSubcommand::Ls(args) => list(app, args.node.as_deref()).await,
        VolumeSubcommand::Inspect(args) => app.print_one(&find(app, &args.volume).await?),
        VolumeSubcommand::Rm(args) => {
            let volume = find(app, &args.volume).await?;
            app.api.remove_volume(&volume.node, &volume.name).await?;
            app.report(&format!("{} removed from {}\n", volume.name, volume.node))
        }
        VolumeSubcommand::Copy(args) => copy(app, args).await,
        VolumeSubcommand::Backup(args) => back_up(app, &args.target).await,
        VolumeSubcommand::Backups(args) => app.print_list(&app.api.volume_backups(&args.target).await?),
        VolumeSubcommand::Restore(args) if args.cancel => {
            app.api.release_volumes(&args.replica).await?;
            app.report(&format!("{} will use its volumes as they are\n", args.replica))
        }
        VolumeSubcommand::Restore(args) => restore(app, &args).await,
    }
}

async fn list(app: &App, node: Option<&str>) -> Result<(), Failure> {
    let mut listed = app.api.volumes().await?;
    listed.volumes.retain(|volume| node.is_none_or(|node| volume.node == node));
    app.print_list(&listed.volumes)?;
    for unreached in listed.unreached.iter().filter(|one| node.is_none_or(|node| one.node == node)) {
        app.terminal.print_stderr(&format!(
            "Could not list volumes on {}: the node {}.",
            unreached.node, unreached.reason
        ));
    }
    Ok(())
}

async fn find(app: &App, args: &VolumeArgs) -> Result<Volume, Failure> {
    let listed = app.api.volumes().await?.volumes;
    let is_there = |volume: &&Volume| args.node.as_ref().is_none_or(|node| volume.node == *node);
    let mut found: Vec<_> = listed.iter().filter(is_there).filter(|one| one.name == args.name).collect();
    match (found.pop(), found.as_slice()) {
        (Some(only), []) => Ok(only.clone()),
        (Some(last), others) => {
            let nodes: Vec<_> = others.iter().copied().chain([last]).map(|one| one.node.as_str()).collect();
            let nodes = nodes.join(", ");
            Err(Failure::Usage(format!(
                "{} exists on multiple nodes ({nodes}); choose one with --node",
                args.name
            )))
        }
        (None, _) => {
            let meant = suggest::did_you_mean(&args.name, listed.iter().map(|volume| volume.name.as_str()));
            let meant = meant.map(|question| format!("\n{question}")).unwrap_or_default();
            Err(Failure::Failed(format!(
                "volume {} not found on any connected node{meant}\nnext: skein volume ls",
                args.name
            )))
        }
    }
}

async fn copy(app: &App, args: CopyArgs) -> Result<(), Failure> {
    let Volume { name, node, .. } = find(app, &args.volume).await?;
    let to_node = args.to.unwrap_or_else(|| node.clone());
    let look = format!("skein volume ls --node {to_node}");
    let (source, target) = (format!("{name} on {node}"), format!("{} on {to_node}", args.new_name));
    let (new_name, while_used) = (args.new_name, args.while_used);
    let request = CopyVolumeRequest { node, name, to_node, new_name, while_used };
    let mut answers = app.api.copy_volume(request).await?;
    app.on_interrupt(format!("the copy continues in the background; next: {look}"));
    let mut meter = ProgressMeter::new(&app.terminal);
    while let Some(answer) = answers.message().await? {
        match answer.news {
            Some(CopyNews::Saved(progress)) => meter.show(&format!("reading {source}"), &progress),
            Some(CopyNews::Written(progress)) => meter.show(&format!("writing {target}"), &progress),
            Some(CopyNews::Copied(VolumeCopied { volume, not_deleted })) => {
                meter.clear();
                if !not_deleted.is_empty() {
                    app.terminal.print_stderr(&format!(
                        "Could not delete the copy's temporary data ({not_deleted}); it remains in the \
                         repository until old backups are pruned"
                    ));
                }
                let volume = volume.unwrap_or_default();
                let size = text::bytes(volume.size_bytes.unwrap_or_default());
                return app.print_done(&volume, &format!("{source} copied to {target}: {size}"));
            }
            None => {}
        }
    }
    Err(ended_early(&format!("{look}; if the volume is missing, retry the command")))
}

async fn back_up(app: &App, target: &str) -> Result<(), Failure> {
    let mut answers = app.api.back_up_volumes(target).await?;
    app.on_interrupt(format!("the backup continues in the background; next: skein volume backups {target}"));
    let (mut meter, mut failures, mut count) = (ProgressMeter::new(&app.terminal), Vec::new(), 0);
    while let Some(answer) = answers.message().await? {
        let name = format!("{} on {}", answer.replica, answer.node);
        match answer.news {
            Some(BackupNews::Progress(progress)) => meter.show(&name, &progress),
            Some(BackupNews::Backup(backup)) => {
                count += 1;
                meter.clear();
                let (size, added) = (text::bytes(backup.size_bytes), text::bytes(backup.added_bytes));
                let sentence = format!("{name} backed up: {size} ({added} new) as {}", short_id(&backup));
                app.print_done(&backup, &sentence)?;
            }
            Some(BackupNews::Error(error)) => {
                count += 1;
                meter.clear();
                failures.push(format!("failed to back up {}: {error}", answer.replica));
            }
            None => {}
        }
    }
    match failures.as_slice() {
        [] if count == 0 => Err(ended_early(&format!("skein volume backups {target}"))),
        [] => Ok(()),
        [only] if count == 1 => Err(Failure::Failed(only.clone())),
        _ => {
            failures.iter().for_each(|failure| app.terminal.print_stderr(failure));
            Err(Failure::Failed(format!("{} of {count} backups failed", failures.len())))
        }
    }
}

async fn restore(app: &App, args: &RestoreArgs) -> Result<(), Failure> {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let (to, backup) = (text(&args.to), text(&args.backup));
    let mut answers = app.api.restore_volumes(&args.replica, &to, args.at, &backup).await?;
    app.on_interrupt(format!(
        "the restore continues in the background; next: skein explain instance {}",
        args.replica
    ));
    let mut meter = ProgressMeter::new(&app.terminal);
    while let Some(answer) = answers.message().await? {
        match answer.news {
            Some(RestoreNews::Backup(backup)) => {
                let at =
                    text::instant(backup.created_at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default();
                let name = replica(&backup);
                app.terminal
                    .note(&format!("restoring {name} from backup {} taken at {at}", short_id(&backup)));
            }
            Some(RestoreNews::Progress(progress)) => meter.show(&args.replica, &progress),
            Some(RestoreNews::Restored(restored)) => {
                meter.clear();
                for volume in &restored.moved_aside {
                    app.terminal.note(&format!("The replaced data is in volume {volume}."));
                }
                return app.report(&format!("{} restored on {}\n", args.replica, restored.node));
            }
            None => {}
        }
    }
    Err(ended_early(&format!("skein events --subject {}", args.replica)))
}

fn ended_early(next: &str) -> Failure {
    Failure::Failed(format!("the result is unknown because the leader changed\nnext: {next}"))
}

/// Shows a task's progress: as one updating line on a terminal, and otherwise as one line per 10%.
struct ProgressMeter<'a> {
    terminal: &'a Terminal,
    tenth: u64,
    is_drawn: bool,
}

impl<'a> ProgressMeter<'a> {
    const fn new(terminal: &'a Terminal) -> Self {
        Self { terminal, tenth: 0, is_drawn: false }
    }

    fn show(&mut self, name: &str, progress: &VolumeProgress) {
        let line = format!("{name}: {}", format_progress(progress));
        if self.terminal.quiet {
            return;
        }
        if self.terminal.err_is_terminal {
            self.is_drawn = true;
            return self.terminal.print_stderr_raw(&format!("\r{line}\x1b[K"));
        }
        let tenth = progress.done_bytes.saturating_mul(10).checked_div(progress.total_bytes).unwrap_or(0);
        if tenth != self.tenth {
            self.tenth = tenth;
            self.terminal.note(&line);
        }
    }

    fn clear(&mut self) {
        self.tenth = 0;
        if std::mem::take(&mut self.is_drawn) {
            self.terminal.print_stderr_raw("\r\x1b[K");
        }
    }
}

/// `1.2G of 7.3G, 85M/s, 72s left`
fn format_progress(progress: &VolumeProgress) -> String {
    let VolumeProgress { done_bytes: done, total_bytes: total, .. } = *progress;
    let elapsed = progress.elapsed.and_then(|elapsed| duration_from_wire("elapsed", elapsed).ok());
    let per_second = elapsed.map_or(0, |elapsed| {
        let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        done.saturating_mul(1_000).checked_div(millis).unwrap_or(0)
    });
    let mut text = text::bytes(done);
    if total > 0 {
        text.push_str(&format!(" of {}", text::bytes(total)));
    }
    if per_second > 0 {
        text.push_str(&format!(", {}/s", text::bytes(per_second)));
        if total > done {
            let left = std::time::Duration::from_secs((total - done).div_ceil(per_second));
            text.push_str(&format!(", {} left", text::duration(left)));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_has_speed_and_remaining_time() {
        let progress = |done_bytes, total_bytes, seconds| VolumeProgress {
            done_bytes,
            total_bytes,
            done_files: 1,
            elapsed: Some(prost_types::Duration { seconds, nanos: 0 }),
        };
        assert_eq!(format_progress(&progress(512 << 20, 2 << 30, 4)), "512M of 2G, 128M/s, 12s left");
        assert_eq!(format_progress(&progress(1 << 20, 0, 1)), "1M, 1M/s");
        assert_eq!(format_progress(&progress(0, 1 << 30, 0)), "0B of 1G");
        assert_eq!(format_progress(&progress(1 << 30, 1 << 30, 2)), "1G of 1G, 512M/s");
    }
}
