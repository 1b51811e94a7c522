//! Keeps containers from starting without a disk or a share that is mounted late, or not at all.
//!
//! Before a container is created, the agent records which mount holds each of its host paths, and which holds the
//! engine's volumes. A path that was deleted from a mounted disk is not affected. It also records the engine's
//! directories, because a new `data-root` leaves the volumes behind. A volume that was deleted is not created again.
//!
//! Invariant: no container starts on a disk before that is recorded. A host path is never accessed, because a
//! network file system can hang.
//!
//! See `mount_points` in `agent/core` for the decision, and `host_paths` for paths without a record.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use skein_agent_core::{
    RuntimeError, balance,
    storage::mount_points::{self, MountVerdict},
};
use skein_common::{instance::assignment::Assignment, service::Mount};
use skein_os::durable_file;
use tokio::task;

use crate::host::if_present;

/// Has a file with the mount point for each path that is not on the root file system.
const DIRECTORY: &str = "mount-points";
/// Lists the directories in which the engine has kept its volumes, one per line.
const VOLUME_DIRECTORIES: &str = "volume-directories";
const MOUNTS: &str = "/proc/self/mounts";
/// Serializes the writes, because containers share paths.
static RECORDS: Mutex<()> = Mutex::new(());

#[derive(Debug)]
enum GuardedPath {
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
    let paths = assignment.container.mounts.iter().filter_map(guarded_path);
    let directory = engine.is_absolute().then(|| engine.join("volumes"));
    let volumes = directory.clone().map(GuardedPath::Volumes);
    let named = assignment.container.mounts.iter().filter(|mount| mount.storage().pins());
    let names = named.map(|mount| &mount.source).chain(assignment.anonymous_volumes.values());
    let (names, mut expected) = (Vec::from_iter(names.cloned()), assignment.expected_volumes.clone());
    expected.retain(|name| names.contains(name));
    let all: Vec<_> = paths.map(|path| GuardedPath::HostPath(path.to_owned())).chain(volumes).collect();
    if all.is_empty() || !cfg!(target_os = "linux") {
        return Ok(());
    }
    let records = data_dir.join(DIRECTORY);
    let checked = task::spawn_blocking(move || {
        check_all(&all, &records, Path::new(MOUNTS))?;
        let Some(current) = directory else { return Ok(()) };
        check_left_behind(&records, &current, &names).and_then(|()| check_exist(&current, &expected))
    })
    .await;
    checked.unwrap_or_else(|panicked| Err(panicked.to_string())).map_err(|problem| {
        match assignment.exclusive_sources.is_empty() {
            // Another node may be able to run it.
            true => RuntimeError::Rejected(problem),
            false => RuntimeError::MissingFile(problem),
        }
    })
}

/// Fails while the disk that held this path is not mounted, so that a backup does not save the directory below it.
pub(crate) async fn check_path(data_dir: &Path, path: &Path) -> Result<(), String> {
    if !cfg!(target_os = "linux") {
        return Ok(());
    }
    let (all, records) = ([GuardedPath::HostPath(path.to_owned())], data_dir.join(DIRECTORY));
    let checked = task::spawn_blocking(move || check_all(&all, &records, Path::new(MOUNTS))).await;
    checked.unwrap_or_else(|panicked| Err(panicked.to_string()))
}

/// With shared propagation, the container itself may mount the path, as rclone does, and would wait for itself.
fn guarded_path(mount: &Mount) -> Option<&Path> {
    if !mount.storage().is_user_path() {
        return None;
    }
    let path = Path::new(&mount.source);
    if mount.options.propagation.ends_with("shared") { path.parent() } else { Some(path) }
}

/// Blocks.
fn check_all(all: &[GuardedPath], records: &Path, mounts: &Path) -> Result<(), String> {
    let mounts = fs::read(mounts).map_err(|error| failed("read", mounts, &error))?;
    let mounts = String::from_utf8_lossy(&mounts);
    all.iter().try_for_each(|storage| storage.check(records, &mounts))
}

/// Fails if one of these volumes exists only in an earlier directory of the engine. Blocks.
fn check_left_behind(records: &Path, current: &Path, names: &[String]) -> Result<(), String> {
    if names.is_empty() {
        return Ok(());
    }
    let (file, writing) = (records.join(VOLUME_DIRECTORIES), RECORDS.lock());
    let known = read_record(&file)?.unwrap_or_default();
    if !known.lines().any(|line| Path::new(line) == current) {
        write_record(records, VOLUME_DIRECTORIES, &format!("{known}{}\n", current.display()))?;
    }
    drop(writing);
    let missing = names.iter().filter(|name| !current.join(name).exists());
    let mut earlier = missing.flat_map(|name| known.lines().map(move |line| Path::new(line).join(name)));
    let Some(left) = earlier.find(|path| path.exists()) else { return Ok(()) };
    // A volume that is moved without Docker's metadata loses its labels, and would be reported as recreated.
    Err(format!(
        "Docker's data-root has changed, and {} was left behind: change it back, or stop Docker and move all volumes \
         with their metadata.db to {}, or delete {} to start without its data",
        left.display(),
        current.display(),
        file.display()
    ))
}

/// Without root, or with an engine on another machine, the volumes are not visible. Blocks.
fn check_exist(volumes: &Path, names: &[String]) -> Result<(), String> {
    let is_visible = || volumes.join("metadata.db").exists();
    match names
        .iter()
        .find(|name| volumes.join(name).try_exists().is_ok_and(|exists| !exists) && is_visible())
    {
        Some(name) => Err(format!(
            "volume {name} had its data, but was deleted outside Skein: run skein volume restore, or start with an \
             empty one after docker volume create {name}"
        )),
        None => Ok(()),
    }
}

fn read_record(file: &Path) -> Result<Option<String>, String> {
    if_present(fs::read_to_string(file)).map_err(|error| failed("read", file, &error))
}

/// The caller holds [`RECORDS`].
fn write_record(records: &Path, name: &str, text: &str) -> Result<(), String> {
    fs::create_dir_all(records)
        .and_then(|()| durable_file::replace(records, name, text.as_bytes()))
        .map_err(|error| failed("write", &records.join(name), &error))
}

fn failed(verb: &str, file: &Path, error: &io::Error) -> String {
    format!(
        "cannot check that the container's disks are mounted: failed to {verb} {}: {error}",
        file.display()
    )
}

impl GuardedPath {
    /// Explains which mount is missing, or else updates the record.
    fn check(&self, records: &Path, mounts: &str) -> Result<(), String> {
        let (path, remedy) = match self {
            Self::HostPath(path) => (path, "mount it"),
            Self::Volumes(path) => (path, "mount it and restart Docker"),
        };
        let name = format!("{:016x}", balance::key(path.as_os_str().as_encoded_bytes()));
        let record = records.join(&name);
        let known = read_record(&record)?.unwrap_or_else(|| mount_points::ROOT.to_owned());
        match mount_points::judge(mounts, path, &known) {
            MountVerdict::Unchanged => Ok(()),
            MountVerdict::Missing => Err(format!(
                "{} was on {known}, which is not mounted: {remedy}, or delete {} if its data has moved or is gone",
                path.display(),
                record.display()
            )),
            MountVerdict::Record(current) => {
                let _writing = RECORDS.lock();
                write_record(records, &name, &current)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_common::service::{MountKind, MountOptions};

    use super::*;

    const ROOT: &str = "/dev/vda / ext4 rw 0 0\n";

    #[test]
    fn a_stray_file_does_not_end_the_wait_for_a_disk() {
        let directory = tempfile::tempdir().unwrap();
        let (records, disk) = (directory.path().join("records"), directory.path().join("disk"));
        let mounted = format!("{ROOT}/dev/vdb {} ext4 rw 0 0\n", disk.display());
        fs::create_dir_all(disk.join("stray")).unwrap();
        for (storage, remedy) in [
            (GuardedPath::HostPath(disk.clone()), "mount it, or"),
            (GuardedPath::Volumes(disk), "restart Docker"),
        ] {
            assert_eq!(storage.check(&records, &mounted), Ok(()));
            assert!(storage.check(&records, ROOT).unwrap_err().contains(remedy));
            assert_eq!(storage.check(&records, &mounted), Ok(()));
            fs::remove_dir_all(&records).unwrap();
            assert_eq!(storage.check(&records, ROOT), Ok(()));
        }
    }

    #[test]
    fn a_container_does_not_wait_for_its_own_mount() {
        for (propagation, expected) in [("", "/mnt/cloud"), ("rslave", "/mnt/cloud"), ("rshared", "/mnt")] {
            let mount = Mount {
                kind: MountKind::Bind,
                source: "/mnt/cloud".to_owned(),
                target: "/data".to_owned(),
                read_only: false,
                options: MountOptions { propagation: propagation.to_owned(), ..MountOptions::default() },
            };
            assert_eq!(guarded_path(&mount), Some(Path::new(expected)), "{propagation}");
        }
    }

    #[test]
    fn a_new_data_root_does_not_replace_a_volume_with_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        let [records, old, new] = ["records", "old", "new"].map(|name| directory.path().join(name));
        let check = |current: &Path, name: &str| check_left_behind(&records, current, &[name.to_owned()]);
        assert_eq!(check(&old, "db"), Ok(()));
        fs::create_dir_all(old.join("db")).unwrap();
        assert_eq!(check(&new, "other"), Ok(()));
        assert!(check(&new, "db").unwrap_err().contains("with their metadata.db"));
        fs::create_dir_all(new.join("db")).unwrap();
        assert_eq!(check(&new, "db"), Ok(()));
    }

    #[test]
    fn a_deleted_volume_is_not_replaced_with_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        let check = || check_exist(directory.path(), &["db".to_owned()]);
        assert_eq!(check(), Ok(()), "the engine keeps its volumes elsewhere");
        fs::write(directory.path().join("metadata.db"), "").unwrap();
        assert!(check().unwrap_err().contains("docker volume create db"));
        fs::create_dir(directory.path().join("db")).unwrap();
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn a_container_waits_if_its_disk_cannot_be_checked_or_recorded() {
        let directory = tempfile::tempdir().unwrap();
        let (records, mounts) = (directory.path().join("records"), directory.path().join("mounts"));
        let problem =
            || check_all(&[GuardedPath::HostPath("/mnt/db".into())], &records, &mounts).unwrap_err();
        assert!(problem().contains("failed to read"), "{}", problem());
        fs::write(&mounts, format!("{ROOT}/dev/vdb /mnt ext4")).unwrap();
        std::os::unix::fs::symlink("nowhere", &records).unwrap();
        assert!(problem().contains("failed to write"), "{}", problem());
    }
}
