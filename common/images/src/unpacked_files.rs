//! Brings a directory or file on a node to a version of a project's files.
//!
//! Invariant: what a container wrote is neither overwritten nor deleted, and a link is never followed, because running
//! containers can change the directory. Every step can be repeated after a crash.
//!
//! Unpacked files are recognized by the nanoseconds of their modification time, which any write changes, and which
//! end in a checksum of the content. Unlike a list of files, that mark survives a backup and a restore.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    ops::Range,
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    },
    path::{Component, Path},
    time::SystemTime,
};

use rustix::{
    fs::{self as at, AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid},
    io::Errno,
};
use serde::{Deserialize, Serialize};
use skein_common::image::{BlobDigest, ImageBlob, ImageManifest};

use crate::{
    digest::{digest_of, read_chunk},
    packed_files::{MAX_PROJECT_FILES, ROOT},
    store::BlobStore,
};

const MARK_NANOS: Range<i64> = 736_530_000..736_540_000;
/// The name of a file while it is being written.
const PARTIAL: &str = ".skein-partial";

/// The version that a directory has, by the path in the archives.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UnpackedFiles(BTreeMap<OsString, Entry>);

impl UnpackedFiles {
    /// Whether it has nothing besides the directory itself.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.len() <= 1
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    kind: EntryKind,
    mode: u32,
    owner: (u32, u32),
    /// Of a file's content, or a link's target.
    digest: BlobDigest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum EntryKind {
    Directory,
    File,
    Link,
}

/// Where the content of an entry is.
struct Content<'a> {
    layer: &'a ImageBlob,
    start: u64,
    size: u64,
}

/// A name in an open directory, and what has that name.
struct Place<'a> {
    directory: OwnedFd,
    name: &'a OsStr,
    found: Option<Stat>,
}

/// Whether a container has written to this file or directory. Empty files and directories do not count, because the
/// engine creates them as mount points.
///
/// # Errors
/// When it cannot be read.
pub fn has_written_files(root: &Path) -> io::Result<bool> {
    let mut open = vec![root.to_owned()];
    while let Some(path) = open.pop() {
        let found = match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found?,
        };
        if found.is_dir() {
            open.extend(fs::read_dir(path)?.flatten().map(|child| child.path()));
        } else if found.len() > 0 && !MARK_NANOS.contains(&found.mtime_nsec()) && !path.ends_with(PARTIAL) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Applies the differences between `before` and the manifest to `root`. Returns what it now has, and the paths that
/// were left alone because a container had changed them. Without a manifest, there are no files.
///
/// # Errors
/// When a layer is missing or invalid, or the disk is full.
pub fn unpack_files(
    store: &BlobStore,
    manifest: Option<&ImageManifest>,
    root: &Path,
    before: Option<UnpackedFiles>,
) -> io::Result<(UnpackedFiles, Vec<String>)> {
    // After a restore on another node, a missing file may be one that the container has deleted.
    let is_written = has_written_files(root)?;
    let is_unknown = before.is_none() && is_written;
    let (wanted, mut known) = (read_entries(store, manifest)?, before.unwrap_or_default().0);
    let is_gone =
        |path: &OsString, old: &mut Entry| wanted.get(path).is_none_or(|(new, _)| new.kind != old.kind);
    let is_file = |entry: &Entry| entry.kind != EntryKind::Directory;
    let mut gone: Vec<_> = known.extract_if(.., is_gone).collect();
    let mut conflicts = Vec::new();
    // Such as a database whose local copy was removed after it was sent. Its unchanged files are a part of its data.
    if is_written
        && gone.iter().filter(|(_, old)| is_file(old)).count()
            > known.values().filter(|one| is_file(one)).count()
    {
        gone.clear();
        conflicts.push(String::new());
    }
    for (path, old) in gone.into_iter().rev() {
        if let Some(place) = Place::find(root, path.as_ref())?.filter(|_| path != ROOT) {
            place.remove(old.kind)?;
        }
    }
    for (path, (new, content)) in wanted {
        let old = known.get(&path);
        let place = Place::find(root, path.as_ref())?;
        // A restore may have brought back another version.
        let nanos = place.as_ref().and_then(Place::nanos);
        if old == Some(&new)
            && nanos.is_none_or(|nanos| !MARK_NANOS.contains(&nanos) || nanos == mark(&new.digest))
        {
            continue;
        }
        let is_applied = match place {
            Some(place) if is_unknown && !place.is_unpacked() => place.found.is_some(),
            Some(place) => place.update(&new, old, store, &content)?,
            None => false,
        };
        if !is_applied {
            conflicts.push(Path::new(&path).strip_prefix(ROOT).unwrap_or(root).display().to_string());
        }
        if is_applied || is_unknown {
            known.insert(path, new);
        }
    }
    at::syncfs(File::open(root.parent().unwrap_or(root))?)?;
    Ok((UnpackedFiles(known), conflicts))
}

fn read_entries<'a>(
    store: &BlobStore,
    manifest: Option<&'a ImageManifest>,
) -> io::Result<BTreeMap<OsString, (Entry, Content<'a>)>> {
    let mut entries = BTreeMap::new();
    for layer in manifest.into_iter().flat_map(|manifest| &manifest.layers) {
        store.verify(layer)?;
        let file = store.open(layer)?;
        for entry in tar::Archive::new(&file).entries_with_seek()? {
            let entry = entry?;
            let (path, header) = (entry.path()?, entry.header());
            let kind = match header.entry_type() {
                tar::EntryType::Directory => EntryKind::Directory,
                tar::EntryType::Symlink => EntryKind::Link,
                _ => EntryKind::File,
            };
            let is_inside =
                path.starts_with(ROOT) && path.components().all(|part| matches!(part, Component::Normal(_)));
            // The engine would follow a link that is mounted itself.
            if !is_inside
                || (kind == EntryKind::Link && path == Path::new(ROOT))
                || entries.len() > MAX_PROJECT_FILES
            {
                return Err(io::Error::other(format!(
                    "the archive has the invalid entry {}",
                    path.display()
                )));
            }
            let content = Content { layer, start: entry.raw_file_position(), size: entry.size() };
            let id = |id: u64| u32::try_from(id).ok().filter(|id| *id != u32::MAX).unwrap_or_default();
            let owner = (id(header.uid()?), id(header.gid()?));
            let digest = digest_of(&file, content.start..content.start.saturating_add(content.size))?;
            let entry = Entry { kind, mode: header.mode()? & 0o7777, owner, digest };
            entries.insert(path.into_owned().into_os_string(), (entry, content));
        }
    }
    Ok(entries)
}

fn mark(digest: &BlobDigest) -> i64 {
    let checksum =
        digest.hex().get(..8).and_then(|start| i64::from_str_radix(start, 16).ok()).unwrap_or_default();
    MARK_NANOS.start + checksum % (MARK_NANOS.end - MARK_NANOS.start)
}

fn open_in(directory: &OwnedFd, name: &OsStr, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    at::openat(directory, name, flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::RUSR)
}

impl<'a> Place<'a> {
    /// `None` = a container has removed or replaced a parent directory.
    fn find(root: &'a Path, path: &'a Path) -> io::Result<Option<Self>> {
        let mut directory = OwnedFd::from(File::open(root.parent().unwrap_or(root))?);
        let mut name = root.file_name().unwrap_or_default();
        for next in path.iter().skip(1) {
            directory = match open_in(&directory, name, OFlags::DIRECTORY) {
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
                opened => opened?,
            };
            name = next;
        }
        let found = match at::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => None,
            found => Some(found?),
        };
        Ok(Some(Self { directory, name, found }))
    }

    fn is(&self, kind: FileType) -> bool {
        self.found.is_some_and(|found| FileType::from_raw_mode(found.st_mode) == kind)
    }

    /// Whether it is a file or link that holds nothing of a container.
    fn is_unpacked(&self) -> bool {
        let Some((found, nanos)) = self.found.zip(self.nanos()) else { return false };
        if self.is(FileType::Symlink) {
            return MARK_NANOS.contains(&nanos);
        }
        // Some programs restore the time of a file that they have changed.
        let digest = || {
            let file = File::from(open_in(&self.directory, self.name, OFlags::RDONLY).ok()?);
            digest_of(&file, 0..found.st_size.cast_unsigned()).ok()
        };
        self.is(FileType::RegularFile)
            && (found.st_size == 0
                || (MARK_NANOS.contains(&nanos) && digest().is_some_and(|own| mark(&own) == nanos)))
    }

    fn nanos(&self) -> Option<i64> {
        self.found
            .filter(|_| !self.is(FileType::Directory))
            .and_then(|found| found.st_mtime_nsec.try_into().ok())
    }

    fn remove(&self, kind: EntryKind) -> io::Result<()> {
        if kind == EntryKind::Directory {
            // It stays if a container has files in it.
            let _ = at::unlinkat(&self.directory, self.name, AtFlags::REMOVEDIR);
        } else if self.is_unpacked() {
            at::unlinkat(&self.directory, self.name, AtFlags::empty())?;
        }
        Ok(())
    }

    /// Returns false if that would overwrite what a container wrote.
    fn update(
        &self,
        new: &Entry,
        old: Option<&Entry>,
        store: &BlobStore,
        content: &Content<'_>,
    ) -> io::Result<bool> {
        let mut new = new.clone();
        // Many entrypoints change the owner or the mode of their data.
        if let Some((old, found)) = old.zip(self.found) {
            let (owner, mode) = ((found.st_uid, found.st_gid), found.st_mode & 0o7777);
            new.owner = if owner == old.owner { new.owner } else { owner };
            new.mode = if mode == old.mode { new.mode } else { mode };
        }
        if new.kind == EntryKind::Directory {
            if self.found.is_none() {
                at::mkdirat(&self.directory, self.name, Mode::RWXU)?;
            } else if !self.is(FileType::Directory) {
                return Ok(false);
            }
            set_permissions(&open_in(&self.directory, self.name, OFlags::DIRECTORY)?, &new)?;
        } else if self.found.is_none() || self.is_unpacked() {
            self.write(&new, store.open(content.layer)?, content)?;
        } else if self.is(FileType::RegularFile) {
            let file = File::from(open_in(&self.directory, self.name, OFlags::RDONLY)?);
            return Ok(
                file.metadata()?.len() == content.size && digest_of(&file, 0..content.size)? == new.digest
            );
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn write(&self, entry: &Entry, mut layer: File, content: &Content<'_>) -> io::Result<()> {
        let directory = &self.directory;
        let _ = at::unlinkat(directory, PARTIAL, AtFlags::empty());
        if entry.kind == EntryKind::Link {
            let target = read_chunk(&layer, content.start..content.start + content.size)?;
            at::symlinkat(OsStr::from_bytes(&target), directory, PARTIAL)?;
        } else {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
            let mut file = File::from(open_in(directory, PARTIAL.as_ref(), flags)?);
            layer.seek(SeekFrom::Start(content.start))?;
            io::copy(&mut layer.take(content.size), &mut file)?;
            set_permissions(&file.into(), entry)?;
        }
        // A second ago, so that the file is not from the future.
        let seconds = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed() - 1;
        let time = Timespec { tv_sec: seconds, tv_nsec: mark(&entry.digest) };
        let times = Timestamps { last_access: time, last_modification: time };
        at::utimensat(directory, PARTIAL, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(at::renameat(directory, PARTIAL, directory, self.name)?)
    }
}

fn set_permissions(file: &OwnedFd, entry: &Entry) -> io::Result<()> {
    match at::fchown(file, Some(Uid::from_raw(entry.owner.0)), Some(Gid::from_raw(entry.owner.1))) {
        // An agent that does not run as root owns all files.
        Ok(()) | Err(Errno::PERM) => Ok(at::fchmod(file, Mode::from_raw_mode(entry.mode))?),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests;
