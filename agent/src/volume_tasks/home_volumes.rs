//! Lets volume tasks treat the writable paths at a project's home, and its host paths, as volumes.
//!
//! Invariant: such a path hides the engine's volume of the same name. It is never deleted, and a path at a home is
//! never reached through a link.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use skein_common::Timestamp;
use skein_os::durable_file;
use skein_project_files::{HomeRestore, PhysicalPath, Rename, SOURCE_RECORD, source_record};
use skein_proto::v1;

use super::{
    VolumeTaskContext,
    directories::CONTENT,
    journal::{Replacement, RestoreJournal},
};
use crate::host::blocking;

/// In the agent's data directory: has the latest [`SOURCE_RECORD`] of each path.
const SOURCE_RECORDS: &str = "source-records";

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

/// Writes the records for a backup of these volumes, and returns their files.
pub(super) async fn source_records(
    node: &VolumeTaskContext,
    names: &[String],
) -> Result<BTreeMap<String, PathBuf>, String> {
    let Some(directory) = node.data_dir.as_ref().map(|path| path.join(SOURCE_RECORDS)) else {
        return Ok(BTreeMap::new());
    };
    let homes = Vec::from_iter(
        names.iter().filter_map(|name| node.home(name)).filter(|home| !home.is_host_path).cloned(),
    );
    let written = blocking(move || {
        let mut files = BTreeMap::new();
        for v1::HomeVolume { name, path, project_directory, .. } in homes {
            let (record, file) =
                (source_record(project_directory.as_ref(), path.as_ref())?, directory.join(&name));
            // The backup of another service may be reading it.
            if fs::read(&file).unwrap_or_default() != record {
                fs::create_dir_all(&directory)?;
                durable_file::replace(&directory, &name, &record)?;
            }
            files.extend((!record.is_empty()).then_some((name, file)));
        }
        Ok(files)
    });
    written.await.map_err(|error| format!("failed to record the files that Git tracks: {error}"))
}

/// Removes the record from restored content, and returns it. Blocks.
pub(super) fn take_source_record(content: &Path) -> io::Result<Vec<u8>> {
    let file = content.join(SOURCE_RECORD);
    if !file.symlink_metadata().is_ok_and(|found| found.is_file()) {
        return Ok(Vec::new());
    }
    let (record, modified) = (fs::read(&file)?, content.metadata()?.modified()?);
    fs::remove_file(file)?;
    fs::File::open(content)?.set_modified(modified).map(|()| record)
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
    (part, record): (PathBuf, Vec<u8>),
    is_stale: bool,
) -> io::Result<()> {
    let own = restore.clone();
    let (kept, omitted, renames) = blocking(move || {
        let content = own.staging.join(CONTENT);
        let (kept, omitted) = match part.as_os_str().is_empty() && !is_stale {
            true => (own.source_files(None)?, own.omit_deleted_source(&content, &record)?),
            false => (BTreeSet::new(), Vec::new()),
        };
        Ok((
            kept.first().cloned(),
            omitted.first().cloned().map(|first| (first, omitted.len())),
            own.renames(&content, &part, kept)?,
        ))
    })
    .await?;
    let is_replaced =
        renames.iter().any(|one| one.to.starts_with(&restore.aside) || one.to.symlink_metadata().is_ok());
    journal.moved_aside.extend(is_replaced.then(|| restore.aside.display().to_string()));
    let note = |subject: &str, file: PathBuf, fate: &str| {
        format!("{subject}, such as {}, {fate}: restore one with --path", file.display())
    };
    let notes = [
        kept.map(|file| note("unmodified files that Git tracks", file, "stay as they are")),
        omitted.map(|(file, count)| {
            note(&format!("the files that a later commit has deleted ({count})"), file, "stay deleted")
        }),
        (is_replaced && restore.is_aside_in_checkout()).then(|| {
            "the replaced data could not leave the checkout: delete it before the next build, or add \
             **/.skein-replaced to .dockerignore"
                .to_owned()
        }),
    ];
    if let Some(backup) = journal.backups.first_mut() {
        backup.warnings.extend(notes.into_iter().flatten());
    }
    journal.pending.extend(renames.into_iter().map(|Rename { from, to, aside }| Replacement {
        staging: restore.staging.clone(),
        restored: from,
        live: to,
        previous: aside,
    }));
    Ok(())
}
