//! Describes and lists backups, which restic calls snapshots.
//!
//! A backup identifies its origin in fields that `restic snapshots` shows: the host is the node, and tags hold the
//! cluster, the stack, the service and the replica. The content of a volume that is being copied has a separate tag
//! instead and does not count as a backup.
//!
//! Invariant: snapshots without these tags do not belong to Skein, and are neither listed nor deleted.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use rustic_core::{
    RusticResult, StringList,
    jiff::Timestamp,
    repofile::{SnapshotFile, SnapshotId},
};
use skein_volumes_protocol::{Backup, Replica};

use crate::repository::{Repository, retry_if_deleted};

const SERVICE: &str = "service=";
const SLOT: &str = "replica=";
const CLUSTER: &str = "cluster=";
const STACK: &str = "stack=";
const POINT: &str = "point=";
/// The tag for each volume without any content.
const EMPTY: &str = "empty=";
/// Starts the tag `disk=/VOLUME:BYTES`.
const DISK: &str = "disk=";
/// The tag of a backup that contains a command's output.
pub(crate) const CONTENT: &str = "dump";
/// The tag of a snapshot that exists only while a volume is copied. It must not collide with a user's tag.
pub(crate) const COPY: &str = "skein-volume-copy";

pub(crate) fn tags(Replica { service, slot, cluster, stack, node: _ }: &Replica) -> StringList {
    let mut tags = StringList::default();
    for (name, value) in [(SERVICE, service), (SLOT, &slot.to_string()), (CLUSTER, cluster), (STACK, stack)] {
        if !value.is_empty() {
            tags.add(format!("{name}{value}"));
        }
    }
    tags
}

pub(crate) fn copy_tags() -> StringList {
    let mut tags = StringList::default();
    tags.add(COPY.to_owned());
    tags
}

pub(crate) fn mark_empty(snapshot: &mut SnapshotFile, volume: &str) {
    snapshot.tags.add(format!("{EMPTY}/{volume}"));
}

pub(crate) fn set_disk_bytes(snapshot: &mut SnapshotFile, volume: &str, bytes: u64) {
    snapshot.tags.add(format!("{DISK}/{volume}:{bytes}"));
}

/// The disk space that a volume used, if that was recorded, or the size of a dump.
pub(crate) fn disk_bytes(snapshot: &SnapshotFile, volume: &str) -> Option<u64> {
    let prefix = format!("{DISK}/{}:", volume.trim_start_matches('/'));
    let dump = snapshot.summary.as_ref().filter(|_| is_content(snapshot));
    let tagged = snapshot.tags.iter().find_map(|tag| tag.strip_prefix(&prefix)?.parse().ok());
    tagged.or(dump.map(|summary| summary.total_bytes_processed))
}

/// Returns the paths of the volumes, or the dump, that were not empty.
pub(crate) fn paths_with_data(snapshot: &SnapshotFile) -> impl Iterator<Item = &String> {
    let has_data = snapshot.summary.as_ref().is_none_or(|summary| summary.total_bytes_processed > 0);
    snapshot.paths.iter().filter(move |path| has_data && !snapshot.tags.contains(&format!("{EMPTY}{path}")))
}

pub(crate) fn set_point(snapshot: &mut SnapshotFile, point: &str) {
    snapshot.tags.add(format!("{POINT}{point}"));
}

pub(crate) fn set_warnings(snapshot: &mut SnapshotFile, warnings: &[String]) {
    snapshot.description = (!warnings.is_empty()).then(|| warnings.join("\n"));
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
        cluster: tag(CLUSTER).unwrap_or_default().to_owned(),
        stack: tag(STACK).unwrap_or_default().to_owned(),
    };
    Some(describe_as(replica, snapshot))
}

/// Describes a snapshot with the data of this replica.
pub(crate) fn describe_as(replica: Replica, snapshot: &SnapshotFile) -> Backup {
    let volumes = snapshot.paths.iter().filter_map(|path| path.strip_prefix('/').map(str::to_owned));
    let summary = snapshot.summary.as_ref();
    let size_bytes = summary.map(|summary| summary.total_bytes_processed).unwrap_or_default();
    let took = summary.and_then(|summary| Duration::try_from_secs_f64(summary.backup_duration).ok());
    let created_at = u64::try_from(snapshot.time.timestamp().as_millisecond()).unwrap_or_default();
    Backup {
        id: id(snapshot),
        created_at,
        replica,
        volumes: if is_content(snapshot) { Vec::new() } else { volumes.collect() },
        size_bytes,
        disk_bytes: snapshot
            .paths
            .iter()
            .map(|path| disk_bytes(snapshot, path).unwrap_or(size_bytes))
            .collect(),
        file_count: summary.map(|summary| summary.total_files_processed).unwrap_or_default(),
        added_bytes: summary.map(|summary| summary.data_added_packed).unwrap_or_default(),
        warnings: snapshot.description.iter().flat_map(|text| text.lines()).map(str::to_owned).collect(),
        point: snapshot.tags.iter().find_map(|tag| tag.strip_prefix(POINT)).unwrap_or_default().to_owned(),
        took_ms: took.and_then(|took| u64::try_from(took.as_millis()).ok()).unwrap_or_default(),
    }
}

/// The ID of the backup, which its copies in other repositories share.
pub(crate) fn id(snapshot: &SnapshotFile) -> String {
    snapshot.original.unwrap_or(snapshot.id).to_hex().as_str().to_owned()
}

fn is_content(snapshot: &SnapshotFile) -> bool {
    snapshot.tags.contains(CONTENT)
}

/// Returns the file name of a saved command output.
pub(crate) fn dump_name(snapshot: &SnapshotFile) -> Option<&str> {
    snapshot.paths.iter().next().filter(|_| is_content(snapshot))?.strip_prefix('/')
}

pub(crate) fn all(repository: &Repository) -> RusticResult<Vec<SnapshotFile>> {
    retry_if_deleted(|| repository.get_all_snapshots())
}

/// The `ids` that belong to these snapshots.
pub(crate) fn among(snapshots: &[SnapshotFile], ids: &[SnapshotId]) -> Vec<SnapshotId> {
    snapshots.iter().map(|one| one.id).filter(|id| ids.contains(id)).collect()
}

/// When this node started its latest snapshot of these paths, with which rustic compares a new one.
pub(crate) fn latest_start(
    repository: &Repository,
    node: &str,
    paths: &[PathBuf],
    now: Timestamp,
) -> RusticResult<Option<Timestamp>> {
    let mut all = all(repository)?;
    all.retain(|one| one.hostname == node && one.paths.iter().map(Path::new).eq(paths));
    Ok(all.iter().map(|one| one.time.timestamp()).filter(|time| *time <= now).max())
}

/// Returns the backups, most recent first.
pub(crate) fn list(snapshots: &[SnapshotFile], service: Option<&str>, slot: Option<u32>) -> Vec<Backup> {
    let mut backups: Vec<_> = snapshots.iter().filter_map(describe).collect();
    backups.retain(|Backup { replica, .. }| {
        service.is_none_or(|service| replica.service == service)
            && slot.is_none_or(|slot| replica.slot == slot)
    });
    backups.sort_unstable_by_key(|backup| std::cmp::Reverse(backup.created_at));
    backups
}
