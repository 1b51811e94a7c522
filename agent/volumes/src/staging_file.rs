//! Holds temporary copies of many files in one unnamed, sparse file.
//!
//! Invariant: it uses at most half of the disk's free space, and the kernel frees that however the process exits.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::fs::{Mode, OFlags};
use skein_volumes_protocol::STAGING_REMEDY;

/// The unit in which a copy is compared with its original. Two of them fit in a core's cache.
const BLOCK: u64 = 64 << 10;
const PAGE: u64 = 4096;
const MIB: u64 = 1 << 20;

pub(crate) struct StagingFile {
    file: Arc<File>,
    /// The most disk space that it may use.
    pub(crate) limit: u64,
    end: u64,
    /// The space that is set aside for each file.
    extents: HashMap<PathBuf, Range<u64>>,
}

/// Reads a part of a file.
#[derive(Clone)]
pub(crate) struct FileSlice {
    pub(crate) file: Arc<File>,
    pub(crate) range: Range<u64>,
}

pub(crate) fn disk_usage(found: &fs::Metadata) -> u64 {
    found.blocks() * 512
}

impl StagingFile {
    /// Uses the first directory that has space for `needed` bytes.
    pub(crate) fn create(directories: &[PathBuf], needed: u64) -> Result<Self, String> {
        let mut reasons = Vec::new();
        for directory in directories {
            reasons.push(match Self::create_in(directory) {
                Ok(staging) if needed <= staging.limit => return Ok(staging),
                Ok(staging) => format!("{} has {} MiB", directory.display(), staging.limit * 2 / MIB),
                Err(error) => format!("{}: {error}", directory.display()),
            });
        }
        Err(format!(
            "a temporary copy of the recently written files needs {} MiB, and may use half of the free space \
             ({}): free up disk space, or {STAGING_REMEDY}",
            needed.div_ceil(MIB),
            reasons.join("; ")
        ))
    }

    fn create_in(directory: &Path) -> io::Result<Self> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR)?);
        let disk = rustix::fs::fstatvfs(&file)?;
        Ok(Self {
            file: file.into(),
            limit: disk.f_bavail * disk.f_frsize / 2,
            end: 0,
            extents: HashMap::new(),
        })
    }

    /// Creates or updates the copy of `path`. Only blocks that differ are written, so holes stay holes, and an update
    /// rarely waits for the disk.
    pub(crate) fn copy(&mut self, path: &Path, original: File, size: u64) -> io::Result<FileSlice> {
        let start = self.allocate(path, size)?;
        let (mut original, mut end) = (original.take(size), start);
        let mut new = vec![0; usize::try_from(size.min(BLOCK)).map_err(io::Error::other)?];
        let mut old = new.clone();
        loop {
            let read = original.read(&mut new)?;
            if read == 0 {
                return Ok(FileSlice { file: Arc::clone(&self.file), range: start..end });
            }
            self.file.read_exact_at(&mut old[..read], end)?;
            if new[..read] != old[..read] {
                if disk_usage(&self.file.metadata()?) + read as u64 > self.limit {
                    return Err(io::Error::other(format!(
                        "it needs over half of the free space: {STAGING_REMEDY}"
                    )));
                }
                self.file.write_all_at(&new[..read], end)?;
            }
            end += read as u64;
        }
    }

    /// Returns the offset of the copy. A hole after it lets the file double in size without moving.
    fn allocate(&mut self, path: &Path, size: u64) -> io::Result<u64> {
        if let Some(extent) = self.extents.get(path).filter(|extent| extent.end - extent.start >= size) {
            return Ok(extent.start);
        }
        let start = self.end;
        self.end += (size * 2).next_multiple_of(PAGE);
        self.file.set_len(self.end)?;
        self.extents.insert(path.to_owned(), start..self.end);
        Ok(start)
    }
}

impl Read for FileSlice {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let size = buffer.len().min(usize::try_from(self.range.end - self.range.start).unwrap_or(usize::MAX));
        self.file.read_exact_at(&mut buffer[..size], self.range.start)?;
        self.range.start += size as u64;
        Ok(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_limit_applies_before_and_during_the_copy_but_not_to_holes() {
        let directory = tempfile::tempdir().unwrap();
        let directories = [directory.path().join("missing"), directory.path().to_owned()];
        let reason = StagingFile::create(&directories, u64::MAX).err().unwrap();
        assert!(reason.ends_with(STAGING_REMEDY), "{reason}");

        let mut staging = StagingFile { limit: MIB, ..StagingFile::create(&directories, 1).unwrap() };
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
        let path = directory.path().join("file");
        for (byte, fits) in [(0, true), (1, false)] {
            fs::write(&path, vec![byte; 2 << 20]).unwrap();
            assert_eq!(staging.copy(&path, File::open(&path).unwrap(), 2 * MIB).is_ok(), fits);
        }
    }
}
