//! Takes over the project files that agents of version 0.4 kept outside their volumes.

use std::{io, path::Path};

use skein_common::{instance::assignment::Assignment, service::Mount};
use skein_project_files::{ProjectCopy, SINGLE_FILE, VOLUME_RECORD, has_written_files};
use tokio::task;

use crate::runtime::{ContainerRuntime, Owner};

/// Returns the copies whose record is still in the agent's `directory`, each with the name of its volume.
pub(crate) async fn unmigrated_copies(
    runtime: &dyn ContainerRuntime,
    owner: Owner,
    directory: &Path,
) -> Option<Vec<(String, ProjectCopy)>> {
    let mut entries = tokio::fs::read_dir(directory).await.ok()?;
    let volumes = runtime.volumes(owner).await.ok()?;
    let mut copies = Vec::new();
    while let Ok(Some(entry)) = entries.next_entry().await {
        let name = entry.file_name().to_string_lossy().into_owned();
        let volume =
            volumes.iter().find(|one| name.split_once('-').is_some_and(|(_, source)| source == one.name));
        if let Some(volume) = volume.filter(|one| !one.folder.with_file_name(VOLUME_RECORD).exists()) {
            let copy = ProjectCopy { directory: entry.path(), volume: Some(volume.folder.clone()) };
            copies.push((volume.name.clone(), copy));
        }
    }
    Some(copies)
}

/// A rollback can bring a spec from before the file had a volume.
pub(crate) async fn has_file_volume(
    runtime: &dyn ContainerRuntime,
    owner: Owner,
    mount: &Mount,
) -> io::Result<bool> {
    let volumes = runtime.volumes(owner).await.map_err(io::Error::other)?;
    Ok(volumes.iter().any(|one| one.name == mount.source && one.folder.join(SINGLE_FILE).is_file()))
}

/// Fails while a container of `users` could still write to the old location, `file`.
pub(crate) async fn move_file_into_volume(
    runtime: &dyn ContainerRuntime,
    owner: Owner,
    copy: &ProjectCopy,
    file: &Path,
    users: &[&Assignment],
) -> io::Result<()> {
    for other in users {
        let containers = runtime.list(owner, Some(other.instance)).await.map_err(io::Error::other)?;
        if containers.iter().any(|one| one.status.is_running()) && has_written_files(file)? {
            return Err(io::Error::other(format!(
                "the file cannot move into a volume while {} uses it: run skein compose stop, then up",
                other.service_name
            )));
        }
    }
    let copy = copy.clone();
    task::spawn_blocking(move || copy.move_file_into_volume()).await?
}
