//! The usage of the file systems that hold given directories.
//!
//! Invariant: no other file system is queried. 50 containers mean 100 mounts, any of which may hang. sysinfo is not
//! used because it queries every mount that it lists, and reports neither inodes nor reserved space.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustix::fs::{major, minor, stat, statvfs};

/// Where a file system is mounted. Looked up only once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSystemMount {
    /// The directory for which this file system was looked up.
    pub folder: PathBuf,
    pub number: u64,
    pub device: String,
    pub kind: String,
    pub point: String,
}

/// The current usage of one file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSystem {
    pub mount: FileSystemMount,
    pub bytes: u64,
    pub free_bytes: u64,
    /// Available to users other than root.
    pub available_bytes: u64,
    pub files: u64,
    pub free_files: u64,
}

/// Returns the file systems of these directories, in order and without duplicates. A missing directory is skipped.
pub fn mounts(folders: &[&Path]) -> Vec<FileSystemMount> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mut found: Vec<FileSystemMount> = Vec::new();
    for folder in folders {
        let Ok(status) = stat(*folder) else { continue };
        if found.iter().all(|mount| mount.number != status.st_dev) {
            let number = format!("{}:{}", major(status.st_dev), minor(status.st_dev));
            let (point, kind, device) = mount(&table, &number).unwrap_or_default();
            let folder = folder.to_path_buf();
            found.push(FileSystemMount { folder, number: status.st_dev, device, kind, point });
        }
    }
    found
}

/// Returns the first mount point, the file system type and the device for a device number.
fn mount(table: &str, number: &str) -> Option<(String, String, String)> {
    table.lines().find_map(|line| {
        let (place, file_system) = line.split_once(" - ")?;
        let mut place = place.split(' ');
        let is_it = place.nth(2)? == number;
        let point = place.nth(1).filter(|_| is_it)?;
        let mut file_system = file_system.split(' ');
        Some((point.to_owned(), file_system.next()?.to_owned(), file_system.next()?.to_owned()))
    })
}

impl FileSystemMount {
    /// Whether it still holds the directory.
    pub fn is_current(&self) -> bool {
        stat(&self.folder).is_ok_and(|status| status.st_dev == self.number)
    }

    /// Returns `None` if the file system cannot be queried.
    pub fn measure(&self) -> Option<FileSystem> {
        let found = statvfs(&self.folder).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Some(FileSystem {
            mount: self.clone(),
            bytes: bytes(found.f_blocks),
            free_bytes: bytes(found.f_bfree),
            available_bytes: bytes(found.f_bavail),
            files: found.f_files,
            free_files: found.f_ffree,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "23 1 254:0 / / rw,relatime - ext4 /dev/vda rw
24 23 0:5 / /dev rw - devtmpfs devtmpfs rw
60 23 254:0 /var/lib /srv rw shared:1 - ext4 /dev/vda rw
";

    #[test]
    fn first_mount_point_of_a_device_is_used() {
        let found = |number| mount(TABLE, number).map(|(point, ..)| point);
        assert_eq!(found("254:0").as_deref(), Some("/"));
        assert_eq!(found("0:5").as_deref(), Some("/dev"));
        assert_eq!((found("9:9"), mount("nonsense", "0:5")), (None, None));
    }

    #[test]
    fn file_systems_are_deduplicated() {
        let (root, none) = (Path::new("/"), Path::new("/no/such/directory"));
        let mounts = mounts(&[none, root, Path::new("/.")]);
        assert_eq!(mounts.len(), 1);
        let root = mounts[0].measure().expect("it answers");
        assert!(root.available_bytes <= root.free_bytes && root.free_bytes < root.bytes, "{root:?}");
    }
}
