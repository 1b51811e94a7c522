//! Decides which snapshots have expired.
//!
//! Invariant: pure. A backup is never deleted in favor of one that is incomplete, empty, dated in the future, or owned
//! by another cluster or stack. Nor does the last one before a loss of data expire.

use std::collections::{BTreeMap, BTreeSet};

use rustic_core::{
    KeepOptions, RusticResult,
    jiff::Zoned,
    repofile::{SnapshotFile, SnapshotId},
};
use skein_volumes_protocol::{BackupRetentionRules, BackupScope, Replica};

use crate::{
    content_summary::ContentSummary,
    snapshots::{COPY, describe, paths_with_data},
};

/// The maximum duration of a copy, in seconds. Older copies were left behind by a master that stopped.
const COPIED_WITHIN: i64 = 48 * 3600;

/// Which backups of a service are kept.
#[derive(Debug, Clone, Default)]
pub(crate) struct RetentionPolicy {
    pub(crate) service: String,
    pub(crate) keep: BackupRetentionRules,
    pub(crate) scope: BackupScope,
    pub(crate) protected: Vec<String>,
    /// Whether even the last backup before a loss expires, because new backups need its space.
    pub(crate) ignores_losses: bool,
}

impl RetentionPolicy {
    /// Returns the backups and leftover copies to delete.
    pub(crate) fn expired(
        &self,
        snapshots: &[SnapshotFile],
        is_damaged: impl Fn(&SnapshotId) -> bool,
        now: &Zoned,
    ) -> RusticResult<Vec<SnapshotId>> {
        let mut expired = ended_copies(snapshots, None, now);
        let applies = |snapshot: &SnapshotFile| {
            self.keep != BackupRetentionRules::default()
                && describe(snapshot).is_some_and(|backup| backup.replica.service == self.service)
        };
        for all in series(snapshots, &self.scope).into_iter().filter(|all| all.first().is_some_and(applies)) {
            let good: Vec<_> =
                all.iter().filter(|one| !is_damaged(&one.id) && one.time <= *now).cloned().collect();
            let mut kept = BTreeSet::new();
            // A damaged backup stays for its usual time, because most of its files may still be readable.
            for candidates in [&all, &good] {
                let judged = rules(self.keep).apply(candidates.clone(), now)?;
                kept.extend(judged.into_iter().filter(|one| one.keep).map(|one| one.snapshot.id));
                kept.extend(latest_with_data(candidates));
            }
            if !self.ignores_losses {
                kept.extend(before_losses(&good));
            }
            expired.extend(all.iter().map(|one| one.id).filter(|id| !kept.contains(id)));
        }
        let protected = snapshots.iter().filter(|one| self.protected.contains(&crate::snapshots::id(one)));
        protected.for_each(|one| expired.retain(|id| *id != one.id));
        Ok(expired)
    }
}

/// Groups the backups in the scope by replica, most recent first.
pub(crate) fn series(snapshots: &[SnapshotFile], scope: &BackupScope) -> Vec<Vec<SnapshotFile>> {
    let mut snapshots: Vec<_> = snapshots.iter().collect();
    snapshots.sort_by(|a, b| b.time.cmp(&a.time));
    let (mut series, mut stacks) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, String>::new());
    for snapshot in snapshots {
        let Some(backup) = describe(snapshot).filter(|backup| scope.contains(backup)) else { continue };
        let Replica { service, slot, node, cluster, stack } = backup.replica;
        // Version 0.2 recorded no stack. Its backups belong to the stack of the service's next backup.
        let owner = stacks.entry(service.clone()).or_default();
        if !cluster.is_empty() {
            *owner = stack;
        }
        // A global service has different data on each node.
        let node = if slot == 0 { node } else { String::new() };
        series.entry((owner.clone(), service, slot, node)).or_default().push(snapshot.clone());
    }
    series.into_values().collect()
}

/// Returns the latest backup in which each volume, or the dump, was not empty.
fn latest_with_data(latest_first: &[SnapshotFile]) -> impl Iterator<Item = SnapshotId> {
    let mut latest = BTreeMap::new();
    for snapshot in latest_first {
        for path in paths_with_data(snapshot) {
            latest.entry(path).or_insert(snapshot.id);
        }
    }
    latest.into_values()
}

/// Returns the last backups of data that a volume seems to have lost. An emptied directory rarely stays empty, because
/// applications initialize their files.
fn before_losses(latest_first: &[SnapshotFile]) -> BTreeSet<SnapshotId> {
    let mut histories = BTreeMap::<_, Vec<_>>::new();
    for snapshot in latest_first {
        for path in paths_with_data(snapshot) {
            let content = ContentSummary::read(snapshot, path);
            histories.entry(path).or_default().extend(content.map(|content| (snapshot, content)));
        }
    }
    let mut kept = BTreeSet::new();
    for ((_, current), earlier) in histories.values().filter_map(|history| history.split_first()) {
        // None of its files is left, and the new ones have not outgrown them.
        let is_replaced = |(snapshot, content): &&(&SnapshotFile, ContentSummary)| {
            snapshot.time.timestamp().as_millisecond() < current.oldest && content.bytes >= current.bytes
        };
        // The latest may be from the middle of a deletion, or from between two losses.
        let lost =
            earlier.iter().filter(|one| is_replaced(one) || one.1.bytes > current.bytes.saturating_mul(2));
        let largest = lost.rev().max_by_key(|(_, content)| content.bytes);
        kept.extend(
            earlier.iter().find(is_replaced).into_iter().chain(largest).map(|(snapshot, _)| snapshot.id),
        );
        // Each of these has over twice the size of the next, so together they are less than twice the largest.
        let mut bytes = current.bytes;
        for (snapshot, content) in earlier {
            if content.bytes > bytes.saturating_mul(2) {
                bytes = content.bytes;
                kept.insert(snapshot.id);
            }
        }
    }
    kept
}

/// Returns the copy with this id, and copies that are too old to still be in progress.
pub(crate) fn ended_copies(snapshots: &[SnapshotFile], id: Option<&str>, now: &Zoned) -> Vec<SnapshotId> {
    let age = |copy: &SnapshotFile| now.timestamp().as_second() - copy.time.timestamp().as_second();
    let copies = snapshots.iter().filter(|snapshot| snapshot.tags.contains(COPY));
    let ended = copies.filter(|copy| id == Some(copy.id.to_hex().as_str()) || age(copy) > COPIED_WITHIN);
    ended.map(|copy| copy.id).collect()
}

fn rules(keep: BackupRetentionRules) -> KeepOptions {
    let rule = |count: u32| (count > 0).then(|| i32::try_from(count).unwrap_or(i32::MAX));
    KeepOptions::default()
        .keep_last(rule(keep.last))
        .keep_daily(rule(keep.daily))
        .keep_weekly(rule(keep.weekly))
        .keep_monthly(rule(keep.monthly))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshots::{mark_empty, tags};

    fn now() -> Zoned {
        "2026-03-03T01:00:00+00:00[UTC]".parse().unwrap()
    }

    fn unneeded(
        all: Vec<SnapshotFile>,
        service: &str,
        keep: BackupRetentionRules,
    ) -> RusticResult<Vec<SnapshotId>> {
        RetentionPolicy { service: service.to_owned(), keep, ..RetentionPolicy::default() }.expired(
            &all,
            |_| false,
            &now(),
        )
    }

    fn keep_one() -> RetentionPolicy {
        RetentionPolicy {
            service: "shop_db".to_owned(),
            keep: BackupRetentionRules { last: 1, ..BackupRetentionRules::default() },
            scope: BackupScope { cluster: "own".to_owned(), untagged_since: 0 },
            ..RetentionPolicy::default()
        }
    }

    /// The snapshot's number is its hour.
    fn owned(hour: u64, cluster: &str, stack: &str) -> SnapshotFile {
        let plain = snapshot(&format!("2026-03-01T{hour:02}:00:00+00:00[UTC]"), "n1", 1, hour);
        let replica = Replica {
            cluster: cluster.to_owned(),
            stack: stack.to_owned(),
            ..describe(&plain).unwrap().replica
        };
        SnapshotFile { tags: tags(&replica), ..plain }
    }

    fn snapshot(at: &str, node: &str, slot: u32, number: u64) -> SnapshotFile {
        let replica =
            Replica { service: "shop_db".to_owned(), slot, node: node.to_owned(), ..Replica::default() };
        SnapshotFile {
            time: at.parse().unwrap(),
            hostname: node.to_owned(),
            tags: tags(&replica),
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
    fn only_backups_of_the_same_cluster_and_stack_replace_each_other() {
        let all = [
            owned(1, "", ""),
            owned(2, "", ""),
            owned(3, "trial", "shop"),
            owned(4, "own", "shop"),
            owned(5, "own", "shop"),
            owned(6, "trial", "shop"),
            owned(7, "own", ""),
        ];
        let mut policy = keep_one();
        let expired = |policy: &RetentionPolicy| numbers(policy.expired(&all, |_| false, &now()).unwrap());
        assert_eq!(expired(&policy), [1, 2, 4]);
        policy.scope.untagged_since = describe(&all[1]).unwrap().created_at;
        assert_eq!(expired(&policy), [2, 4], "the first backup is older than the cluster");
        policy.protected.push(describe(&all[3]).unwrap().id);
        assert_eq!(expired(&policy), [2]);
    }

    #[test]
    fn a_worse_backup_does_not_replace_a_good_one() {
        let expired = |change: fn(&mut SnapshotFile), is_damaged: bool| {
            let mut all = [1, 2, 3].map(|hour| owned(hour, "own", "shop"));
            change(&mut all[2]);
            numbers(keep_one().expired(&all, |id| is_damaged && *id == all[2].id, &now()).unwrap())
        };
        assert_eq!(expired(|_| (), false), [1, 2]);
        assert_eq!(expired(|_| (), true), [1]);
        assert_eq!(expired(|latest| mark_empty(latest, "data"), false), [1]);
        assert_eq!(expired(|latest| latest.summary = Some(Default::default()), false), [1], "0 bytes");
        assert_eq!(expired(|latest| latest.paths = "/logs".parse().unwrap(), false), [1]);
        assert_eq!(expired(|latest| latest.time = now().tomorrow().unwrap(), false), [1]);
    }

    #[test]
    fn the_last_backup_before_a_loss_stays() {
        // Each hourly backup has a size, and the first backup that contained its oldest file.
        for (case, history, expected) in [
            ("ordinary changes", [(90, 0), (99, 0), (70, 0), (60, 0)], vec![3]),
            ("a few files are left", [(99, 0), (90, 0), (5, 0), (6, 0)], vec![1, 3]),
            ("the rest shrinks too", [(99, 0), (90, 0), (9, 0), (1, 0)], vec![1, 2, 3]),
            ("empty, then a stray file", [(99, 0), (90, 0), (0, 2), (1, 3)], vec![1, 3]),
            ("initialized again", [(45, 0), (45, 0), (40, 2), (41, 2)], vec![1, 3]),
            ("the new data has outgrown it", [(45, 0), (45, 0), (40, 2), (46, 2)], vec![3]),
            ("the disk is back", [(90, 0), (90, 0), (1, 2), (90, 0)], vec![3]),
            ("every write replaces the only file", [(43, 0), (42, 1), (41, 2), (40, 3)], vec![0, 2, 3]),
            ("initialized twice", [(45, 0), (45, 0), (40, 2), (40, 3)], vec![1, 2, 3]),
        ] {
            let mut all = Vec::new();
            for (hour, (bytes, since)) in (0..).zip(history) {
                let mut backup = owned(hour, "own", "shop");
                let oldest = owned(since, "own", "shop").time.timestamp().as_millisecond() - 1;
                ContentSummary { bytes, oldest }.write(&mut backup, "data");
                all.push(backup);
                let expired = keep_one().expired(&all, |_| false, &now()).unwrap();
                all.retain(|one| !expired.contains(&one.id));
            }
            assert_eq!(numbers(all.iter().map(|one| one.id).collect()), expected, "{case}");
        }
    }

    #[test]
    fn foreign_snapshots_are_ignored() {
        let mut foreign = snapshot("2026-03-01T01:00:00+00:00[UTC]", "n1", 1, 1);
        assert_eq!(describe(&foreign).unwrap().volumes, ["data"]);
        foreign.tags = "mine".parse().unwrap();
        assert_eq!(describe(&foreign), None);
    }
}
