//! Decides whether a restore or a move fits on a disk.
//!
//! Invariant: neither takes the last free space, which other services need, and in which volumes grow during a move.

use std::{collections::BTreeMap, fs::File, io, os::unix::fs::MetadataExt as _, path::Path};

use rustix::fs::{StatVfs, fstatvfs, statvfs};

const MIB: u64 = 1 << 20;
pub(crate) const SPARE_BYTES: u64 = 256 * MIB;

/// Returns the free space, and how much of it must remain.
fn free_and_spare(disk: &StatVfs) -> (u64, u64) {
    match disk.f_blocks.saturating_mul(disk.f_frsize) {
        // Some file systems report no size.
        0 => (u64::MAX, 0),
        total => (disk.f_bavail.saturating_mul(disk.f_frsize), SPARE_BYTES.min(total / 10)),
    }
}

/// Describes the first disk that lacks space for the bytes that go to its directories, plus `reserved`. The directories
/// need not exist yet.
pub(crate) fn shortage<'a>(
    needs: impl IntoIterator<Item = (&'a Path, u64)>,
    reserved: u64,
) -> io::Result<Option<String>> {
    let mut disks = BTreeMap::new();
    for (directory, bytes) in needs {
        let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(directory);
        let (_, needed) = disks.entry(existing.metadata()?.dev()).or_insert((existing, reserved));
        *needed = bytes.saturating_add(*needed);
    }
    for (directory, bytes) in disks.into_values() {
        let (free, spare) = free_and_spare(&statvfs(directory)?);
        if free < bytes.saturating_add(spare) {
            return Ok(Some(format!(
                "the data needs {} MiB and {} MiB must stay free, but the disk of {} has {} MiB free",
                bytes.div_ceil(MIB),
                spare / MIB,
                directory.display(),
                free / MIB
            )));
        }
    }
    Ok(None)
}

/// Other writers may have used the space since it was checked. They keep half of the spare space.
pub(crate) fn check_write(file: &File, bytes: usize) -> io::Result<()> {
    let (free, spare) = free_and_spare(&fstatvfs(file)?);
    if free < bytes as u64 + spare / 2 {
        return Err(io::Error::other("the disk is almost full: free up space, then restore again"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_on_one_disk_share_its_space_and_no_write_takes_the_rest() {
        let directory = tempfile::tempdir().unwrap();
        let (free, _) = free_and_spare(&statvfs(directory.path()).unwrap());
        let [first, second] = ["a", "b/c"].map(|name| directory.path().join(name));
        let needs = [(first.as_path(), free / 5 * 3), (second.as_path(), free / 5 * 3)];
        assert_eq!(shortage([needs[0]], 0).unwrap(), None);
        assert!(shortage(needs, 0).unwrap().is_some());
        let file = File::create(first).unwrap();
        assert!(check_write(&file, 1).is_ok() && check_write(&file, usize::MAX / 2).is_err());
    }
}
