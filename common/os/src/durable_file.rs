//! Replaces files atomically and durably, and verifies their content when they are read.
//!
//! Invariant: a crash leaves either the complete old file or the complete new one. The new content is written to a
//! temporary file in the same directory and synced; then the file is renamed and the directory is synced. A header with
//! a type, version and checksum detects corruption.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// Bytes before the content: mark, version and checksum.
const HEADER: usize = 16;

/// The header of one type of file.
#[derive(Debug, Clone, Copy)]
pub struct FileFormat {
    pub mark: [u8; 8],
    pub version: u32,
}

/// Why a file cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidFile {
    #[error("the file does not start with the expected magic bytes")]
    Foreign,
    #[error("unsupported file format version {found}; this agent supports version {known}")]
    Version { found: u32, known: u32 },
    #[error("checksum mismatch: found {found:08x}, expected {expected:08x}")]
    Checksum { expected: u32, found: u32 },
}

impl FileFormat {
    /// Returns the content with its header.
    #[must_use]
    pub fn encode(&self, content: &[u8]) -> Vec<u8> {
        [&self.header(crc32c::crc32c(content)), content].concat()
    }

    fn header(&self, checksum: u32) -> Vec<u8> {
        [&self.mark[..], &self.version.to_le_bytes(), &checksum.to_le_bytes()].concat()
    }

    /// Like [`replace_private`] with [`Self::encode`], without holding the content in memory.
    ///
    /// # Errors
    /// The file system or `write` reports an error. The old file is still there.
    pub fn stream_private(
        &self,
        folder: &Path,
        name: &str,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let staged = StagedFile::create(folder.join(format!("{name}.new")), 0o600)?;
        staged.file().write_all(&[0; HEADER])?;
        let mut content = crc32c::Crc32cWriter::new(staged.file());
        write(&mut content)?;
        staged.file().write_all_at(&self.header(content.crc32c()), 0)?;
        staged.commit(&folder.join(name))
    }

    /// Verifies the header and returns the content.
    ///
    /// # Errors
    /// The file has a different type or version, or is corrupt.
    pub fn decode<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], InvalidFile> {
        let (Some(mark), Some(version), Some(expected), Some(content)) =
            (bytes.first_chunk::<8>(), word(bytes, 8), word(bytes, 12), bytes.get(HEADER..))
        else {
            return Err(InvalidFile::Foreign);
        };
        if *mark != self.mark {
            return Err(InvalidFile::Foreign);
        }
        if version != self.version {
            return Err(InvalidFile::Version { found: version, known: self.version });
        }
        let found = crc32c::crc32c(content);
        if found == expected { Ok(content) } else { Err(InvalidFile::Checksum { expected, found }) }
    }
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk::<4>().map(|word| u32::from_le_bytes(*word))
}

/// Replaces the file `name` with `bytes`.
///
/// # Errors
/// The file system reports an error. The old file is still there.
pub fn replace(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    write(folder, name, bytes, 0o666)
}

/// Like [`replace`], for a file that only this user can read.
///
/// # Errors
/// The file system reports an error. The old file is still there.
pub fn replace_private(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    write(folder, name, bytes, 0o600)
}

fn write(folder: &Path, name: &str, bytes: &[u8], mode: u32) -> io::Result<()> {
    let staged = StagedFile::create(folder.join(format!("{name}.new")), mode)?;
    staged.file().write_all(bytes)?;
    staged.commit(&folder.join(name))
}

/// A temporary file that either replaces its target completely or is deleted.
#[derive(Debug)]
pub struct StagedFile {
    path: PathBuf,
    file: File,
    is_committed: bool,
}

impl StagedFile {
    /// Creates the temporary file, which must be on the same file system as the target.
    ///
    /// # Errors
    /// The file system reports an error.
    pub fn create(path: PathBuf, mode: u32) -> io::Result<Self> {
        // A file that a crash left behind may have other permissions.
        let _ = fs::remove_file(&path);
        let file = File::options().write(true).create_new(true).mode(mode).open(&path)?;
        Ok(Self { path, file, is_committed: false })
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    #[must_use]
    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Syncs the file, renames it to `target` and syncs the directory.
    ///
    /// # Errors
    /// The file system reports an error.
    pub fn commit(mut self, target: &Path) -> io::Result<()> {
        use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};

        self.file.sync_all()?;
        fs::rename(&self.path, target)?;
        self.is_committed = true;
        let directory = target.parent().filter(|parent| !parent.as_os_str().is_empty());
        match File::open(directory.unwrap_or(Path::new("."))).and_then(|directory| directory.sync_all()) {
            // Some network file systems cannot sync a directory, and a user may have only write access to it.
            Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => Ok(()),
            synced => synced,
        }
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if !self.is_committed {
            let _ = fs::remove_file(&self.path);
        }
    }
}
