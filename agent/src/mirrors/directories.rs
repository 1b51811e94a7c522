//! The directories of replicated volumes, below the mount point of their device.
//!
//! Invariant: a directory is created only on the mounted device. One on the mount point's own file system would pass
//! for an empty volume. No path below a mount point is touched while the device is frozen, because that would block.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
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
/// Marks a directory that has only a part of the image's files. It is inside, so that a restore removes it.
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

/// Runs `copy`, unless the directory has been filled in the meantime. An interrupted copy is repeated.
pub(crate) async fn fill(
    mount: &Mount,
    copy: impl Future<Output = Result<(), RuntimeError>>,
) -> Result<(), RuntimeError> {
    // A second copy would overwrite the files of a container that the first has let start.
    static FILLING: Mutex<()> = Mutex::const_new(());
    let _turn = FILLING.lock().await;
    if wait_for(std::slice::from_ref(mount)).await?.is_empty() {
        return Ok(());
    }
    let step = async |work: fn(&File, &Path) -> io::Result<()>| {
        let path = PathBuf::from(&mount.source);
        let done = async { spawn_blocking(move || work(&File::open(&path)?, &path.join(UNFILLED))).await? };
        done.await.map_err(|error| {
            RuntimeError::Failed(format!("failed to fill the volume at {}: {error}", mount.target))
        })
    };
    step(|directory, mark| File::create(mark).and_then(|_| directory.sync_all())).await?;
    copy.await?;
    step(|directory, mark| {
        rustix::fs::syncfs(directory)?;
        fs::remove_file(mark).and_then(|()| directory.sync_all())
    })
    .await
}
