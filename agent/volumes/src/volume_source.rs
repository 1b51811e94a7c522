//! Reads the files of volumes for a backup.
//!
//! Invariant: each volume becomes a directory under `/` in the backup, with the volume's name, owner and mode.
//! Directories come before their contents and names are sorted, as restic requires. File systems mounted inside a
//! volume are included.
//!
//! `rustic_core` detects which files have changed, and stores them.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Read, Take},
    path::{Path, PathBuf},
    vec,
};

use rustic_core::{ErrorKind, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult};
use skein_volumes_protocol::VolumeDirectory;

use crate::{file_metadata, problems::BackupErrors, progress::ProgressReporter};

pub(crate) struct VolumeSource {
    pub(crate) volumes: Vec<VolumeDirectory>,
    pub(crate) problems: BackupErrors,
    pub(crate) progress: ProgressReporter,
}

impl VolumeSource {
    fn walk(&self) -> Walk {
        let volumes = self.volumes.iter().map(|volume| (OsString::from(&volume.name), volume.folder.clone()));
        Walk { open: vec![Level { path: "/".into(), names: volumes.collect::<Vec<_>>().into_iter() }] }
    }
}

impl ReadSource for VolumeSource {
    type Open = VolumeFile;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        let files = self.walk().filter_map(|(_, found)| found.ok().filter(|(_, found)| found.is_file()));
        Ok(Some(files.map(|(_, found)| found.len()).sum()))
    }

    fn entries(&self) -> Entries {
        Entries { walk: self.walk(), problems: self.problems.clone(), progress: self.progress.clone() }
    }
}

/// A depth-first walk over several directories.
struct Walk {
    /// The stack of directories, from the root to the current one.
    open: Vec<Level>,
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
            let found = fs::symlink_metadata(&path).and_then(|found| {
                if found.is_dir() {
                    self.open.push(Level { path: saved_as.clone(), names: names(&path)?.into_iter() });
                }
                Ok(found)
            });
            return Some((saved_as, found.map(|found| (path.clone(), found)).map_err(|error| (path, error))));
        }
    }
}

fn names(folder: &Path) -> io::Result<Vec<(OsString, PathBuf)>> {
    let entries = fs::read_dir(folder)?.map(|entry| entry.map(|entry| (entry.file_name(), entry.path())));
    let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
    entries.sort_unstable();
    Ok(entries)
}

pub(crate) struct Entries {
    walk: Walk,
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
        let name = saved_as.file_name()?.to_owned();
        let node = file_metadata::describe(&path, &name, found);
        let node = node.inspect_err(|error| self.problems.unreadable(&path, error)).ok()?;
        self.progress.add_file();
        let file = VolumeFile { path, size: found.len(), problems: self.problems.clone() };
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

pub(crate) struct VolumeFile {
    path: PathBuf,
    size: u64,
    problems: BackupErrors,
}

impl ReadSourceOpen for VolumeFile {
    type Reader = ErrorRecordingReader<Take<File>>;

    fn open(self) -> RusticResult<Self::Reader> {
        let Self { path, size, problems } = self;
        match File::open(&path) {
            // A growing file, such as a log, is saved only up to the size that it had when it was listed.
            Ok(file) => Ok(ErrorRecordingReader { reader: file.take(size), path, problems }),
            Err(error) => {
                problems.unreadable(&path, &error);
                Err(RusticError::with_source(ErrorKind::InputOutput, path.display().to_string(), error))
            }
        }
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
