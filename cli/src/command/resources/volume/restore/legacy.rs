//! Restores a node one replica at a time, for masters before version 0.7 and for deployers, who cannot start operations.
//!
//! The loop ends with the CLI. See `node_restore` in `master/planner` for its successor.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use skein_common::Timestamp;
use skein_master_state::state::volumes::is_host_path_name;
use skein_output::{text, volume::replica as replica_name};
use skein_proto::v1::{DataKind, DataNeed, ListVolumeBackupsResponse, Node, NodeData, VolumeBackup};

use super::{
    RestoreArgs,
    loss::{confirm_loss, not_restored, report_remains, unsaved},
    restore,
};
use crate::{
    app::App,
    command::{each, resources::volume::warn},
    failure::Failure,
};

/// A backup that is dated further in the future was taken while a clock was wrong.
const CLOCK_TOLERANCE: Duration = Duration::from_mins(10);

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
pub(super) async fn restore_node(app: &App, args: &RestoreArgs, node: &str) -> Result<(), Failure> {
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
    warn(app, &warnings);
    let (all, mut failures) = (restorable(lost.clone(), &backups), Vec::new());
    let mut left = all.clone();
    let at = text::instant(args.at.map(Into::into).as_ref());
    let limit = at.unwrap_or_else(|| skein_os::clock::now() + CLOCK_TOLERANCE);
    let dates = all.iter().filter_map(|name| Some((name.as_str(), latest_backup(name, &backups, limit)?.0)));
    let saved: BTreeSet<_> = backups.iter().map(replica_name).collect();
    confirm_loss(app, args, &lost, dates.collect(), &saved & &all).await?;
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
    let rest = app.api.node(node).await?;
    let is_unsaved = failures.iter().any(|(name, failure)| failure.is_not_found() && !saved.contains(*name));
    let stranded: BTreeSet<_> =
        unsaved(&rest, saved).map(|data| &data.owner).filter(|name| !all.contains(*name)).collect();
    let count = failures.len() + stranded.len();
    report_remains(app, args, &lost, count == 0).await?;
    let lacks_backups = !stranded.is_empty() || is_unsaved;
    if count == 0 {
        Ok(())
    } else {
        Err(not_restored(count, all.len() + stranded.len(), lacks_backups.then_some(node)))
    }
}

/// The number of host paths on the node that are inside those of the replica.
fn inner_paths(node: &Node, replica: &str) -> usize {
    let is_inner = |inner: &&NodeData| {
        let mut own = node.data.iter().filter(|one| one.owner == replica && one.source != inner.source);
        own.any(|outer| Path::new(&inner.source).starts_with(&outer.source))
    };
    node.data.iter().filter(is_inner).count()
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
