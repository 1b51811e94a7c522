//! Reads the files of volumes for a backup.
//!
//! Invariant: each volume becomes a directory under `/` in the backup, with the volume's name, owner and mode.
//! Directories come before their contents and names are sorted, as restic requires. File systems mounted inside a
//! volume are included.
//!
//! `rustic_core` detects which files have changed, and stores them.

use std::{
    collections::{BTreeMap, HashSet},
    ffi::OsString,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    vec,
};

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use rustic_core::{
    BlobId, ErrorKind, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult,
    repofile::{BlobType, Node, SnapshotFile},
};
use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};
use skein_project_files::{SINGLE_FILE, SOURCE_RECORD, VOLUME_RECORD};
use skein_volumes_protocol::VolumeDirectory;

use crate::{
    content_summary::ContentCounter,
    file_metadata::{self, linked_inode},
    holes::FileSlice,
    problems::BackupErrors,
    progress::ProgressReporter,
};

pub(crate) struct VolumeSource {
    volumes: Vec<VolumeDirectory>,
    excludes: Gitignore,
    problems: BackupErrors,
    progress: ProgressReporter,
    pub(crate) content: ContentCounter,
    /// As in `BackupOptions`.
    pub(crate) source_records: BTreeMap<String, PathBuf>,
}

impl VolumeSource {
    pub(crate) fn new(
        volumes: Vec<VolumeDirectory>,
        excludes: &[String],
        problems: BackupErrors,
        progress: ProgressReporter,
    ) -> Result<Self, String> {
        let invalid = |error| format!("invalid exclude pattern: {error}");
        let mut patterns = GitignoreBuilder::new(".");
        for pattern in excludes {
            patterns.add_line(None, pattern).map_err(invalid)?;
        }
        let excludes = patterns.build().map_err(invalid)?;
        Ok(Self {
            volumes,
            excludes,
            problems,
            progress,
            content: ContentCounter::default(),
            source_records: BTreeMap::new(),
        })
    }

    pub(crate) fn walk(&self) -> Walk {
        let volumes = self.volumes.iter().map(|volume| (OsString::from(&volume.name), volume.folder.clone()));
        let root = Level { path: "/".into(), names: volumes.collect::<Vec<_>>().into_iter() };
        Walk {
            open: vec![root],
            excludes: self.excludes.clone(),
            source_records: self.source_records.clone(),
        }
    }

    /// The local path and the metadata of each regular file, under the first of its names.
    pub(crate) fn files(&self) -> impl Iterator<Item = (PathBuf, fs::Metadata)> {
        let mut seen = HashSet::new();
        self.walk().files().filter(move |(_, found)| linked_inode(found).is_none_or(|one| seen.insert(one)))
    }
}

impl ReadSource for VolumeSource {
    type Open = VolumeFile;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        let files = self.walk().files().filter(|(path, _)| !path.ends_with(VOLUME_RECORD));
        Ok(Some(files.map(|(_, found)| found.len()).sum()))
    }

    fn entries(&self) -> Entries {
        Entries {
            walk: self.walk(),
            content: self.content.clone(),
            problems: self.problems.clone(),
            progress: self.progress.clone(),
        }
    }

    fn before_save(&self, snapshot: &mut SnapshotFile, _: Vec<(BlobType, BlobId)>) -> RusticResult<()> {
        self.content.write(snapshot);
        Ok(())
    }
}

/// A depth-first walk over several directories.
pub(crate) struct Walk {
    /// The stack of directories, from the root to the current one.
    open: Vec<Level>,
    excludes: Gitignore,
    source_records: BTreeMap<String, PathBuf>,
}

impl Walk {
    fn files(self) -> impl Iterator<Item = (PathBuf, fs::Metadata)> {
        self.filter_map(|(_, found)| found.ok().filter(|(_, found)| found.is_file()))
    }

    fn is_excluded(&self, saved_as: &Path, is_directory: bool) -> bool {
        // Volumes themselves are never excluded.
        let volume = self.open.get(1).filter(|_| !self.excludes.is_empty());
        let relative = volume.and_then(|volume| saved_as.strip_prefix(&volume.path).ok());
        relative.is_some_and(|path| {
            ![VOLUME_RECORD, SOURCE_RECORD].map(Path::new).contains(&path)
                && self.excludes.matched(path, is_directory).is_ignore()
        })
    }
}

struct Level {
    /// The directory's path in the backup.
    path: PathBuf,
    /// The remaining entries, each with its name and local path.
    names: vec::IntoIter<(OsString, PathBuf)>,
}

impl Iterator for Walk {
    /// The path in the backup, then the local path and its metadata.
    type Item = (PathBuf, Result<(PathBuf, fs::Metadata), (PathBuf, io::Error)>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let level = self.open.last_mut()?;
            let Some((name, path)) = level.names.next() else {
                self.open.pop();
                continue;
            };
            let saved_as = level.path.join(&name);
            let found = fs::symlink_metadata(&path);
            // A single file at a project's home is saved like the volume that a copy of it would have.
            if self.open.len() == 1 && found.as_ref().is_ok_and(fs::Metadata::is_file) {
                let parent = path.with_file_name("");
                self.open.push(Level {
                    path: saved_as.clone(),
                    names: vec![(SINGLE_FILE.into(), path)].into_iter(),
                });
                let found = fs::metadata(&parent).map(|found| (parent.clone(), found));
                return Some((saved_as, found.map_err(|error| (parent, error))));
            }
            if self.is_excluded(&saved_as, found.as_ref().is_ok_and(fs::Metadata::is_dir)) {
                continue;
            }
            let found = found.and_then(|found| {
                if found.is_dir() {
                    let is_volume = self.open.len() == 1;
                    let record =
                        name.to_str().filter(|_| is_volume).and_then(|name| self.source_records.get(name));
                    let names = names(&path, is_volume, record)?.into_iter();
                    self.open.push(Level { path: saved_as.clone(), names });
                }
                Ok(found)
            });
            return Some(match found {
                Ok(found) => (saved_as, Ok((path, found))),
                Err(error) => (saved_as, Err((path, error))),
            });
        }
    }
}

/// The record that distinguishes a project's files from data. It is saved as a part of the content that it describes.
fn record_of(content: &Path) -> Option<PathBuf> {
    Some(content.with_file_name(VOLUME_RECORD)).filter(|record| record.is_file())
}

fn names(
    directory: &Path,
    is_volume: bool,
    source_record: Option<&PathBuf>,
) -> io::Result<Vec<(OsString, PathBuf)>> {
    let entries = fs::read_dir(directory)?.map(|entry| entry.map(|entry| (entry.file_name(), entry.path())));
    let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
    // A volume that was just restored still has the record of its backup.
    if is_volume && entries.iter().all(|(name, _)| name != VOLUME_RECORD) {
        entries.extend(record_of(directory).map(|record| (VOLUME_RECORD.into(), record)));
    }
    if let Some(record) = source_record.filter(|_| entries.iter().all(|(name, _)| name != SOURCE_RECORD)) {
        entries.push((SOURCE_RECORD.into(), record.clone()));
    }
    entries.sort_unstable_by(|(a, _), (b, _)| a.as_encoded_bytes().cmp(b.as_encoded_bytes()));
    Ok(entries)
}

pub(crate) struct Entries {
    walk: Walk,
    content: ContentCounter,
    problems: BackupErrors,
    progress: ProgressReporter,
}

impl Entries {
    fn entry(
        &self,
        saved_as: PathBuf,
        path: PathBuf,
        found: &fs::Metadata,
    ) -> Option<ReadSourceEntry<VolumeFile>> {
        let name = saved_as.file_name()?;
        let node = file_metadata::describe(&path, name, found, &self.problems);
        let node = node.inspect_err(|error| self.problems.unreadable(&path, error)).ok()?;
        self.progress.add_file();
        self.content.add(&saved_as, found);
        let file = VolumeFile { path, problems: self.problems.clone() };
        Some(ReadSourceEntry { path: saved_as, node, open: Some(file) })
    }
}

impl Iterator for Entries {
    type Item = RusticResult<ReadSourceEntry<VolumeFile>>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.problems.has_fatal_error() {
            let entry = match self.walk.next()? {
                (saved_as, Ok((path, found))) => self.entry(saved_as, path, &found),
                (_, Err((path, error))) => {
                    self.problems.unreadable(&path, &error);
                    None
                }
            };
            if let Some(entry) = entry {
                return Some(Ok(entry));
            }
        }
        None
    }
}

/// Returns `None` if the path is not a regular file.
pub(crate) fn open_regular(path: &Path) -> io::Result<Option<(File, fs::Metadata)>> {
    // Do not follow a link out of the volume, or wait for the writer of a pipe.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let opened = match rustix::fs::open(path, flags | OFlags::NONBLOCK, Mode::empty()) {
        // Another process, such as Samba, holds a lease. The kernel limits this wait.
        Err(Errno::WOULDBLOCK) => rustix::fs::open(path, flags, Mode::empty()),
        opened => opened,
    };
    let file = match opened {
        Err(Errno::LOOP | Errno::NXIO) => return Ok(None),
        opened => File::from(opened?),
    };
    let found = file.metadata()?;
    Ok(found.is_file().then_some((file, found)))
}

pub(crate) struct VolumeFile {
    pub(crate) path: PathBuf,
    problems: BackupErrors,
}

impl VolumeFile {
    /// The file may have been replaced since it was listed. Returns `None` if it is no longer a regular file.
    fn open_current(&self, node: Option<&mut Node>) -> io::Result<Option<FileSlice>> {
        let Some((file, found)) = open_regular(&self.path)? else { return Ok(None) };
        if let Some(node) = node.filter(|node| !file_metadata::is_current(node, &found)) {
            *node = file_metadata::describe(&self.path, &node.name(), &found, &self.problems)?;
        }
        // A growing file, such as a log, is saved only up to the size that it has now.
        Ok(Some(FileSlice { file: file.into(), range: 0..found.len() }))
    }

    /// rustic omits the file if this fails.
    fn reader(self, node: Option<&mut Node>) -> RusticResult<ErrorRecordingReader<FileSlice>> {
        let opened = self.open_current(node);
        let Self { path, problems } = self;
        match opened {
            Ok(Some(reader)) => return Ok(ErrorRecordingReader { reader, path, problems }),
            Ok(None) => problems.warn(format!("{path:?} was not saved: its type changed during the backup")),
            Err(error) => problems.unreadable(&path, &error),
        }
        Err(RusticError::new(ErrorKind::InputOutput, "the file cannot be opened"))
    }
}

impl ReadSourceOpen for VolumeFile {
    type Reader = ErrorRecordingReader<FileSlice>;

    fn open(self) -> RusticResult<Self::Reader> {
        self.reader(None)
    }

    fn open_node(self, node: &mut Node) -> RusticResult<Self::Reader> {
        self.reader(Some(node))
    }

    fn skip_hole(file: &mut Self::Reader) -> (u64, u64) {
        file.reader.skip_hole()
    }
}

/// Records read errors, which rustic would only log.
pub(crate) struct ErrorRecordingReader<R> {
    pub(crate) reader: R,
    pub(crate) path: PathBuf,
    pub(crate) problems: BackupErrors,
}

impl<R: Read> Read for ErrorRecordingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer);
        read.inspect_err(|error| {
            if error.kind() != io::ErrorKind::Interrupted {
                self.problems.unreadable(&self.path, error);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists a file, renames a new one over it, and then reads it.
    fn read_replaced(create: impl FnOnce(&Path)) -> (Option<(u64, String)>, Vec<String>) {
        let (directory, problems) = (tempfile::tempdir().unwrap(), BackupErrors::default());
        let (file, new) = (directory.path().join("file"), directory.path().join("new"));
        fs::write(&file, "old").unwrap();
        let volume = VolumeDirectory { name: "data".to_owned(), folder: directory.path().to_owned() };
        let source = VolumeSource::new(vec![volume], &[], problems.clone(), ProgressReporter::default());
        let ReadSourceEntry { mut node, open, .. } = source.unwrap().entries().last().unwrap().unwrap();
        create(&new);
        fs::rename(new, file).unwrap();
        let reader = open.unwrap().open_node(&mut node).ok();
        problems.check().unwrap();
        (reader.map(|reader| (node.meta.size, io::read_to_string(reader).unwrap())), problems.warnings())
    }

    #[test]
    fn the_record_of_project_files_is_saved_but_is_not_data() {
        let directory = tempfile::tempdir().unwrap();
        let volume = VolumeDirectory { name: "data".to_owned(), folder: directory.path().join("_data") };
        fs::create_dir(&volume.folder).unwrap();
        fs::write(directory.path().join(VOLUME_RECORD), "record").unwrap();
        let (problems, progress) = Default::default();
        let source = VolumeSource::new(vec![volume], &[".*".to_owned()], problems, progress).unwrap();
        assert_eq!(source.entries().last().unwrap().unwrap().path, Path::new("/data").join(VOLUME_RECORD));
        let mut snapshot = SnapshotFile::default();
        source.before_save(&mut snapshot, Vec::new()).unwrap();
        assert!(snapshot.tags.contains("empty=/data"));
    }

    #[test]
    fn a_replaced_file_is_saved_whole() {
        let saved = read_replaced(|path| fs::write(path, "new and longer").unwrap());
        assert_eq!(saved, (Some((14, "new and longer".to_owned())), Vec::new()));
    }

    #[test]
    fn a_file_that_becomes_a_link_or_a_pipe_is_reported() {
        let outside = tempfile::NamedTempFile::new().unwrap();
        let link = read_replaced(|path| std::os::unix::fs::symlink(&outside, path).unwrap());
        let pipe = read_replaced(|path| rustix::fs::mkfifoat(rustix::fs::CWD, path, Mode::RUSR).unwrap());
        for (saved, warnings) in [link, pipe] {
            assert_eq!(saved, None);
            assert!(
                warnings[0].ends_with("was not saved: its type changed during the backup"),
                "{warnings:?}"
            );
        }
    }
}
