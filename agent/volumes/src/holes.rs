//! Finds the holes of sparse files, and reads files without them.
//!
//! Invariant: whatever the file system cannot confirm as a hole counts as data.

use std::{
    fs::{self, File},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    sync::Arc,
};

use rustic_core::HOLE_UNIT;
use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};

pub(crate) fn disk_usage(found: &fs::Metadata) -> u64 {
    found.blocks() * 512
}

/// Some file systems are slow to find holes, so only such files are searched.
pub(crate) fn is_sparse(file: &File) -> bool {
    file.metadata().is_ok_and(|found| disk_usage(&found) < found.len())
}

/// The end of the hole at this offset, or else the offset.
pub(crate) fn next_data(file: &File, offset: u64) -> u64 {
    match seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => file.metadata().map_or(offset, |found| found.len().max(offset)),
        found => found.unwrap_or(offset),
    }
}

/// Reads a part of a file. It ends early if the file has shrunk.
#[derive(Clone)]
pub(crate) struct FileSlice {
    pub(crate) file: Arc<File>,
    pub(crate) range: Range<u64>,
}

impl FileSlice {
    /// Returns the length of the hole that it has skipped, and of the data up to the next. Both are whole units, so the
    /// same content gives the same blobs, whether it is read from the original or from a copy.
    pub(crate) fn skip_hole(&mut self) -> (u64, u64) {
        let (file, Range { start, end }) = (&*self.file, self.range.clone());
        if end - start < HOLE_UNIT || !is_sparse(file) {
            return (0, u64::MAX);
        }
        let hole = (next_data(file, start).min(end) - start) / HOLE_UNIT * HOLE_UNIT;
        self.range.start += hole;
        let mut next = self.range.start + HOLE_UNIT;
        while next < end && next_data(file, next) < next + HOLE_UNIT {
            next += HOLE_UNIT;
        }
        (hole, next - self.range.start)
    }
}

impl Read for FileSlice {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = buffer.len().min(usize::try_from(self.range.end - self.range.start).unwrap_or(usize::MAX));
        let size = self.file.read_at(&mut buffer[..most], self.range.start)?;
        self.range.start += size as u64;
        Ok(size)
    }
}
