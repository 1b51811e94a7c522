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
/// For each volume: the size of the largest version.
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

/// Deletes the removed files of the volume with this content that have expired or exceed the limit, oldest first.
///
/// # Errors
/// When they cannot be read or deleted.
pub fn expire_removed_files(content: &Path, now: Timestamp) -> io::Result<()> {
    let updates = if_exists(fs::read_dir(content.with_file_name(DIRECTORY)))?.into_iter().flatten().flatten();
    let updates =
        updates.filter_map(|one| Some((Timestamp::parse_rfc3339(one.file_name().to_str()?)?, one.path())));
    let (mut updates, mut bytes) = (updates.collect::<Vec<_>>(), 0);
    updates.sort();
    for (time, directory) in updates.into_iter().rev() {
        has_file(&directory, |file| {
            bytes += file.len();
            bytes > MAX_REMOVED_BYTES
        })?;
        if bytes > MAX_REMOVED_BYTES || now.since(time) > KEPT_FOR {
            fs::remove_dir_all(directory)?;
        }
    }
    Ok(())
}
