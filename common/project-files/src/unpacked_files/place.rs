//! Reads and changes one path of a directory that running containers can change.
//!
//! Invariant: a link is never followed, and a file or directory gets its name only when it is complete.
//!
//! Unpacked files are recognized by the nanoseconds of their modification time, which any write changes, and which
//! end in a checksum of the content.

use std::{
    ffi::OsStr,
    fs::{DirBuilder, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt as _, fs::DirBuilderExt as _},
    },
    path::Path,
    time::SystemTime,
};

use ring::digest::{SHA256, digest};
use rustix::{
    fs::{self as at, AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid},
    io::Errno,
};
use skein_common::image::BlobDigest;
use skein_images::digest::{digest_of, read_chunk};

use super::version::{Content, Entry, EntryKind, is_inside};
pub(super) use crate::packed_files::MARK_NANOS;

/// The name of a file while it is being written.
pub(super) const PARTIAL: &str = ".skein-partial";

/// Git looks for a NUL byte in this much of a file to tell whether it is binary.
const SAMPLE_BYTES: u64 = 8000;

/// A name in an open directory, and what has that name.
pub(super) struct Place<'a> {
    directory: OwnedFd,
    name: &'a OsStr,
    pub found: Option<Stat>,
}

pub(super) fn mark(digest: &BlobDigest) -> i64 {
    let checksum =
        digest.hex().get(..8).and_then(|start| i64::from_str_radix(start, 16).ok()).unwrap_or_default();
    MARK_NANOS.start + checksum % (MARK_NANOS.end - MARK_NANOS.start)
}

pub(super) fn changed_concurrently() -> io::Error {
    io::Error::other("a container changed it during the update")
}

fn open_in(directory: &OwnedFd, name: &OsStr, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    at::openat(directory, name, flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::RUSR)
}

fn create_parent(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))
}

fn stat(directory: &OwnedFd, name: &OsStr) -> io::Result<Option<Stat>> {
    match at::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        found => Ok(Some(found?)),
    }
}

impl<'a> Place<'a> {
    /// `None` = a container has removed or replaced a parent directory.
    pub fn find(root: &'a Path, path: &'a OsStr) -> io::Result<Option<Self>> {
        if !is_inside(path.as_ref()) {
            return Ok(None);
        }
        let mut directory = OwnedFd::from(File::open(root.parent().unwrap_or(root))?);
        let mut name = root.file_name().unwrap_or_default();
        for next in Path::new(path).iter().skip(1) {
            directory = match open_in(&directory, name, OFlags::DIRECTORY) {
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
                opened => opened?,
            };
            name = next;
        }
        Ok(Some(Self { found: stat(&directory, name)?, directory, name }))
    }

    pub fn kind(&self) -> Option<EntryKind> {
        match FileType::from_raw_mode(self.found?.st_mode) {
            FileType::Directory => Some(EntryKind::Directory),
            FileType::RegularFile => Some(EntryKind::File),
            FileType::Symlink => Some(EntryKind::Link),
            _ => None,
        }
    }

    pub fn nanos(&self) -> Option<i64> {
        self.found?.st_mtime_nsec.try_into().ok()
    }

    /// Of a file's content, or a link's target.
    pub fn digest(&self) -> Option<BlobDigest> {
        if self.kind()? == EntryKind::Link {
            let target = at::readlinkat(&self.directory, self.name, Vec::new()).ok()?;
            return digest(&SHA256, target.as_bytes()).as_ref().try_into().ok().map(BlobDigest::from_hash);
        }
        let file = File::from(open_in(&self.directory, self.name, OFlags::RDONLY).ok()?);
        digest_of(&file, 0..self.found?.st_size.cast_unsigned()).ok()
    }

    /// The first bytes of a binary file, which identify its format; `None` = it is text, or no readable file.
    pub fn magic_number(&self) -> Option<[u8; 4]> {
        self.kind().filter(|kind| *kind == EntryKind::File)?;
        let file = File::from(open_in(&self.directory, self.name, OFlags::RDONLY).ok()?);
        let mut start = Vec::new();
        file.take(SAMPLE_BYTES).read_to_end(&mut start).ok()?;
        start.first_chunk().copied().filter(|_| start.contains(&0))
    }

    pub fn owner_of_parent(&self) -> io::Result<(u32, u32)> {
        Ok(at::fstat(&self.directory).map(|found| (found.st_uid, found.st_gid))?)
    }

    /// It stays if a container has files in it.
    pub fn remove_directory(&self) {
        let _ = at::unlinkat(&self.directory, self.name, AtFlags::REMOVEDIR);
    }

    pub fn remove_partial(&self) {
        let _ = at::unlinkat(&self.directory, PARTIAL, AtFlags::empty())
            .or_else(|_| at::unlinkat(&self.directory, PARTIAL, AtFlags::REMOVEDIR));
    }

    pub fn move_to(&self, target: &Path) -> io::Result<()> {
        create_parent(target)?;
        Ok(at::renameat(&self.directory, self.name, at::CWD, target)?)
    }

    pub fn link_to(&self, target: &Path) -> io::Result<()> {
        create_parent(target)?;
        Ok(at::linkat(&self.directory, self.name, at::CWD, target, AtFlags::empty())?)
    }

    pub fn write(&self, entry: &Entry, mut layer: File, content: &Content<'_>) -> io::Result<()> {
        let (directory, partial) = (&self.directory, OsStr::new(PARTIAL));
        if entry.is_directory() && self.found.is_some() {
            return set_permissions(&open_in(directory, self.name, OFlags::DIRECTORY)?, entry);
        }
        self.remove_partial();
        match entry.kind {
            EntryKind::Directory => {
                at::mkdirat(directory, partial, Mode::RWXU)?;
                set_permissions(&open_in(directory, partial, OFlags::DIRECTORY)?, entry)?;
            }
            EntryKind::Link => {
                let target = read_chunk(&layer, content.start..content.start + content.size)?;
                at::symlinkat(OsStr::from_bytes(&target), directory, partial)?;
                let (user, group) = owner_of(entry);
                match at::chownat(directory, partial, user, group, AtFlags::SYMLINK_NOFOLLOW) {
                    Ok(()) | Err(Errno::PERM) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            EntryKind::File => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
                let mut file = File::from(open_in(directory, partial, flags)?);
                layer.seek(SeekFrom::Start(content.start))?;
                io::copy(&mut layer.take(content.size), &mut file)?;
                set_permissions(&file.into(), entry)?;
            }
        }
        // A replaced file gets the current time, because caches would miss a return to an earlier one.
        set_time(directory, partial, content.modified.filter(|_| self.found.is_none()), mark(&entry.digest))?;
        let identity = |found: Stat| (found.st_ino, found.st_mtime, found.st_mtime_nsec);
        if stat(directory, self.name)?.map(identity) != self.found.map(identity) {
            return Err(changed_concurrently());
        }
        Ok(at::renameat(directory, partial, directory, self.name)?)
    }

    /// Makes the file or directory and its name durable, or the absence of that name. `false` = it cannot be opened.
    pub fn sync(&self) -> io::Result<bool> {
        if matches!(self.kind(), Some(EntryKind::File | EntryKind::Directory)) {
            let Ok(file) = open_in(&self.directory, self.name, OFlags::RDONLY) else { return Ok(false) };
            at::fsync(file)?;
        }
        at::fsync(&self.directory)?;
        Ok(true)
    }

    pub fn set_time(&self, seconds: Option<i64>) -> io::Result<()> {
        set_time(&self.directory, self.name, seconds, 0)
    }
}

fn set_time(directory: &OwnedFd, name: &OsStr, seconds: Option<i64>, nanos: i64) -> io::Result<()> {
    // A second ago, so that the file is not from the future.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed() - 1;
    let time = Timespec { tv_sec: seconds.unwrap_or(now), tv_nsec: nanos };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(at::utimensat(directory, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn owner_of(entry: &Entry) -> (Option<Uid>, Option<Gid>) {
    let id = |id: u32| Some(id).filter(|id| *id != u32::MAX);
    (id(entry.owner.0).map(Uid::from_raw), id(entry.owner.1).map(Gid::from_raw))
}

fn set_permissions(file: &OwnedFd, entry: &Entry) -> io::Result<()> {
    let (user, group) = owner_of(entry);
    match at::fchown(file, user, group) {
        // An agent that does not run as root owns all files.
        Ok(()) | Err(Errno::PERM) => Ok(at::fchmod(file, Mode::from_raw_mode(entry.mode))?),
        Err(error) => Err(error.into()),
    }
}
