//! Rejects copies that the engine would report as successful without performing them.
//!
//! The engine copies files through its own view of a container, which has the volumes and bind mounts but none of the
//! in-memory file systems. It would read or write the directory that is hidden below such a mount.

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
};

use bollard::query_parameters::ContainerArchiveInfoOptions;
use serde::Deserialize;

use crate::runtime::{RuntimeError, docker::connection::EngineConnection};

/// The in-memory file systems of every container.
const KERNEL_MOUNTS: [&str; 3] = ["/dev", "/proc", "/sys"];

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerMounts {
    mounts: Option<Vec<MountPoint>>,
    #[serde(default)]
    host_config: HostMounts,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostMounts {
    /// The engine does not list these among the mounts.
    tmpfs: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct MountPoint {
    r#type: String,
    destination: String,
}

pub(super) async fn check(connection: &EngineConnection, id: &str, path: &str) -> Result<(), RuntimeError> {
    let container: ContainerMounts =
        connection.get(&format!("containers/{id}/json")).await.map_err(|error| error.on_read(id))?;
    let mut mounts = Vec::from(KERNEL_MOUNTS.map(|point| (PathBuf::from(point), true)));
    for mount in container.mounts.unwrap_or_default() {
        let in_memory = mount.r#type == "tmpfs";
        let point = if in_memory {
            resolve(connection, id, &mount.destination).await
        } else {
            mount.destination.into()
        };
        mounts.push((point, in_memory));
    }
    for point in container.host_config.tmpfs.unwrap_or_default().into_keys() {
        mounts.push((resolve(connection, id, &point).await, true));
    }
    match memory_mount(&mounts, &resolve(connection, id, path).await) {
        None => Ok(()),
        Some(point) => Err(RuntimeError::Failed(format!(
            "{path} is on the in-memory file system at {}, which Docker cannot copy to or from; use another \
             directory, or pipe the data through skein exec -i",
            point.display()
        ))),
    }
}

/// Resolves symbolic links, such as `/var/run`. The copy itself reports a path that cannot be read.
async fn resolve(connection: &EngineConnection, id: &str, path: &str) -> PathBuf {
    let mut resolved = PathBuf::from("/");
    for component in Path::new(path).components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else if let Component::Normal(name) = component {
            resolved.push(name);
            let options = Some(ContainerArchiveInfoOptions { path: resolved.display().to_string() });
            let found = connection
                .query(|docker| async move { docker.get_container_archive_info(id, options).await });
            // The engine reports a link's final target, as an absolute path.
            if let Some(link) = found.await.ok().filter(|found| !found.link_target.is_empty()) {
                resolved = link.link_target.into();
            }
        }
    }
    resolved
}

/// Returns the innermost mount point above `path`, if that mount is in memory.
fn memory_mount<'a>(mounts: &'a [(PathBuf, bool)], path: &Path) -> Option<&'a Path> {
    let above = mounts.iter().filter(|(point, _)| path.starts_with(point));
    let (point, in_memory) = above.max_by_key(|(point, _)| point.components().count())?;
    in_memory.then_some(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_decides() {
        let mounts = [("/tmp/volume".into(), false), ("/tmp".into(), true)];
        for (path, in_memory) in
            [("/tmp", true), ("/tmp/a", true), ("/tmp/volume/a", false), ("/tmp2", false), ("/", false)]
        {
            assert_eq!(memory_mount(&mounts, Path::new(path)).is_some(), in_memory, "{path}");
        }
    }
}
