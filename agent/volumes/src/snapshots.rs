//! Lists and deletes backups, which restic calls snapshots.
//!
//! A backup identifies its origin in fields that `restic snapshots` shows: the host is the node, and tags hold the
//! service and the replica. The content of a volume that is being copied has a separate tag instead and does not count
//! as a backup.
//!
//! Invariant: snapshots without these tags do not belong to Skein, and are neither listed nor deleted.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use rustic_core::{
    KeepOptions, PruneOptions, RusticResult,
    jiff::{Span, Zoned},
    repofile::{SnapshotFile, SnapshotId},
};
use skein_volumes_protocol::{Backup, BackupRetentionRules, Replica};

use crate::repository::{Repository, RepositoryOpener};

const SERVICE: &str = "service=";
const SLOT: &str = "replica=";
/// The tag of a backup that contains a command's output.
const CONTENT: &str = "dump";
/// The tag of a snapshot that exists only while a volume is copied. It must not collide with a user's tag.
pub(crate) const COPY: &str = "skein-volume-copy";
/// The maximum duration of a copy, in seconds. Older copies were left behind by a master that stopped.
const COPIED_WITHIN: i64 = 48 * 3600;
/// How many hours unreferenced data stays reusable, because copies and failed backups are often retried.
const REUSED_WITHIN: i64 = 24;

pub(crate) fn tags(Replica { service, slot, .. }: &Replica) -> String {
    format!("{SERVICE}{service},{SLOT}{slot}")
}

pub(crate) fn content_tags(replica: &Replica) -> String {
    format!("{},{CONTENT}", tags(replica))
}

/// Returns the path under which a command's output is stored in a backup.
pub(crate) fn content_path(Replica { service, slot, .. }: &Replica) -> PathBuf {
    PathBuf::from(format!("/{service}.{slot}.dump"))
}

/// Returns `None` for a snapshot that is not Skein's.
pub(crate) fn describe(snapshot: &SnapshotFile) -> Option<Backup> {
    let tag = |name| snapshot.tags.iter().find_map(|tag| tag.strip_prefix(name));
    let replica = Replica {
        service: tag(SERVICE)?.to_owned(),
        slot: tag(SLOT)?.parse().ok()?,
        node: snapshot.hostname.clone(),
        ..Replica::default()
    };
    Some(describe_as(replica, snapshot))
}

/// Describes a snapshot with the data of this replica.
pub(crate) fn describe_as(replica: Replica, snapshot: &SnapshotFile) -> Backup {
    let volumes = snapshot.paths.iter().filter_map(|path| path.strip_prefix('/').map(str::to_owned));
    let summary = snapshot.summary.as_ref();
    let took = summary.and_then(|summary| Duration::try_from_secs_f64(summary.backup_duration).ok());
    let created_at = u64::try_from(snapshot.time.timestamp().as_millisecond()).unwrap_or_default();
    Backup {
        id: snapshot.id.to_hex().as_str().to_owned(),
        created_at,
        replica,
        volumes: if is_content(snapshot) { Vec::new() } else { volumes.collect() },
        size_bytes: summary.map(|summary| summary.total_bytes_processed).unwrap_or_default(),
        added_bytes: summary.map(|summary| summary.data_added_packed).unwrap_or_default(),
        warnings: Vec::new(),
        took_ms: took.and_then(|took| u64::try_from(took.as_millis()).ok()).unwrap_or_default(),
    }
}

pub(crate) fn is_content(snapshot: &SnapshotFile) -> bool {
    snapshot.tags.contains(CONTENT)
}

/// Returns the single path of a saved command output.
pub(crate) fn saved_content(snapshot: &SnapshotFile) -> Option<&Path> {
    snapshot.paths.iter().next().map(Path::new)
}

/// Reads all snapshots. The first attempt fails if another node deletes one after they were listed.
pub(crate) fn all(repository: &Repository) -> RusticResult<Vec<SnapshotFile>> {
    repository.get_all_snapshots().or_else(|_| repository.get_all_snapshots())
}

/// Returns the backups, most recent first.
pub(crate) fn list(
    access: &RepositoryOpener,
    service: Option<&str>,
    slot: Option<u32>,
) -> Result<Vec<Backup>, String> {
    let Some(repository) = access.existing()? else { return Ok(Vec::new()) };
    let snapshots = all(&repository).map_err(|error| access.explain(&error))?;
    let mut backups: Vec<_> = snapshots.iter().filter_map(describe).collect();
    backups.retain(|Backup { replica, .. }| {
        service.is_none_or(|service| replica.service == service)
            && slot.is_none_or(|slot| replica.slot == slot)
    });
    backups.sort_unstable_by_key(|backup| std::cmp::Reverse(backup.created_at));
    Ok(backups)
}

/// Applies the retention policy, and returns the service's remaining backups.
pub(crate) fn prune(
    access: &RepositoryOpener,
    service: &str,
    keep: BackupRetentionRules,
) -> Result<Vec<Backup>, String> {
    let Some(repository) = access.existing()? else { return Ok(Vec::new()) };
    let _turn = access.lock()?;
    let pruned = || -> RusticResult<()> {
        let snapshots = all(&repository)?;
        let mut unneeded = ended_copies(&snapshots, None, &Zoned::now());
        unneeded.extend(self::unneeded(snapshots, service, keep)?);
        if !unneeded.is_empty() {
            repository.delete_snapshots(&unneeded)?;
        }
        delete_unused_data(&repository)
    };
    pruned().map_err(|error| access.explain(&error))?;
    access.remove_abandoned();
    list(access, Some(service), None)
}

/// Deletes the content of a finished copy, and any left over from earlier copies.
pub(crate) fn delete_copy(access: &RepositoryOpener, id: &str) -> Result<(), String> {
    let Some(repository) = access.existing()? else { return Ok(()) };
    let deleted = || -> RusticResult<()> {
        let ended = ended_copies(&all(&repository)?, Some(id), &Zoned::now());
        if ended.is_empty() { Ok(()) } else { repository.delete_snapshots(&ended) }
    };
    deleted().map_err(|error| access.explain(&error))
}

/// Returns the copy with this id, and copies that are too old to still be in progress.
fn ended_copies(snapshots: &[SnapshotFile], id: Option<&str>, now: &Zoned) -> Vec<SnapshotId> {
    let age = |copy: &SnapshotFile| now.timestamp().as_second() - copy.time.timestamp().as_second();
    let copies = snapshots.iter().filter(|snapshot| snapshot.tags.contains(COPY));
    let ended = copies.filter(|copy| id == Some(copy.id.to_hex().as_str()) || age(copy) > COPIED_WITHIN);
    ended.map(|copy| copy.id).collect()
}

fn unneeded(
    snapshots: Vec<SnapshotFile>,
    service: &str,
    keep: BackupRetentionRules,
) -> RusticResult<Vec<SnapshotId>> {
    if keep == BackupRetentionRules::default() {
        return Ok(Vec::new());
    }
    let mut replicas: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for snapshot in snapshots {
        let Some(Backup { replica, .. }) = describe(&snapshot).filter(|one| one.replica.service == service)
        else {
            continue;
        };
        // A global service has different data on each node.
        let node = if replica.slot == 0 { replica.node } else { String::new() };
        replicas.entry((replica.slot, node)).or_default().push(snapshot);
    }
    let (rules, now, mut unneeded) = (rules(keep), Zoned::now(), Vec::new());
    for snapshots in replicas.into_values() {
        let judged = rules.apply(snapshots, &now)?;
        unneeded.extend(judged.into_iter().filter(|one| !one.keep).map(|one| one.snapshot.id));
    }
    Ok(unneeded)
}

fn rules(keep: BackupRetentionRules) -> KeepOptions {
    let rule = |count: u32| (count > 0).then(|| i32::try_from(count).unwrap_or(i32::MAX));
    KeepOptions::default()
        .keep_last(rule(keep.last))
        .keep_daily(rule(keep.daily))
        .keep_weekly(rule(keep.weekly))
        .keep_monthly(rule(keep.monthly))
}

/// Data that is no longer used is first marked, and deleted by a prune at least 23 hours later. A backup that runs at
/// the same time may still refer to it.
fn delete_unused_data(repository: &Repository) -> RusticResult<()> {
    let options = PruneOptions::default().keep_pack(Span::new().hours(REUSED_WITHIN));
    let plan = repository.prune_plan(&options)?;
    repository.prune(&options, plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(at: &str, node: &str, slot: u32, number: u64) -> SnapshotFile {
        let replica =
            Replica { service: "shop_db".to_owned(), slot, node: node.to_owned(), ..Replica::default() };
        SnapshotFile {
            time: at.parse().unwrap(),
            hostname: node.to_owned(),
            tags: tags(&replica).parse().unwrap(),
            paths: "/data".parse().unwrap(),
            id: format!("{number:064x}").parse().unwrap(),
            ..SnapshotFile::default()
        }
    }

    fn numbers(unneeded: Vec<SnapshotId>) -> Vec<u32> {
        let mut numbers: Vec<_> =
            unneeded.iter().map(|id| u32::from_str_radix(&id.to_hex().as_str()[56..], 16).unwrap()).collect();
        numbers.sort_unstable();
        numbers
    }

    #[test]
    fn retention_applies_per_replica_of_one_service() {
        let all = || {
            let mut other = snapshot("2026-03-01T01:00:00+00:00[UTC]", "n1", 1, 9);
            other.tags = "service=shop_web,replica=1".parse().unwrap();
            vec![
                snapshot("2026-03-01T01:00:00+00:00[UTC]", "n1", 1, 1),
                snapshot("2026-03-02T01:00:00+00:00[UTC]", "n1", 1, 2),
                snapshot("2026-03-02T09:00:00+00:00[UTC]", "n2", 1, 3),
                snapshot("2026-03-01T01:00:00+00:00[UTC]", "n1", 2, 4),
                other,
            ]
        };
        let (last, daily) = (
            BackupRetentionRules { last: 1, ..BackupRetentionRules::default() },
            BackupRetentionRules { daily: 2, ..BackupRetentionRules::default() },
        );
        for (keep, expected) in
            [(last, vec![1, 2]), (daily, vec![2]), (BackupRetentionRules::default(), vec![])]
        {
            assert_eq!(numbers(unneeded(all(), "shop_db", keep).unwrap()), expected, "{keep:?}");
        }
    }

    #[test]
    fn retention_applies_per_node_for_a_global_service() {
        let at = "2026-03-01T01:00:00+00:00[UTC]";
        let all = vec![snapshot(at, "n1", 0, 1), snapshot(at, "n2", 0, 2)];
        assert_eq!(
            numbers(
                unneeded(all, "shop_db", BackupRetentionRules { last: 1, ..BackupRetentionRules::default() })
                    .unwrap()
            ),
            Vec::<u32>::new()
        );
    }

    #[test]
    fn copy_snapshots_are_not_backups_and_expire() {
        let copy =
            |at: &str, number| SnapshotFile { tags: COPY.parse().unwrap(), ..snapshot(at, "n1", 1, number) };
        let old = "2026-03-01T01:00:00+00:00[UTC]";
        let all = vec![
            copy(old, 1),
            copy("2026-03-03T00:59:00+00:00[UTC]", 2),
            copy("2026-03-03T00:58:00+00:00[UTC]", 3),
            snapshot(old, "n1", 1, 4),
        ];
        assert_eq!(all.iter().filter_map(describe).count(), 1);
        let ended = |id: Option<u32>, now: &str| {
            let id = id.map(|number| format!("{number:064x}"));
            numbers(ended_copies(&all, id.as_deref(), &now.parse().unwrap()))
        };
        let now = "2026-03-03T01:00:00+00:00[UTC]";
        assert_eq!(ended(None, now), Vec::<u32>::new(), "all may be under way");
        assert_eq!(ended(Some(2), now), [2]);
        assert_eq!(ended(Some(4), now), Vec::<u32>::new(), "a backup of a replica stays");
        assert_eq!(ended(Some(2), "2026-03-03T01:01:00+00:00[UTC]"), [1, 2]);
        let keep = BackupRetentionRules { last: 1, ..BackupRetentionRules::default() };
        assert_eq!(numbers(unneeded(all, "shop_db", keep).unwrap()), Vec::<u32>::new());
    }

    #[test]
    fn foreign_snapshots_are_ignored() {
        let mut foreign = snapshot("2026-03-01T01:00:00+00:00[UTC]", "n1", 1, 1);
        assert_eq!(describe(&foreign).unwrap().volumes, ["data"]);
        foreign.tags = "mine".parse().unwrap();
        assert_eq!(describe(&foreign), None);
    }
}
