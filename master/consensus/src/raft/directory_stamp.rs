//! Detects that a data directory is a copy.
//!
//! The stamp is a file that contains its own inode number and creation time. A rename preserves both, and a copy cannot.
//! The master replaces the file when it starts and stops, which also exposes a copy that was written over existing files.
//! Snapshots of a disk or a file system preserve inodes and are not detected; see `committed_conflict.rs`.

use std::{
    fs::{self, Metadata},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::UNIX_EPOCH,
};

use skein_os::durable_file::StagedFile;

const FILE: &str = "stamp";

fn stamp_of(file: &Metadata) -> String {
    let created = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    format!("{} {}\n", file.ino(), created.unwrap_or_default().as_nanos())
}

/// A directory without a stamp is new or was written by version 0.2 or earlier, and is trusted.
pub fn is_copy(directory: &Path) -> io::Result<bool> {
    let path = directory.join(FILE);
    match fs::read(&path) {
        Ok(stamp) => Ok(stamp != stamp_of(&fs::metadata(path)?).as_bytes()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Marks the directory as the original.
pub fn renew(directory: &Path) -> io::Result<()> {
    let staged = StagedFile::create(directory.join(FILE).with_extension("new"), 0o644)?;
    let stamp = stamp_of(&fs::metadata(staged.path())?);
    staged.file().write_all(stamp.as_bytes())?;
    staged.commit(&directory.join(FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_detected_and_renames_are_not() {
        let root = tempfile::tempdir().unwrap();
        let [original, renamed, copy] = ["original", "renamed", "copy"].map(|name| root.path().join(name));
        fs::create_dir(&original).unwrap();
        assert!(!is_copy(&original).unwrap());
        renew(&original).unwrap();
        fs::rename(original, &renamed).unwrap();
        assert!(!is_copy(&renamed).unwrap());

        fs::create_dir(&copy).unwrap();
        fs::copy(renamed.join(FILE), copy.join(FILE)).unwrap();
        assert!(is_copy(&copy).unwrap());

        renew(&renamed).unwrap();
        fs::copy(copy.join(FILE), renamed.join(FILE)).unwrap();
        assert!(is_copy(&renamed).unwrap(), "overwritten in place");
    }
}
