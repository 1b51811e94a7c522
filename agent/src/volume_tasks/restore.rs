//! Restores volumes, or one path in a volume, from a backup.
//!
//! The backup is written next to the current content. When it is complete, `journal` moves the current content to a
//! separate volume, and the restored content into its place.
//!
//! Invariant: existing volume content is never deleted. A restore that fails or is canceled before the whole backup has
//! been written leaves all volumes unchanged. After that, it cannot be canceled.
//!
//! The masters stop the instance and restart it. See `load` for backups that are the output of a command.

use std::{
    fs, io,
    path::{Component, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use skein_common::Timestamp;
use skein_os::clock::now;
use skein_project_files::HomeRestore;
use skein_proto::v1;
use skein_volumes_protocol::{RepositoryConfig, RepositoryOperation, RestoreOptions, VolumeDirectory};
use tokio::task;

use super::{
    TaskFailure, VolumeTaskContext, copy,
    directories::{CONTENT, STAGING, discard, remove},
    home_volumes,
    journal::{Replacement, RestoreJournal, exists},
    on_drop::OnDrop,
    queue::TaskPermit,
    replicated_volumes,
    volumes::list_all,
};
use crate::{host::blocking, mirrors, runtime::VolumeView};

/// A volume that is being restored.
pub(super) struct RestoreTarget {
    name: String,
    /// The directory that containers mount.
    content: PathBuf,
    pub(super) staging: PathBuf,
    /// Removes the staging directory, and the volume if it is new.
    undo: OnDrop,
    /// Set for a path at a project's home.
    pub(super) home: Option<HomeRestore>,
}

pub(super) async fn restore(
    node: &Arc<VolumeTaskContext>,
    repository: RepositoryConfig,
    task: v1::RestoreVolumes,
    permit: TaskPermit,
) -> Result<RestoreJournal, TaskFailure> {
    let v1::RestoreVolumes { backup_id, volumes, targets, path, only_new, restore_id, .. } = task;
    let names = if targets.is_empty() { volumes.clone() } else { targets };
    let path = relative_path(&path)?;
    if names.is_empty()
        || names.len() != volumes.len()
        || (1..names.len()).any(|at| names[..at].contains(&names[at]))
    {
        return Err("the task must specify volumes, and a different target for each".to_owned().into());
    }
    if path.is_some() && names.len() > 1 {
        return Err("a path can be restored in only one volume".to_owned().into());
    }
    let latest = with_journal(node, RestoreJournal::recover).await?;
    if !restore_id.is_empty() && latest.restore_id == restore_id {
        return Ok(latest);
    }
    let staged = StagedRestore::prepare(node, names, only_new, permit).await?;
    let volumes = staged.directories(volumes);
    let options = RestoreOptions { path: path.clone(), waits_for_start: false };
    let work = RepositoryOperation::Restore { backup: backup_id, volumes, options };
    let journal = RestoreJournal {
        restore_id,
        backups: node.run(repository, work).await?,
        ..RestoreJournal::default()
    };
    staged.commit(node, journal, path).await
}

/// Empty directories for the next content of some volumes. Dropping it leaves the volumes as they were.
pub(super) struct StagedRestore {
    names: Vec<String>,
    only_new: bool,
    targets: Vec<RestoreTarget>,
}

impl StagedRestore {
    pub(super) async fn prepare(
        node: &VolumeTaskContext,
        names: Vec<String>,
        only_new: bool,
        permit: TaskPermit,
    ) -> Result<Self, TaskFailure> {
        // The commit overwrites the journal, so an interrupted one must be completed first.
        with_journal(node, RestoreJournal::recover).await?;
        copy::recover_once(node).await?;
        let known = check_all(node, &names, only_new).await?;
        let mut targets = Vec::new();
        for name in &names {
            targets.push(prepare(node, name, &known, permit.clone()).await?);
        }
        Ok(Self { names, only_new, targets })
    }

    /// Where to write the content, which has these names at its source.
    pub(super) fn directories(&self, sources: Vec<String>) -> Vec<VolumeDirectory> {
        let pairs = sources.into_iter().zip(&self.targets);
        pairs.map(|(name, target)| VolumeDirectory { name, folder: target.staging.join(CONTENT) }).collect()
    }

    pub(super) async fn commit(
        self,
        node: &Arc<VolumeTaskContext>,
        journal: RestoreJournal,
        path: Option<PathBuf>,
    ) -> Result<RestoreJournal, TaskFailure> {
        // A container may have started in the meantime.
        let known = check_all(node, &self.names, self.only_new).await?;
        let committed = node.tracker.spawn(commit(Arc::clone(node), journal, self.targets, path, known));
        committed.await.unwrap_or_else(|panicked| Err(panicked.into()))
    }
}

async fn with_journal(
    node: &VolumeTaskContext,
    work: impl FnOnce(Option<&Path>) -> Result<RestoreJournal, TaskFailure> + Send + 'static,
) -> Result<RestoreJournal, TaskFailure> {
    let data_dir = node.data_dir.clone();
    task::spawn_blocking(move || work(data_dir.as_deref())).await?
}

/// Normalizes a path inside a volume; `None` = the whole volume.
pub(super) fn relative_path(text: &str) -> Result<Option<PathBuf>, String> {
    let parts = Path::new(text).components();
    if parts.clone().any(|part| part == Component::ParentDir) {
        return Err(format!("path {text:?} must not contain `..`"));
    }
    let path: PathBuf = parts.filter(|part| matches!(part, Component::Normal(_))).collect();
    Ok(Some(path).filter(|path| !path.as_os_str().is_empty()))
}

/// Rejects volumes that must not be replaced. Returns all volumes.
async fn check_all(
    node: &VolumeTaskContext,
    names: &[String],
    only_new: bool,
) -> Result<Vec<VolumeView>, String> {
    let volumes = list_all(node).await?;
    for volume in volumes.iter().filter(|volume| names.contains(&volume.name)) {
        let (name, content) = (&volume.name, volume.folder.clone());
        if only_new
            && !blocking(move || is_empty(&content)).await.map_err(|error| cannot_replace(name, &error))?
        {
            return Err(copy::already_exists(node, name));
        }
        if let Some(user) = volume.users.iter().find(|user| user.is_running) {
            return Err(format!(
                "volume {name} is in use by the running container {}: stop it, then restore again",
                user.container
            ));
        }
        if let Some(device) = &volume.mounts {
            return Err(format!(
                "volume {name} is a mount of {device}, so it cannot be replaced: restore it with --into VOLUME, then \
                 copy the files there"
            ));
        }
    }
    Ok(volumes)
}

/// Creates an empty staging directory, and the volume if it is missing.
pub(super) async fn prepare(
    node: &VolumeTaskContext,
    name: &str,
    known: &[VolumeView],
    permit: TaskPermit,
) -> Result<RestoreTarget, String> {
    if let Some(home) = node.home(name) {
        let restore = home_volumes::begin_restore(node, home, now()).await?;
        let (content, staging) = (PathBuf::from(&home.path), restore.staging.clone());
        let undo = OnDrop::new(&node.tracker, discard(staging.clone())).holding(permit);
        return Ok(RestoreTarget { name: name.to_owned(), content, staging, undo, home: Some(restore) });
    }
    let Some(volume) = known.iter().find(|volume| volume.name == name) else {
        let (new, undo) = copy::create(node, name.to_owned()).await?;
        let (name, undo) = (new.name, undo.holding(permit));
        return Ok(RestoreTarget { name, content: new.content, staging: new.unfinished, undo, home: None });
    };
    if node.replicated_paths.contains_key(name) {
        replicated_volumes::create(name, &volume.folder).await?;
    }
    let staging = volume.folder.with_file_name(STAGING);
    let undo = OnDrop::new(&node.tracker, discard(staging.clone())).holding(permit);
    let directory = staging.clone();
    let created = blocking(move || remove(&directory).and_then(|()| fs::create_dir(&directory)));
    created.await.map_err(|error| cannot_replace(name, &error))?;
    Ok(RestoreTarget { name: name.to_owned(), content: volume.folder.clone(), staging, undo, home: None })
}

/// Creates the volumes for the previous content, and moves the restored content into place.
async fn commit(
    node: Arc<VolumeTaskContext>,
    mut journal: RestoreJournal,
    mut targets: Vec<RestoreTarget>,
    path: Option<PathBuf>,
    known: Vec<VolumeView>,
) -> Result<RestoreJournal, TaskFailure> {
    let (mut created, at) = (Vec::new(), now());
    let committed = async {
        for RestoreTarget { name, content, staging, home, .. } in &mut targets {
            let failed = |error| cannot_replace(name, &error);
            let (directory, path) = (content.clone(), path.clone());
            let (part, has_data) =
                blocking(move || replaced_part(&directory, path.as_deref())).await.map_err(failed)?;
            let restored = staging.join(CONTENT);
            let record =
                blocking(move || home_volumes::take_source_record(&restored)).await.map_err(failed)?;
            if let Some(home) = home {
                let is_stale = node.home(name).is_some_and(|one| one.stale);
                home_volumes::add_steps(&mut journal, home, (part, record), is_stale)
                    .await
                    .map_err(failed)?;
                continue;
            }
            // Unlike `join`, this adds no trailing slash for an empty path.
            let below = |root: &Path| root.iter().chain(&part).collect::<PathBuf>();
            let mut previous = staging.join("empty");
            if has_data {
                let aside = aside_name(name, at, |name| known.iter().any(|volume| volume.name == name));
                previous = below(&create_aside(&node, &aside, name, &part).await?);
                created.push(aside);
                let parent = previous.with_file_name("");
                blocking(move || fs::create_dir_all(parent)).await.map_err(failed)?;
            }
            let (restored, live) = (below(&staging.join(CONTENT)), below(content));
            // The journal would mistake a missing source for a completed rename.
            let source = restored.clone();
            blocking(move || fs::symlink_metadata(source)).await.map_err(failed)?;
            journal.pending.push(Replacement { staging: staging.clone(), restored, live, previous });
        }
        journal.moved_aside.extend_from_slice(&created);
        with_journal(&node, |data_dir| journal.commit(data_dir)).await
    };
    let committed = committed.await;
    if committed.as_ref().is_err_and(|failure| !failure.has_changed) {
        for aside in created {
            // It is empty. If this fails, `skein volume ls` shows it.
            let _ = node.runtime.remove_volume(&aside).await;
        }
    } else {
        // A home whose files all stay has no step that would remove its staging directory.
        for target in targets.into_iter().filter(|one| one.home.is_none() || committed.is_err()) {
            target.undo.disarm();
        }
    }
    committed
}

/// Returns the directory of a new volume for the previous content of `name`, on the same file system.
async fn create_aside(
    node: &VolumeTaskContext,
    aside: &str,
    name: &str,
    part: &Path,
) -> Result<PathBuf, String> {
    if let Some(parent) =
        node.replicated_paths.get(name).and_then(|path| mirrors::directories::replaced(path))
    {
        let directory = parent.join(aside);
        return replicated_volumes::create(aside, &directory).await.map(|()| directory);
    }
    // A part must not pass for the whole volume in a later restore.
    let origin: PathBuf = Path::new(name).iter().chain(part).collect();
    let created = node.runtime.create_volume(node.owner()?, aside, Some(&origin.to_string_lossy())).await;
    created.map_err(|error| format!("failed to create volume {aside}: {error}"))
}

/// Returns the part of a volume that a restore of `path` replaces, and whether it holds data. That is the path itself
/// or its first missing ancestor. An empty volume is replaced as a whole.
pub(super) fn replaced_part(content: &Path, path: Option<&Path>) -> io::Result<(PathBuf, bool)> {
    let mut part = PathBuf::new();
    if is_empty(content)? {
        return Ok((part, false));
    }
    for name in path.into_iter().flatten() {
        // A symbolic link could lead out of the volume.
        if !fs::symlink_metadata(content.join(&part))?.is_dir() {
            let part = part.display();
            return Err(io::Error::other(format!(
                "{part} is not a directory: restore the path {part} instead"
            )));
        }
        part.push(name);
        if !exists(&content.join(&part))? {
            return Ok((part, false));
        }
    }
    Ok((part, true))
}

/// Returns an unused name such as `data.before-restore-20261223T014500`.
fn aside_name(volume: &str, mut at: Timestamp, is_taken: impl Fn(&str) -> bool) -> String {
    loop {
        let time = at.to_string().split('.').next().unwrap_or_default().replace(['-', ':'], "");
        let name = format!("{volume}.before-restore-{time}");
        if !is_taken(&name) {
            return name;
        }
        at = at + Duration::from_secs(1);
    }
}

fn cannot_replace(volume: &str, error: &io::Error) -> String {
    format!("failed to replace the contents of volume {volume}: {error}")
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    Ok(!exists(directory)? || (directory.is_dir() && fs::read_dir(directory)?.next().is_none()))
}

/// Checks that a restore fits, before the masters stop anything for it. The restore repeats the check before it writes.
pub(super) async fn space_check(
    node: &VolumeTaskContext,
    v1::CheckRestoreSpace { restore, reserved_bytes }: v1::CheckRestoreSpace,
) -> Result<RepositoryOperation, String> {
    let v1::RestoreVolumes { backup_id, mut volumes, targets, path, .. } = restore.unwrap_or_default();
    if volumes.is_empty() {
        // A dump is stored temporarily in one of the volumes.
        volumes.push(String::new());
    }
    let (known, engine) = (list_all(node).await?, node.runtime.profile().await);
    let new = engine.map_err(|error| error.to_string())?.data_directory.join("volumes");
    let directory = |(name, target): (String, &String)| {
        let existing = known.iter().find(|volume| volume.name == *target);
        VolumeDirectory { name, folder: existing.map_or(&new, |volume| &volume.folder).clone() }
    };
    let volumes = volumes.into_iter().zip(&targets).map(directory).collect();
    Ok(RepositoryOperation::CheckSpace {
        backup: backup_id,
        volumes,
        path: relative_path(&path)?,
        reserved_bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_content_gets_an_unused_volume_name() {
        let at = Timestamp::from_unix_ms(1_700_000_000_123);
        let first = aside_name("data", at, |_| false);
        assert_eq!(first, "data.before-restore-20231114T221320");
        assert_eq!(aside_name("data", at, |name| name == first), "data.before-restore-20231114T221321");
    }

    #[test]
    fn path_stays_inside_the_volume() {
        for (text, expected) in [("", None), ("/", None), ("./", None), ("/a//./b/", Some("a/b"))] {
            assert_eq!(relative_path(text), Ok(expected.map(PathBuf::from)), "{text}");
        }
        assert!(relative_path("a/../../b").is_err());
    }
}
