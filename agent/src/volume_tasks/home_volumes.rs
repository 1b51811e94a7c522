//! Lets volume tasks treat the writable paths at a project's home as volumes.
//!
//! Invariant: such a path hides the engine's volume of the same name. It is never deleted, and never reached through a
//! link.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use skein_common::{Timestamp, service::is_system_path};
use skein_project_files::{HomeRestore, PhysicalPath, Rename};
use skein_proto::v1;

use super::{
    VolumeTaskContext,
    copy::{self, CONTENT},
    directories::blocking,
    journal::{Replacement, RestoreJournal},
    volumes::list_engine_volumes,
};
use crate::runtime::{VolumeUser, VolumeView};

/// The volumes of the engine, and the paths at homes.
pub(super) async fn list_all(node: &VolumeTaskContext) -> Result<Vec<VolumeView>, String> {
    let (owner, mut volumes) = (node.owner()?, list_engine_volumes(node).await?);
    if node.homes.is_empty() {
        return Ok(volumes);
    }
    let binds = node.runtime.path_users(owner).await.map_err(|error| error.to_string())?;
    volumes.retain(|volume| node.home(&volume.name).is_none());
    for home in &node.homes {
        let users = binds.iter().filter(|(source, user)| uses(source, user, home));
        volumes.push(VolumeView {
            name: home.name.clone(),
            folder: PathBuf::from(&home.path),
            created_at: None,
            mounts: None,
            owner: Some(owner),
            origin: String::new(),
            moved_from: None,
            users: users.map(|(_, user)| user.clone()).collect(),
        });
    }
    Ok(volumes)
}

/// A mount around the path counts if it is writable, unless it is that of a tool which sees more than the project.
fn uses(source: &Path, user: &VolumeUser, home: &v1::HomeVolume) -> bool {
    let is_tool = || {
        is_system_path(&source.to_string_lossy())
            || (user.instance.is_none() && !source.starts_with(&home.project_directory))
    };
    source.starts_with(&home.path)
        || (Path::new(&home.path).starts_with(source) && user.can_write && !is_tool())
}

/// The path to read for a backup or a copy.
pub(super) fn content(home: &v1::HomeVolume) -> Result<PathBuf, String> {
    let (name, PhysicalPath { path, links }) = (&home.name, PhysicalPath::of(home.path.as_ref()));
    match links.first() {
        Some(link) => Err(format!(
            "volume {name}: {} has become a symbolic link: if that is intended, run skein compose up",
            link.display()
        )),
        None if path.exists() => Ok(path),
        None => Err(format!(
            "volume {name}: {} has vanished: put it back, or run skein volume restore",
            home.path
        )),
    }
}

/// A volume that moves back to its home replaces the stale path there.
pub(super) fn return_home(
    node: &VolumeTaskContext,
    task: v1::RestoreVolumeCopy,
) -> Result<v1::RestoreVolumes, String> {
    let v1::RestoreVolumeCopy { backup_id, source, volume } = task;
    if source != volume || node.home(&volume).is_none_or(|home| !home.stale) {
        return Err(copy::already_exists(node, &volume));
    }
    Ok(v1::RestoreVolumes { backup_id, volumes: vec![volume], ..Default::default() })
}

pub(super) async fn begin_restore(
    node: &VolumeTaskContext,
    home: &v1::HomeVolume,
    at: Timestamp,
) -> Result<HomeRestore, String> {
    let (own, writable) =
        (home.clone(), Vec::from_iter(node.homes.iter().map(|one| PathBuf::from(&one.path))));
    let begin = move || {
        HomeRestore::begin(&own.name, own.path.as_ref(), own.project_directory.as_ref(), &writable, at)
    };
    blocking(begin).await.map_err(|error| {
        format!(
            "cannot replace {}: {error}; restore it with --into VOLUME, then copy the files there",
            home.path
        )
    })
}

/// Adds the steps that put the staged content in place. An empty `part` stands for all of it. In a path that
/// `is_stale`, even the tracked files are older than those of the volume.
pub(super) async fn add_steps(
    journal: &mut RestoreJournal,
    restore: &HomeRestore,
    part: PathBuf,
    is_stale: bool,
) -> io::Result<()> {
    let own = restore.clone();
    let (kept, renames) = blocking(move || {
        let kept =
            if part.as_os_str().is_empty() && !is_stale { own.source_files(None)? } else { BTreeSet::new() };
        Ok((kept.first().cloned(), own.renames(&own.staging.join(CONTENT), &part, kept)?))
    })
    .await?;
    if let Some((backup, file)) = journal.backups.first_mut().zip(kept) {
        backup.warnings.push(format!(
            "unmodified files that Git tracks, such as {}, stay as they are: restore one with --path",
            file.display()
        ));
    }
    if renames.iter().any(|one| one.to.starts_with(&restore.aside) || one.to.symlink_metadata().is_ok()) {
        journal.moved_aside.push(restore.aside.display().to_string());
    }
    journal.pending.extend(renames.into_iter().map(|Rename { from, to, aside }| Replacement {
        staging: restore.staging.clone(),
        restored: from,
        live: to,
        previous: aside,
    }));
    Ok(())
}
