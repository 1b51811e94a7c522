//! Keeps the files that deployments have removed from a volume, next to its content, in one directory per update.

use std::{
    ffi::OsStr,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use skein_common::Timestamp;
use skein_images::if_exists;

const DIRECTORY: &str = "removed-files";
pub(super) const KEPT_FOR: Duration = Duration::from_hours(7 * 24);
/// Has the first replaced version of each file that only a server's checkout had. It does not expire.
pub(super) const TAKEOVER: &str = "takeover";

pub(super) fn new_directory(content: &Path, mut now: Timestamp) -> PathBuf {
    loop {
        let directory = content.with_file_name(DIRECTORY).join(now.to_string());
        if !directory.exists() {
            return directory;
        }
        now = now + Duration::from_millis(1);
    }
}

/// Where a file from a takeover is retained, next to the directory of this `update`; `None` = an earlier version
/// is in the way.
pub(super) fn permanent_place(update: &Path, path: &OsStr) -> Option<PathBuf> {
    let top = update.with_file_name(TAKEOVER);
    let place = top.join(path);
    // A kept symbolic link could lead anywhere.
    let is_free = |one: &Path| !one.symlink_metadata().is_ok_and(|found| one == place || !found.is_dir());
    let fits = place.ancestors().take_while(|one| one.starts_with(&top)).all(is_free);
    fits.then_some(place)
}

/// Deletes the removed files of the volume with this content that have expired.
///
/// # Errors
/// When they cannot be read or deleted.
pub fn expire_removed_files(content: &Path, now: Timestamp) -> io::Result<()> {
    for update in if_exists(fs::read_dir(content.with_file_name(DIRECTORY)))?.into_iter().flatten().flatten()
    {
        let time = update.file_name().to_str().and_then(Timestamp::parse_rfc3339);
        if time.is_some_and(|time| now.since(time) > KEPT_FOR) {
            fs::remove_dir_all(update.path())?;
        }
    }
    Ok(())
}
