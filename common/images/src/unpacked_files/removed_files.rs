//! Keeps the files that deployments have removed from a volume, next to its content, in one directory per update.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use skein_common::Timestamp;

use super::survey::has_file;
use crate::store::if_exists;

const DIRECTORY: &str = "removed-files";
pub(super) const KEPT_FOR: Duration = Duration::from_hours(7 * 24);
/// What each volume keeps even on a full disk: the size of the largest version.
pub(super) const MAX_REMOVED_BYTES: u64 = 1 << 30;

pub(super) fn new_directory(content: &Path, mut now: Timestamp) -> PathBuf {
    loop {
        let directory = content.with_file_name(DIRECTORY).join(now.to_string());
        if !directory.exists() {
            return directory;
        }
        now = now + Duration::from_millis(1);
    }
}

/// Deletes the removed files of the volume with this content that have expired. While less than a tenth of the disk is
/// free, it also deletes those above the limit, oldest first.
///
/// # Errors
/// When they cannot be read or deleted.
pub fn expire_removed_files(content: &Path, now: Timestamp) -> io::Result<()> {
    expire(content, now, || rustix::fs::statvfs(content).is_ok_and(|disk| disk.f_bavail < disk.f_blocks / 10))
}

pub(super) fn expire(content: &Path, now: Timestamp, is_disk_full: impl Fn() -> bool) -> io::Result<()> {
    let updates = if_exists(fs::read_dir(content.with_file_name(DIRECTORY)))?.into_iter().flatten().flatten();
    let updates =
        updates.filter_map(|one| Some((Timestamp::parse_rfc3339(one.file_name().to_str()?)?, one.path())));
    let (mut updates, mut bytes) = (updates.collect::<Vec<_>>(), 0);
    updates.sort();
    let mut excess = 0;
    for (position, (_, directory)) in updates.iter().enumerate().rev().filter(|_| is_disk_full()) {
        if has_file(directory, |file| {
            bytes += file.len();
            bytes > MAX_REMOVED_BYTES
        })? {
            excess = position + 1;
            break;
        }
    }
    for (position, (time, directory)) in updates.into_iter().enumerate() {
        if now.since(time) > KEPT_FOR || (position < excess && is_disk_full()) {
            fs::remove_dir_all(directory)?;
        }
    }
    Ok(())
}
