//! Lets volume tasks treat the directories on a replicated device as volumes.
//!
//! Invariant: such a directory hides the engine's volume of the same name, which is the stale original. What a restore
//! replaces stays on the device, because a rename cannot leave it.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use super::VolumeTaskContext;
use crate::{host::blocking, mirrors::directories, runtime::VolumeView};

/// The volumes that the masters have named, and what restores have replaced in them.
pub(super) async fn list(node: &VolumeTaskContext) -> Result<Vec<VolumeView>, String> {
    if node.replicated_paths.is_empty() {
        return Ok(Vec::new());
    }
    let (owner, paths) = (node.owner()?, node.replicated_paths.clone());
    let binds = node.runtime.path_users(owner).await.map_err(|error| error.to_string())?;
    let found = blocking(move || {
        let replaced = paths
            .values()
            .filter(|path| directories::is_served(path))
            .filter_map(|path| directories::replaced(path));
        let entries = replaced.flat_map(fs::read_dir).flatten().flatten();
        let aside = entries.map(|entry| (entry.file_name().display().to_string(), (entry.path(), true)));
        Ok(BTreeMap::from_iter(
            aside.chain(paths.iter().map(|(name, path)| (name.clone(), (path.into(), false)))),
        ))
    });
    let view = |(name, (directory, is_aside)): (String, (PathBuf, bool))| VolumeView {
        users: binds
            .iter()
            .filter(|(source, _)| *source == directory)
            .map(|(_, user)| user.clone())
            .collect(),
        moved_from: is_aside.then(String::new),
        name,
        folder: directory,
        created_at: None,
        mounts: None,
        owner: Some(owner),
        origin: String::new(),
    };
    Ok(found.await.map_err(|error| error.to_string())?.into_iter().map(view).collect())
}

/// Creates a directory on a device.
pub(super) async fn create(name: &str, directory: &Path) -> Result<(), String> {
    let path = directory.display().to_string();
    blocking(move || directories::create(&path))
        .await
        .map(drop)
        .map_err(|error| format!("volume {name}: {error}"))
}

pub(super) async fn remove(volume: &VolumeView) -> Result<(), String> {
    // This fails unless the device is mounted, whereas a missing directory would look like success.
    create(&volume.name, &volume.folder).await?;
    // A volume's content has a parent directory of its own; replaced content shares one with other restores.
    let directory =
        if volume.moved_from.is_some() { volume.folder.clone() } else { volume.folder.with_file_name("") };
    let removed = blocking(move || {
        fs::remove_dir_all(&directory)?;
        fs::File::open(directory.with_file_name(""))?.sync_all()
    });
    removed.await.map_err(|error| format!("failed to remove volume {}: {error}", volume.name))
}
