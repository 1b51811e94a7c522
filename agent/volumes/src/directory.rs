//! A repository in a directory, which several nodes may share.
//!
//! Invariant: a file appears under its final name only when all of its content is on disk. A directory that cannot be
//! listed is an error: if it were treated as empty, pruning would delete the data of every backup.

use std::{
    fs::{self, File},
    io::{self, BufWriter, ErrorKind as Kind, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use rustic_core::{
    ALL_FILE_TYPES, BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend,
};
use rustix::fs::{FlockOperation, flock};

/// This file is locked while the repository is created or pruned. restic ignores it.
const LOCK: &str = "skein.lock";
/// The suffix of temporary files.
const UNFINISHED: &str = "-tmp";
/// A temporary file older than this was left behind by a process that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Clone)]
pub(crate) struct DirectoryBackend(PathBuf);

impl DirectoryBackend {
    /// The directory must already exist. Otherwise an empty one would take the place of a file system that is not
    /// mounted.
    pub(crate) fn open(location: &str) -> Result<Self, String> {
        let folder = Path::new(location);
        if !folder.is_absolute() {
            return Err(format!("repository {location:?}: expected an absolute directory path"));
        }
        match fs::metadata(folder) {
            Ok(found) if found.is_dir() => Ok(Self(folder.to_owned())),
            Ok(_) => Err(format!("repository {location}: not a directory")),
            Err(error) if error.kind() == Kind::NotFound => Err(format!(
                "repository {location}: no such directory on this node; mount the directory, or create it for a new repository"
            )),
            Err(error) => Err(format!("repository {location}: {error}")),
        }
    }

    /// Waits until no other process is creating or pruning the repository. The lock is released when the returned file
    /// is closed, even if the process is killed.
    pub(crate) fn lock(&self) -> io::Result<File> {
        let file = File::options().create(true).truncate(false).write(true).open(self.0.join(LOCK))?;
        // A file system without locks, such as some FUSE file systems, is treated like an object store.
        let _ = flock(&file, FlockOperation::LockExclusive);
        Ok(file)
    }

    /// Writes an empty file that is not part of restic's format.
    pub(crate) fn touch(&self, name: &str) -> RusticResult<()> {
        let path = self.0.join(name);
        File::create(&path).map(drop).map_err(failed("writing", &path))
    }

    /// Removes temporary files that killed processes left behind.
    pub(crate) fn remove_abandoned(&self) -> io::Result<()> {
        for kind in ALL_FILE_TYPES {
            for folder in self.folders(kind)? {
                for entry in entries(&folder)? {
                    let is_unfinished = entry.file_name().to_string_lossy().ends_with(UNFINISHED);
                    let age = entry.metadata().and_then(|found| found.modified()).map(|at| at.elapsed());
                    if is_unfinished && age.is_ok_and(|age| age.is_ok_and(|age| age > ABANDONED_AFTER)) {
                        ignore_not_found(fs::remove_file(entry.path()))?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns every directory that holds files of this kind.
    fn folders(&self, kind: FileType) -> io::Result<Vec<PathBuf>> {
        let folder = self.0.join(kind.dirname());
        match kind {
            FileType::Pack => {
                let folders = entries(&folder)?.into_iter().map(|entry| entry.path());
                Ok(folders.filter(|path| path.is_dir()).collect())
            }
            _ => Ok(vec![folder]),
        }
    }

    fn path(&self, kind: FileType, id: &Id) -> PathBuf {
        let folder = self.0.join(kind.dirname());
        let name = id.to_hex();
        match kind {
            FileType::Config => folder,
            FileType::Pack => folder.join(&name.as_str()[..2]).join(name.as_str()),
            _ => folder.join(name.as_str()),
        }
    }

    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            let found = ignore_not_found(fs::metadata(self.0.join(kind.dirname())))?;
            return Ok(found.map(|found| (Id::default(), size(&found))).into_iter().collect());
        }
        let mut found = Vec::new();
        for folder in self.folders(kind)? {
            for entry in entries(&folder)? {
                if let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok())
                    && let Some(file) = ignore_not_found(entry.metadata())?
                {
                    found.push((id, size(&file)));
                }
            }
        }
        Ok(found)
    }

    fn write(&self, path: &Path, parts: &[Bytes]) -> io::Result<()> {
        let folder = path.parent().unwrap_or(&self.0);
        fs::create_dir_all(folder)?;
        let mut unfinished = path.to_owned().into_os_string();
        unfinished.push(UNFINISHED);
        let options = File::options().create(true).truncate(true).write(true).mode(0o600).clone();
        let written = options.open(&unfinished).and_then(|file| {
            // A pack of small files has thousands of parts.
            let mut file = BufWriter::with_capacity(256 << 10, file);
            parts.iter().try_for_each(|part| file.write_all(part))?;
            file.into_inner()?.sync_all()
        });
        if let Err(error) = written.and_then(|()| fs::rename(&unfinished, path)) {
            let _ = fs::remove_file(&unfinished);
            return Err(error);
        }
        // Some network file systems cannot sync directories, and do not need to.
        let _ = File::open(folder).and_then(|folder| folder.sync_all());
        Ok(())
    }
}

fn entries(folder: &Path) -> io::Result<Vec<fs::DirEntry>> {
    fs::read_dir(folder)?.collect()
}

/// Maps `NotFound` to `None`, because another node may remove a file during a listing.
fn ignore_not_found<T>(done: io::Result<T>) -> io::Result<Option<T>> {
    match done {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == Kind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Repository files are always smaller than 4 GiB.
fn size(found: &fs::Metadata) -> u32 {
    u32::try_from(found.len()).unwrap_or(u32::MAX)
}

fn failed(what: &str, path: &Path) -> impl FnOnce(io::Error) -> Box<RusticError> {
    let message = format!("{what} {} failed", path.display());
    move |error| RusticError::with_source(ErrorKind::Backend, message, error)
}

impl ReadBackend for DirectoryBackend {
    fn location(&self) -> String {
        self.0.display().to_string()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.list(kind).map_err(failed("listing", &self.0.join(kind.dirname())))
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let path = self.path(kind, id);
        fs::read(&path).map(Bytes::from).map_err(failed("reading", &path))
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let path = self.path(kind, id);
        let mut part = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut part, offset.into()));
        read.map(|()| part.into()).map_err(failed("reading", &path))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        self.path(kind, id).display().to_string()
    }
}

impl WriteBackend for DirectoryBackend {
    fn create(&self) -> RusticResult<()> {
        for kind in ALL_FILE_TYPES {
            let folder = self.0.join(kind.dirname());
            fs::create_dir_all(&folder).map_err(failed("creating", &folder))?;
        }
        Ok(())
    }

    fn write_bytes(&self, kind: FileType, id: &Id, _cacheable: bool, bytes: BytesList) -> RusticResult<()> {
        let path = self.path(kind, id);
        self.write(&path, bytes.slice()).map_err(failed("writing", &path))
    }

    fn remove(&self, kind: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        let path = self.path(kind, id);
        ignore_not_found(fs::remove_file(&path)).map(|_| ()).map_err(failed("removing", &path))
    }
}
