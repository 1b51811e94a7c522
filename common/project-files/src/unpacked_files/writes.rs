//! Detects the first write of a container to a copy of a project's files, without the version's layers.
//!
//! Invariant: neither a concurrent update nor a mount point that the engine has created counts as a write.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use skein_images::if_exists;

use super::{HOLDS_DATA, SINGLE_FILE, is_file, place::MARK_NANOS, record::Record, survey::has_entry};
use crate::packed_files::{ROOT, VOLUME_RECORD};

/// Next to the content: relative paths, each followed by a NUL. Version 0.4 did not write it.
const MOUNT_POINTS: &str = "mount-points";

fn lists(list: &[u8], path: &Path) -> bool {
    list.split(|byte| *byte == 0).any(|one| !one.is_empty() && one == path.as_os_str().as_bytes())
}

pub(super) fn add_mount_points(volume: &Path, paths: &[PathBuf]) -> io::Result<()> {
    let list = volume.with_file_name(MOUNT_POINTS);
    let (mut file, mut known) =
        (File::options().read(true).append(true).create(true).open(list)?, Vec::new());
    file.read_to_end(&mut known)?;
    for path in paths.iter().filter(|path| !path.as_os_str().is_empty() && !lists(&known, path)) {
        file.write_all(&[path.as_os_str().as_bytes(), b"\0"].concat())?;
        file.sync_data()?;
    }
    Ok(())
}

/// Whether this mounted file or directory differs from what another node would get from the project.
///
/// # Errors
/// When it cannot be read.
pub fn has_written_files(root: &Path) -> io::Result<bool> {
    if root.with_file_name(HOLDS_DATA).exists() {
        return Ok(true);
    }
    let stored = root.with_file_name(VOLUME_RECORD);
    let identity = || stored.metadata().ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()));
    let before = identity();
    let record = Record::read(&stored)?.filter(|record| {
        record.reference.is_some()
            && (is_file(root) || root.metadata().is_ok_and(|own| own.ino() == record.inode))
    });
    let has_record = record.is_some();
    let mut missing = record.unwrap_or_default().files;
    missing.retain(|_, entry| !entry.is_directory());
    // Each empty file comes with whether a deployment had put a file there.
    let (mut empty, mut has_copy) = (Vec::new(), false);
    let has_content = has_entry(root, |path, file| {
        let relative = path.strip_prefix(root).unwrap_or(path);
        let names = relative.iter().filter(|_| relative != Path::new(SINGLE_FILE));
        let key: PathBuf = Path::new(ROOT).iter().chain(names).collect();
        let is_deployed = missing.remove(key.as_os_str()).is_some();
        if MARK_NANOS.contains(&file.mtime_nsec()) {
            has_copy |= !is_deployed;
            return false;
        }
        empty.extend(file.is_file().then(|| (relative.to_owned(), is_deployed)));
        file.len() > 0
    })?;
    if has_content {
        return Ok(true);
    }
    // Read last, because a mount point is listed before it is created.
    let mount_points = if_exists(fs::read(root.with_file_name(MOUNT_POINTS)))?;
    let has_empty_file = empty
        .iter()
        .any(|(path, is_deployed)| mount_points.as_ref().map_or(*is_deployed, |list| !lists(list, path)));
    // An update replaces the record before its first change.
    Ok(has_record && (has_copy || has_empty_file || !missing.is_empty()) && identity() == before)
}
