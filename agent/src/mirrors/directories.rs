//! The directories of replicated volumes, below the mount point of their device.
//!
//! Invariant: a directory is created only on the mounted device. One on the mount point's own file system would pass
//! for an empty volume. No path below a mount point is touched while the device is frozen, because that would block.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, fchown},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::{
    fs::{CWD, RenameFlags, renameat_with},
    io::Errno,
};
use skein_agent_core::RuntimeError;
use skein_common::service::Mount;
use skein_storage_protocol::{CopyStatus, paths};
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

/// A failover usually takes less. The next try would come only after a backoff.
const MOUNTED_WITHIN: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(50);
/// Holds the content that restores have replaced, in a directory for each.
const REPLACED: &str = "replaced";
/// Holds the image's files until they are complete. It is inside the volume, so that a restore removes it.
const UNFILLED: &str = ".skein-unfilled";

/// Whether the path is on a device that is mounted here, and accepts writes.
pub(crate) fn is_served(path: &str) -> bool {
    let status = paths::split(path).and_then(|(device, _)| fs::read(paths::status_file(device)).ok());
    let status = status.and_then(|json| serde_json::from_slice::<CopyStatus>(&json).ok());
    status.is_some_and(|status| status.is_serving && !status.is_frozen)
}

/// The directory for what restores have replaced, on the same device as `path`.
pub(crate) fn replaced(path: &str) -> Option<PathBuf> {
    Some(Path::new(&paths::mount_point(paths::split(path)?.0)).join(REPLACED))
}

/// Creates a missing directory, and returns whether it lacks the image's files.
pub(crate) fn create(path: &str) -> io::Result<bool> {
    let unmounted =
        || io::Error::other("its replicated device is not mounted on this node: see skein volume ls");
    let (device, rest) = paths::split(path).filter(|_| is_served(path)).ok_or_else(unmounted)?;
    let mount_point = PathBuf::from(paths::mount_point(device));
    let root = File::open(&mount_point)?;
    if root.metadata()?.dev() == fs::metadata(mount_point.with_file_name(""))?.dev() {
        return Err(unmounted());
    }
    // Unlike its path, the open directory still refers to the device after an unmount.
    let directory = format!("/proc/self/fd/{}/{rest}", root.as_raw_fd());
    fs::create_dir_all(&directory)?;
    Ok(Path::new(&directory).join(UNFILLED).try_exists()? || fs::read_dir(directory)?.next().is_none())
}

/// Waits until the replicated volumes among the mounts can be used. Returns those that should get the image's files.
pub(crate) async fn wait_for(mounts: &[Mount]) -> Result<Vec<&Mount>, RuntimeError> {
    let (deadline, mut empty) = (Instant::now() + MOUNTED_WITHIN, Vec::new());
    for mount in mounts.iter().filter(|mount| paths::split(&mount.source).is_some()) {
        while !is_served(&mount.source) && Instant::now() < deadline {
            sleep(POLL).await;
        }
        let path = mount.source.clone();
        let created = async { timeout(MOUNTED_WITHIN, spawn_blocking(move || create(&path))).await?? };
        let waiting =
            |error| RuntimeError::MissingFile(format!("waiting for the volume at {}: {error}", mount.target));
        let is_empty: io::Result<bool> = created.await;
        if is_empty.map_err(waiting)? && !mount.options.no_copy {
            empty.push(mount);
        }
    }
    Ok(empty)
}

/// Has `copy` fill the source of a mount, unless the volume has been filled in the meantime. An interrupted copy is
/// repeated.
pub(crate) async fn fill(
    mount: &Mount,
    copy: impl AsyncFnOnce(Mount) -> Result<(), RuntimeError>,
) -> Result<(), RuntimeError> {
    // Two copies would share their directory.
    static FILLING: Mutex<()> = Mutex::const_new(());
    let _turn = FILLING.lock().await;
    if wait_for(std::slice::from_ref(mount)).await?.is_empty() {
        return Ok(());
    }
    copy(Mount { source: format!("{}/{UNFILLED}", mount.source), ..mount.clone() }).await?;
    let volume = PathBuf::from(&mount.source);
    async { spawn_blocking(move || publish(&volume)).await? }.await.map_err(|error| {
        RuntimeError::Failed(format!("failed to fill the volume at {}: {error}", mount.target))
    })
}

/// Moves the image's files into place. Those of a `nocopy` service, which may be running, stay as they are.
fn publish(volume: &Path) -> io::Result<()> {
    let (directory, unfilled) = (File::open(volume)?, volume.join(UNFILLED));
    rustix::fs::syncfs(&directory)?;
    let root = unfilled.symlink_metadata()?;
    for entry in fs::read_dir(&unfilled)? {
        let entry = entry?;
        match renameat_with(CWD, entry.path(), &directory, entry.file_name(), RenameFlags::NOREPLACE) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    fchown(&directory, Some(root.uid()), Some(root.gid()))?;
    directory.set_permissions(root.permissions())?;
    fs::remove_dir_all(unfilled)?;
    directory.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_files_of_an_image_do_not_replace_those_of_a_service() {
        let volume = tempfile::tempdir().unwrap();
        let (volume, unfilled) = (volume.path(), volume.path().join(UNFILLED));
        fs::create_dir(&unfilled).unwrap();
        fs::set_permissions(&unfilled, fs::Permissions::from_mode(0o751)).unwrap();
        for name in ["index", "logo"] {
            fs::write(unfilled.join(name), "image").unwrap();
        }
        fs::write(volume.join("index"), "service").unwrap();
        publish(volume).unwrap();
        assert_eq!(
            ["index", "logo"].map(|name| fs::read_to_string(volume.join(name)).unwrap()),
            ["service", "image"]
        );
        assert_eq!((volume.metadata().unwrap().mode() & 0o777, unfilled.exists()), (0o751, false));
    }
}
