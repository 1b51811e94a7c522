//! Checks the mounts of a sealed copy for what only its node can see.
//!
//! Invariant: no container of a copy is created with a volume that Skein did not make, or with a host path that has a
//! socket or a named pipe. A read-only mount does not keep a process from writing to those.

use std::{
    fs, io,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use skein_common::service::{ContainerSpec, Mount, SEALED_LABEL};
use tokio::{task, time::timeout};

use crate::runtime::{ContainerRuntime, Owner, RuntimeError};

/// A network file system can hang.
const SEARCHED_WITHIN: Duration = Duration::from_mins(2);

pub(super) async fn check(
    runtime: &dyn ContainerRuntime,
    owner: Owner,
    container: &ContainerSpec,
) -> Result<(), RuntimeError> {
    if !container.labels.contains_key(SEALED_LABEL) {
        return Ok(());
    }
    let volumes = runtime.volumes(owner).await?;
    for mount @ Mount { source, .. } in &container.mounts {
        let problem = if mount.storage().is_host_path() {
            let path = PathBuf::from(source);
            let search = timeout(SEARCHED_WITHIN, task::spawn_blocking(move || find_channel(&path)));
            match search.await.map_err(io::Error::from).and_then(|joined| joined?) {
                Ok(None) => continue,
                Ok(Some(found)) => format!("{} leads to a process of the node", found.display()),
                Err(error) => format!("it cannot be searched for sockets ({error})"),
            }
        } else if volumes.iter().any(|one| one.name == *source && one.owner.is_none()) {
            "Skein did not create that volume".to_owned()
        } else {
            continue;
        };
        return Err(RuntimeError::Rejected(format!(
            "a sealed copy cannot mount {source}, because {problem}: change that mount"
        )));
    }
    Ok(())
}

/// Finds a socket or a named pipe. Links below the root are resolved in the container, so they are not followed.
fn find_channel(root: &Path) -> io::Result<Option<PathBuf>> {
    let mut pending = Vec::from_iter(root.metadata().map(|found| (root.to_owned(), found.file_type())));
    while let Some((path, kind)) = pending.pop() {
        if kind.is_socket() || kind.is_fifo() {
            return Ok(Some(path));
        }
        if kind.is_dir() && path.try_exists()? {
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                pending.push((entry.path(), entry.file_type()?));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::os::unix::{fs::symlink, net::UnixListener};

    use super::*;

    #[test]
    fn a_socket_is_found_at_any_depth_and_under_any_name() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let [socket, other] = ["db/run/.s.PGSQL.5432", "other"].map(|path| root.path().join(path));
        fs::create_dir_all(root.path().join("db/run"))?;
        fs::create_dir(&other)?;
        symlink(&socket, other.join("link"))?;
        let _server = UnixListener::bind(&socket)?;
        assert_eq!([find_channel(&other)?, find_channel(&other.join("missing"))?], [None, None]);
        for path in [root.path(), &socket, &other.join("link")] {
            assert!(find_channel(path)?.is_some(), "{}", path.display());
        }
        Ok(())
    }
}
