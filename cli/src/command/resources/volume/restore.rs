//! `skein volume restore`: restores one replica, or all replicas of a lost node.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io::{self, IsTerminal as _},
    path::Path,
    time::{Duration, SystemTime},
};

use clap::builder::NonEmptyStringValueParser;
use clap_complete::ArgValueCompleter;
use skein_common::Timestamp;
use skein_master_state::state::volumes::is_host_path_name;
use skein_output::{
    text,
    volume::{replica as replica_name, short_id},
};
use skein_proto::v1::{
    DataKind, DataNeed, ListVolumeBackupsResponse, Node, NodeData, RestoreVolumeBackupRequest, VolumeBackup,
    restore_volume_backup_response::News as RestoreNews,
};

use super::{ProgressMeter, ended_early};
use crate::{
    app::App,
    command::each,
    completion,
    failure::Failure,
    legacy::{capabilities, instance_names},
    time_argument,
};

/// A backup that is dated further in the future was taken while a clock was wrong.
const CLOCK_TOLERANCE: Duration = Duration::from_mins(10);

/// Restore a replica's volumes from a backup, on the same node or another node
///
/// The replica is stopped during the restore. The previous contents of the
/// volumes are kept on the node; skein volume ls shows where. A dump is
/// instead loaded by the running replica, and overwrites its current data.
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
    /// Replica to restore, such as db.1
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
    /// Use the backup with this ID or ID prefix
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    pub backup: Option<String>,
    /// Use a backup of another replica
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
    /// Cancel a failed restore and run the replica with the volumes in their current state
    #[arg(long, conflicts_with_all = ["to", "at", "backup", "node", "from", "from_cluster", "into", "path", "volume"])]
    pub cancel: bool,
    /// With --node, do not prompt before discarding the writes since the backups; only a terminal is prompted
    #[arg(short, long)]
    pub yes: bool,
}

pub async fn run(app: &App, args: &RestoreArgs) -> Result<(), Failure> {
    let target = args.replica.as_deref().unwrap_or_default();
    if args.cancel {
        app.api.release_volumes(target).await?;
        super::warn_of_unrestored(app, &[&service_of(app, target).await]).await;
        return app.report(&format!("{target} will use its volumes as they are\n"));
    }
    if [&args.node, &args.from, &args.from_cluster, &args.into, &args.path, &args.volume]
        .iter()
        .any(|one| one.is_some())
    {
        capabilities::require_restore_options(app).await?;
    }
    match &args.node {
        Some(node) => restore_node(app, args, node).await,
        None => restore(app, args, target).await,
    }
}

/// The name of the replica's service, which need not be deployed.
async fn service_of(app: &App, replica: &str) -> String {
    match replica.rsplit_once('.').filter(|(_, slot)| slot.parse::<u32>().is_ok()) {
        Some((service, _)) => service.to_owned(),
        None => instance_names::find(&app.api, replica)
            .await
            .map_or_else(|_| replica.to_owned(), |one| one.service_name),
    }
}

async fn replicas_on(app: &App, node: &str) -> Result<BTreeSet<String>, Failure> {
    Ok(restorable(app.api.node(node).await?, &[]))
}

/// The replicas with named volumes on the node, and those whose other data there has backups.
fn restorable(node: Node, backups: &[VolumeBackup]) -> BTreeSet<String> {
    let others = node.data.into_iter().filter(|data| {
        let contains = |backup: &VolumeBackup| match data.kind() {
            DataKind::Volume => backup.volumes.contains(&data.source),
            DataKind::BindMount
                if backup.volumes.iter().any(|name| is_host_path_name(&backup.stack, name)) =>
            {
                true
            }
            _ => backup.volumes.is_empty(),
        };
        matches!(data.need(), DataNeed::InUse | DataNeed::Stopped)
            && backups.iter().any(|one| one.slot > 0 && contains(one) && replica_name(one) == data.owner)
    });
    node.local_volumes
        .into_iter()
        .map(|volume| volume.instance_name)
        .chain(others.map(|data| data.owner))
        .collect()
}

/// Replicas that share a volume move together, so one without a backup may leave the node with another one.
async fn restore_node(app: &App, args: &RestoreArgs, node: &str) -> Result<(), Failure> {
    let lost = app.api.node(node).await?;
    if lost.liveness() == skein_proto::v1::Liveness::Ready {
        return restore_rebuilt_node(app, args, node).await;
    }
    let is_empty =
        lost.local_volumes.is_empty() && lost.data.iter().all(|data| data.kind() == DataKind::PushedImage);
    let ListVolumeBackupsResponse { backups, warnings, .. } = if is_empty {
        ListVolumeBackupsResponse::default()
    } else {
        app.api.volume_backups("", false).await?
    };
    // A replica that has failed over without its host path is restored only by name.
    super::warn(app, &warnings);
    let (all, mut failures) = (restorable(lost.clone(), &backups), Vec::new());
    let mut left = all.clone();
    let at = text::instant(args.at.map(Into::into).as_ref());
    let limit = at.unwrap_or_else(|| skein_os::clock::now() + CLOCK_TOLERANCE);
    confirm_loss(app, args, &lost, &all, &backups, limit).await?;
    let mut order = restore_order(&all, &backups, limit);
    // The restore of a host path requires it to be vacant, so it precedes those inside it.
    order.sort_by_cached_key(|name| Reverse(inner_paths(&lost, name)));
    for name in order {
        if left.contains(name) {
            failures.extend(restore(app, args, name).await.err().map(|failure| (name, failure)));
            left = restorable(app.api.node(node).await?, &backups);
        }
    }
    failures.retain(|(name, failure)| left.contains(*name) || !failure.is_not_found());
    for (name, failure) in &failures {
        app.terminal.print_stderr(&format!("failed to restore {name}: {failure}"));
    }
    report_lost_homes(app, &lost).await?;
    let rest = app.api.node(node).await?;
    let undeployed = super::undeployed::suggest_restores(app, &rest, args.to.as_deref()).await?;
    let stranded: BTreeSet<_> =
        unsaved(&rest, &backups).map(|data| &data.owner).filter(|name| !all.contains(*name)).collect();
    let retry = if failures.is_empty() { "" } else { "\nnext: fix the causes above and retry" };
    let abandon = if stranded.is_empty() && !failures.iter().any(|(_, failure)| failure.is_not_found()) {
        String::new()
    } else {
        format!(
            "\nnext: for data without a backup, bring the node back, or give it up: skein node rm {node} --force"
        )
    };
    match failures.len() + stranded.len() {
        0 if !undeployed.is_empty() => Ok(()),
        0 => app.report(&format!("no replica depends on the volumes of {node}\n")),
        count => Err(Failure::Failed(format!(
            "{count} of {} replicas were not restored{retry}{abandon}",
            all.len() + stranded.len()
        ))),
    }
}

/// The node's data that numbered replicas need, and of whose users none has a backup.
fn unsaved<'a>(node: &'a Node, backups: &[VolumeBackup]) -> impl Iterator<Item = &'a NodeData> {
    let saved: BTreeSet<_> = backups.iter().map(replica_name).collect();
    node.data.iter().filter(move |data| {
        matches!(data.need(), DataNeed::InUse | DataNeed::Stopped)
            && data.owner.rsplit_once('.').is_some_and(|(_, slot)| slot.parse::<u32>().is_ok())
            && !node.data.iter().any(|other| other.source == data.source && saved.contains(&other.owner))
    })
}

/// The number of host paths on the node that are inside those of the replica.
fn inner_paths(node: &Node, replica: &str) -> usize {
    let is_inner = |inner: &&NodeData| {
        let mut own = node.data.iter().filter(|one| one.owner == replica && one.source != inner.source);
        own.any(|outer| Path::new(&inner.source).starts_with(&outer.source))
    };
    node.data.iter().filter(is_inner).count()
}

/// Shows which writes the restores discard, before any of them starts.
async fn confirm_loss(
    app: &App,
    args: &RestoreArgs,
    lost: &Node,
    replicas: &BTreeSet<String>,
    backups: &[VolumeBackup],
    limit: Timestamp,
) -> Result<(), Failure> {
    let (node, until) =
        (skein_output::node::name(lost), text::instant(lost.liveness_at.as_ref()).unwrap_or_else(text::now));
    for NodeData { source, owner, .. } in unsaved(lost, backups) {
        app.terminal.print_stderr(&text::printable(&format!("warning: {source} of {owner} has no backup")));
    }
    let spans = replicas.iter().filter_map(|name| {
        let (from, _) = latest_backup(name, backups, limit)?;
        let [start, end] = [from, until].map(text::rfc3339_seconds);
        Some(format!("  {name}: {}, from {start} to {end}", text::duration(until.since(from))))
    });
    let spans = Vec::from_iter(spans).join("\n");
    if spans.is_empty() {
        return Ok(());
    }
    app.terminal.print_stderr(&format!(
        "This discards the writes between each backup and the loss of {node}:\n{spans}"
    ));
    let prompts = !args.yes && io::stdin().is_terminal() && app.terminal.err_is_terminal;
    if prompts && !app.terminal.confirm("Restore?").await {
        return Err(Failure::Failed(format!("nothing was restored; the replicas keep waiting for {node}")));
    }
    Ok(())
}

/// Backups do not contain a project's checkout, and services that refer to the host still wait for their home.
async fn report_lost_homes(app: &App, lost: &Node) -> Result<(), Failure> {
    let (services, node) = (app.api.services(&[]).await?, skein_output::node::name(lost));
    let homes = services.iter().filter_map(|one| crate::images::spec_of(one)?.placement.home);
    let stacks: BTreeSet<_> =
        homes.filter(|home| home.is_on(&lost.id, node)).map(|home| home.stack).collect();
    for stack in stacks {
        app.terminal.note(&format!(
            "The home of {stack} was on {node}, so services that need other files of that host keep waiting. To give it \
             a new home, run skein compose up -d --move-home in a checkout on the node with its data."
        ));
    }
    Ok(())
}

/// The time of the replica's latest backup up to `limit`, and whether that is a dump.
fn latest_backup(replica: &str, backups: &[VolumeBackup], limit: Timestamp) -> Option<(Timestamp, bool)> {
    let own = backups.iter().filter(|backup| replica_name(backup) == replica);
    let dated = own.filter_map(|one| Some((text::instant(one.created_at.as_ref())?, one.volumes.is_empty())));
    dated.filter(|(at, _)| *at <= limit).max()
}

/// A shared volume is restored only once, so the replica with the latest backup comes first. Dumps, which contain no
/// volume, come after all others.
fn restore_order<'a>(
    replicas: &'a BTreeSet<String>,
    backups: &[VolumeBackup],
    limit: Timestamp,
) -> Vec<&'a String> {
    let mut order: Vec<_> = replicas.iter().collect();
    order.sort_by_cached_key(|name| {
        Reverse(latest_backup(name, backups, limit).map(|(at, is_dump)| (!is_dump, at)))
    });
    order
}

/// A new machine has the name of a lost one. Restores the replicas that have no data from their backups yet.
async fn restore_rebuilt_node(app: &App, args: &RestoreArgs, node: &str) -> Result<(), Failure> {
    let joined = app.api.node(node).await?;
    let (node, joined) = (skein_output::node::name(&joined), text::instant(joined.created_at.as_ref()));
    let mut backups = app.api.volume_backups("", false).await?.backups;
    let limit = Some(skein_os::clock::now() + CLOCK_TOLERANCE);
    let true_date =
        |backup: &VolumeBackup| text::instant(backup.created_at.as_ref()).filter(|at| Some(*at) <= limit);
    backups.sort_by_key(true_date);
    let mut latest: BTreeMap<_, _> = backups.iter().map(|backup| (replica_name(backup), backup)).collect();
    let (listed, services) = (app.api.volumes().await?, app.api.services(&[]).await?);
    let mut settled = BTreeSet::new();
    for other in &listed.unreached {
        settled.extend(replicas_on(app, &other.node).await?);
    }
    settled.extend(
        listed
            .volumes
            .into_iter()
            .chain(listed.host_paths)
            .filter(|one| one.last_backup_at.is_some())
            .flat_map(|one| one.replicas),
    );
    latest.retain(|name, backup| {
        backup.node == node
            && true_date(backup) < joined
            && !settled.contains(name)
            && services.iter().any(|service| skein_output::service::name(service) == backup.service)
    });
    if latest.is_empty() {
        return Err(Failure::Failed(format!(
            "{node} is up, and its volumes are newer than their backups\nnext: skein volume restore REPLICA --to NODE"
        )));
    }
    let args = &RestoreArgs { to: args.to.clone().or_else(|| Some(node.to_owned())), ..args.clone() };
    let mut names: Vec<_> = latest.keys().cloned().collect();
    // A dump needs a running container, which may depend on one of the other replicas. Each restore replaces a shared
    // volume, so its latest backup comes last.
    names.sort_by_key(|name| (latest[name].volumes.is_empty(), true_date(latest[name])));
    each(app, &names, |name| async move { restore(app, args, &name).await }).await.map(drop)
}

async fn restore(app: &App, args: &RestoreArgs, target: &str) -> Result<(), Failure> {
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
        to_any_node: args.node.is_some(),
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
                let loss = match args.into.is_none() && args.node.is_none() {
                    true => format!(
                        ", without the writes of the last {}",
                        text::age(backup.created_at.as_ref(), text::now())
                    ),
                    false => String::new(),
                };
                app.terminal
                    .note(&format!("restoring {name} from backup {} taken at {at}{loss}", short_id(&backup)));
                if args.to.is_some() && args.into.is_none() && args.node.is_none() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_volume_is_restored_from_its_latest_backup() {
        let backup = |(service, seconds, volumes): (&str, i64, usize)| VolumeBackup {
            service: service.to_owned(),
            slot: 1,
            created_at: Some(prost_types::Timestamp { seconds, nanos: 0 }),
            volumes: vec!["uploads".to_owned(); volumes],
            ..VolumeBackup::default()
        };
        let backups = [("api", 2, 1), ("db", 9, 0), ("worker", 1, 1), ("worker", 5, 1)].map(backup);
        let replicas = ["api.1", "cache.1", "db.1", "worker.1"].map(str::to_owned).into();
        let order = |ms| restore_order(&replicas, &backups, Timestamp::from_unix_ms(ms));
        assert_eq!(order(9_000), ["worker.1", "api.1", "db.1", "cache.1"]);
        assert_eq!(order(3_000)[0], "api.1");
    }

    #[test]
    fn a_lost_node_includes_the_replicas_whose_host_paths_were_dumped() {
        let data = ["db.1", "logs.1"].map(|owner| skein_proto::v1::NodeData {
            kind: DataKind::BindMount.into(),
            need: DataNeed::Stopped.into(),
            owner: owner.to_owned(),
            source: "/srv".to_owned(),
        });
        let dump = VolumeBackup { service: "db".to_owned(), slot: 1, ..VolumeBackup::default() };
        assert_eq!(
            Vec::from_iter(restorable(Node { data: data.into(), ..Node::default() }, &[dump])),
            ["db.1"]
        );
    }
}
