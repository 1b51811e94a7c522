//! Lets volume tasks treat the writable paths at a project's home, and its host paths, as volumes.
//!
//! Invariant: such a path hides the engine's volume of the same name. It is never deleted, and a path at a home is
//! never reached through a link.

use std::{collections::BTreeSet, io, path::PathBuf};

use skein_common::Timestamp;
use skein_project_files::{HomeRestore, PhysicalPath, Rename};
use skein_proto::v1;

use super::{
    VolumeTaskContext,
    directories::{CONTENT, blocking},
    journal::{Replacement, RestoreJournal},
};

/// Replaces each host path with the one that the engine mounts for it.
pub(super) async fn resolve(mut homes: Vec<v1::HomeVolume>) -> Result<Vec<v1::HomeVolume>, String> {
    for home in homes.iter_mut().filter(|home| home.is_host_path) {
        home.path = physical(home.path.clone().into()).await?.display().to_string();
    }
    Ok(homes)
}

pub(super) async fn physical(path: PathBuf) -> Result<PathBuf, String> {
    blocking(move || Ok(PhysicalPath::of(&path).path)).await.map_err(|error| error.to_string())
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
            "volume {name}: {} has vanished: put it back, or run skein volume restore{}",
            home.path,
            if home.is_host_path {
                "; to save the rest, add io.skein.backup-omit=TARGET to deploy.labels"
            } else {
                ""
            }
        )),
    }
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
        let rest = if home.is_host_path { "; to restore the rest, add io.skein.backup-omit=TARGET to deploy.labels" } else { "" };
        format!(
            "cannot replace {}: {error}; restore it with --volume {} --into VOLUME, then copy the files there{rest}",
            home.path, home.name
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
