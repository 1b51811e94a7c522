//! Keeps containers from starting without a disk or a share that is mounted late, or not at all.
//!
//! Before a container is created, the agent records which mount holds each of its host paths, and which holds the
//! engine's volumes. A path that was deleted from a mounted disk is not affected.
//!
//! Invariant: a path is accessed only after its mount has disappeared, because a network file system can hang.
//!
//! See `host_paths` in `agent/core` for paths without a record.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use skein_agent_core::{RuntimeError, balance};
use skein_common::{
    instance::assignment::Assignment,
    service::{MountKind, is_system_path},
};
use skein_os::durable_file;
use tokio::task;

/// Has a file with the mount point for each path that is not on the root file system.
const DIRECTORY: &str = "mount-points";
/// Serializes the writes, because containers share paths.
static RECORDS: Mutex<()> = Mutex::new(());

#[derive(Debug)]
enum Storage {
    HostPath(PathBuf),
    /// The directory of the engine's volumes.
    Volumes(PathBuf),
}

/// Fails while a disk that the instance may need is not mounted. `engine` is the engine's data directory.
pub(super) async fn check(
    data_dir: &Path,
    engine: &Path,
    assignment: &Assignment,
) -> Result<(), RuntimeError> {
    let binds = assignment.container.mounts.iter().filter(|mount| mount.kind == MountKind::Bind);
    let paths = binds.filter(|mount| !is_system_path(&mount.source));
    let volumes = engine.is_absolute().then(|| Storage::Volumes(engine.join("volumes")));
    let all: Vec<_> =
        paths.map(|mount| Storage::HostPath(PathBuf::from(&mount.source))).chain(volumes).collect();
    if all.is_empty() {
        return Ok(());
    }
    let records = data_dir.join(DIRECTORY);
    let checked = task::spawn_blocking(move || {
        let mounts = String::from_utf8_lossy(&fs::read("/proc/self/mounts").ok()?).into_owned();
        all.iter().find_map(|storage| storage.problem(&records, &mounts))
    });
    match checked.await.ok().flatten() {
        None => Ok(()),
        // Another node may be able to run it.
        Some(problem) if assignment.exclusive_sources.is_empty() => Err(RuntimeError::Rejected(problem)),
        Some(problem) => Err(RuntimeError::MissingFile(problem)),
    }
}

impl Storage {
    /// Explains which mount is missing, or else updates the record. Blocks.
    fn problem(&self, records: &Path, mounts: &str) -> Option<String> {
        let (Self::HostPath(path) | Self::Volumes(path)) = self;
        let name = format!("{:016x}", balance::key(path.as_os_str().as_encoded_bytes()));
        let (record, current) = (records.join(&name), mount_point(mounts, path)?);
        let known = fs::read_to_string(&record).unwrap_or_else(|_| "/".to_owned());
        if known == current {
            return None;
        }
        // With content, the data has been moved off that disk.
        if Path::new(&known).starts_with(&current) && self.is_empty() {
            let remedy =
                if matches!(self, Self::Volumes(_)) { "mount it and restart Docker" } else { "mount it" };
            return Some(format!(
                "{} was on {known}, which is not mounted: {remedy}, or delete {} to start without its data",
                path.display(),
                record.display()
            ));
        }
        let _writing = RECORDS.lock();
        let written = fs::create_dir_all(records)
            .and_then(|()| durable_file::replace(records, &name, current.as_bytes()));
        if let Err(error) = written {
            tracing::warn!(path = %path.display(), %error, "failed to record the mount point of a path");
        }
        None
    }

    fn is_empty(&self) -> bool {
        let (Self::HostPath(path) | Self::Volumes(path)) = self;
        // The engine keeps files of its own next to the volumes.
        let is_data = |entry: fs::DirEntry| matches!(self, Self::HostPath(_)) || entry.path().is_dir();
        match fs::read_dir(path) {
            Ok(entries) => !entries.flatten().any(is_data),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

/// Returns where the disk or share that holds `path` is mounted, or `None` if an access would mount it. `mounts` has the
/// format of fstab(5). A tmpfs is ignored, because a boot empties it.
fn mount_point(mounts: &str, path: &Path) -> Option<String> {
    let above = Vec::from_iter(mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let (device, point, kind) = (fields.next()?, fields.next()?.replace("\\040", " "), fields.next()?);
        (kind != "tmpfs" && path.starts_with(&point)).then_some((device, point, kind))
    }));
    let (disk, _, kind) = above.iter().max_by_key(|(_, point, _)| point.len())?;
    // Docker and the agent's sandbox bind directories within a disk, and these mounts come and go.
    let points = above.iter().filter(|(device, ..)| device == disk).map(|(_, point, _)| point);
    points.min_by_key(|point| point.len()).filter(|_| *kind != "autofs").cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "/dev/vda / ext4 rw 0 0\n";

    fn with_disk(point: &Path, kind: &str) -> String {
        format!("{ROOT}/dev/vdb {} {kind} rw 0 0\n", point.display().to_string().replace(' ', "\\040"))
    }

    #[test]
    fn a_host_path_waits_for_its_disk_unless_its_data_has_moved() {
        let directory = tempfile::tempdir().unwrap();
        let (records, disk) = (directory.path().join("records"), directory.path().join("my disk"));
        let (path, mounted) = (Storage::HostPath(disk.join("db")), with_disk(&disk, "ext4"));
        for mounts in [ROOT, with_disk(&disk, "tmpfs").as_str(), ROOT, mounted.as_str(), mounted.as_str()] {
            assert_eq!(path.problem(&records, mounts), None, "{mounts}");
        }
        assert!(path.problem(&records, ROOT).unwrap().contains("my disk, which is not mounted"));
        fs::create_dir_all(disk.join("db")).unwrap();
        assert!(path.problem(&records, ROOT).is_some(), "an empty directory is not the data");
        assert_eq!(path.problem(&records, &mounted), None);

        fs::write(disk.join("db/rows"), "").unwrap();
        assert_eq!(path.problem(&records, ROOT), None);
        fs::remove_dir_all(&disk).unwrap();
        assert_eq!(path.problem(&records, ROOT), None);
    }

    #[test]
    fn a_bind_mount_within_a_disk_and_an_idle_automount_are_not_disks() {
        let (disk, auto) = ("/dev/vdb /mnt ext4\n", "systemd-1 /mnt autofs\n");
        for (mounts, expected) in [
            (format!("{ROOT}/dev/vda /mnt/db ext4"), Some("/")),
            (format!("{ROOT}{disk}/dev/vdb /mnt/db ext4"), Some("/mnt")),
            (format!("{ROOT}{auto}{disk}"), Some("/mnt")),
            (format!("{ROOT}{auto}"), None),
        ] {
            assert_eq!(mount_point(&mounts, Path::new("/mnt/db/rows")).as_deref(), expected, "{mounts}");
        }
    }

    #[test]
    fn an_engine_that_has_started_without_its_disk_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let (records, engine) = (directory.path().join("records"), directory.path().join("docker"));
        let volumes = Storage::Volumes(engine.join("volumes"));
        assert_eq!(volumes.problem(&records, &with_disk(&engine, "xfs")), None);
        fs::create_dir_all(engine.join("volumes")).unwrap();
        fs::write(engine.join("volumes/metadata.db"), "").unwrap();
        assert!(volumes.problem(&records, ROOT).unwrap().contains("restart Docker"));
        fs::remove_dir_all(&records).unwrap();
        assert_eq!(volumes.problem(&records, ROOT), None);
    }
}
