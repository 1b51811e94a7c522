//! Backs up the volumes of a replica, or the output of a command in its container.
//!
//! Invariant: a backup is saved only after the mechanism that keeps its content consistent has completed successfully.
//! That mechanism starts only when the repository is open, so an unreachable repository does not affect the service.
//!
//! If the container has to be stopped for the backup, the masters stop it.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::FutureExt as _;
use skein_common::cluster::VolumeBackupConfig;
use skein_project_files::has_written_files;
use skein_proto::{
    convert::duration_to_wire,
    v1::{self, back_up_volumes::Consistency},
};
use skein_volumes_protocol::{
    Backup, BackupOptions, Replica, RepositoryConfig, RepositoryOperation, VolumeDirectory, pause_exceeded,
};
use tokio::time::Instant;

use super::{
    LeaderLink, VolumeTaskContext,
    container_command::ConsistencyCommand,
    home_volumes, pause,
    point::PhaseReporter,
    process::{VolumeProcessInput, VolumeProcessOutput},
    queue::TaskPermit,
    replicated_volumes, result_with_backups, staging, survey,
    volumes::{list_all, list_engine_volumes},
};
use crate::{backup_files, host::blocking, runtime::VolumeView, worker::disk_guard};

pub(super) async fn back_up(
    node: &VolumeTaskContext,
    repository: RepositoryConfig,
    task: v1::BackUpVolumes,
    permit: TaskPermit,
    leader: &mut LeaderLink<'_>,
) -> Result<v1::VolumeTaskResult, String> {
    let mut phases = PhaseReporter::new(leader, &task);
    let v1::BackUpVolumes { instance_id, service, slot, consistency, stack, excludes, origins, .. } = task;
    let name = if slot == 0 { format!("{service}.{}", node.name) } else { format!("{service}.{slot}") };
    let replica =
        Replica { service, slot, node: node.name.clone(), cluster: node.owner()?.cluster.to_string(), stack };
    let saved = Vec::from_iter(BTreeSet::from_iter(
        task.volumes.iter().chain(task.anonymous_volumes.values()).cloned(),
    ));
    let (mut volumes, unwritten_directories) = match consistency {
        Some(Consistency::Dump(_)) => Default::default(),
        _ => with_unwritten(node, source_directories(node, &saved).await?).await,
    };
    for (name, source) in task.anonymous_volumes {
        volumes.iter_mut().filter(|one| one.name == source).for_each(|one| one.name.clone_from(&name));
    }
    check_origins(node, &name, &origins).await?;
    let mut options = BackupOptions {
        excludes,
        waits_for_start: true,
        source_records: home_volumes::source_records(node, &saved).await?,
        ..BackupOptions::default()
    };
    if let Some(Consistency::Stage(stage)) = &consistency {
        options.staging = staging::directories(node, &volumes);
        options.pause_limit = Duration::from_secs(
            stage.max_pause_seconds.unwrap_or(VolumeBackupConfig::DEFAULT_PAUSE_SECONDS).into(),
        );
        options.has_overrun = node.overruns.is_recent(&saved, options.pause_limit);
    }
    let (limit, mut pause) = (options.pause_limit, None);
    if let Some((data_dir, location)) = node.data_dir.clone().zip(Some(repository.location.clone())) {
        // The backup does not depend on it.
        let _ = blocking(move || backup_files::record_location(&data_dir, location.as_ref())).await;
    }
    let work = RepositoryOperation::BackUp { replica, volumes, options };
    let (mut input, mut output) = node.open(repository, work).await?;
    let _permit = (!phases.shares_pause).then_some(permit);
    phases.staged().await;
    let container = node.container(&instance_id).await;
    let container = container.as_deref();
    match consistency {
        None => copy(&mut input, &mut output).await?,
        Some(Consistency::Dump(program)) => {
            let program = ConsistencyCommand::start(node, container, program, false).await?;
            input.start().await;
            return save_output(program, input, output, phases).await.map(result_with_backups);
        }
        Some(Consistency::Pause(v1::PauseContainer {})) => {
            let container = container.ok_or("the instance has no container to pause")?;
            while_paused(node, container, &saved, copy(&mut input, &mut output)).await?;
        }
        Some(Consistency::Stage(_)) => {
            let paused =
                while_staged(node, &saved, limit, &mut phases, copy(&mut input, &mut output)).await?;
            tracing::info!(replica = name, paused_ms = paused.as_millis(), "staged volumes for a backup");
            pause = Some(duration_to_wire(paused));
        }
        Some(Consistency::Hold(program)) => {
            let program = ConsistencyCommand::start(node, container, program, true).await?;
            while_held(program, &mut input, &mut output).await?;
        }
    }
    // A volume may have been replaced in the meantime.
    check_homes(node, &saved)?;
    check_origins(node, &name, &origins).await?;
    phases.captured(&mut input).await;
    let mut result = result_with_backups(output.finish().await?);
    result.backups.iter_mut().for_each(|backup| backup.pause = pause);
    Ok(v1::VolumeTaskResult { unwritten_directories, ..result })
}

async fn while_held(
    mut program: ConsistencyCommand,
    input: &mut VolumeProcessInput,
    output: &mut VolumeProcessOutput,
) -> Result<(), String> {
    program.first_line().await?;
    input.start().await;
    let is_copied = tokio::select! {
        copied = output.wait_until_copied() => copied.map(|()| true)?,
        ended = program.read_all() => ended.map(|()| false)?,
    };
    program.finish().await?;
    is_copied
        .then_some(())
        .ok_or_else(|| "the `hold` command exited before the volumes were copied".to_owned())
}

/// Adds the directories that await their first write. Reading a replicated volume can block, so it is never surveyed.
async fn with_unwritten(
    node: &VolumeTaskContext,
    volumes: Vec<VolumeDirectory>,
) -> (Vec<VolumeDirectory>, Vec<String>) {
    let local = volumes.iter().filter(|one| !node.replicated_paths.contains_key(&one.name));
    let mut directories = Vec::from_iter(local.map(|one| one.folder.display().to_string()));
    let unwritten = blocking(move || {
        directories.retain(|path| has_written_files(path.as_ref()).is_ok_and(|has_data| !has_data));
        Ok(directories)
    });
    (volumes, unwritten.await.unwrap_or_default())
}

/// Returns how long the writers were frozen.
async fn while_staged(
    node: &VolumeTaskContext,
    volumes: &[String],
    limit: Duration,
    phases: &mut PhaseReporter<'_, '_>,
    refresh: impl Future<Output = Result<(), String>>,
) -> Result<Duration, String> {
    let writers = without_paused(node, writers(node, volumes).await?).await?;
    let files = (node.program.as_path(), node.data_dir.as_deref(), &*node.frozen);
    // The wait for the other nodes must not make this backup fail, or count as data that has outgrown the pause.
    let deadline = Instant::now() + limit / 2;
    let refresh = async { tokio::try_join!(refresh, phases.frozen(deadline).map(Ok)).map(drop) };
    let Some(paused) = staging::while_frozen(&*node.runtime, files, &writers, limit, refresh).await? else {
        node.overruns.record(volumes, limit);
        return Err(pause_exceeded(limit, ""));
    };
    node.overruns.forget(volumes);
    check_writers(node, volumes, &writers).await.map(|()| paused)
}

async fn copy(input: &mut VolumeProcessInput, output: &mut VolumeProcessOutput) -> Result<(), String> {
    input.start().await;
    output.wait_until_copied().await
}

async fn while_paused(
    node: &VolumeTaskContext,
    container: &str,
    volumes: &[String],
    copy: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let (mut writers, mut pauses) = (writers(node, volumes).await?, Vec::new());
    writers.insert(container.to_owned());
    // The user could end that pause at any time during the copy.
    if without_paused(node, writers.clone()).await? != writers {
        return Err("a container that uses the volumes is paused: unpause it first".to_owned());
    }
    // In sorted order, so that two backups cannot wait for each other.
    for writer in &writers {
        pauses.push(pause::pause(node, writer).await?);
    }
    copy.await?;
    let checked = check_writers(node, volumes, &writers).await;
    for pause in pauses {
        pause.end().await;
    }
    checked
}

async fn check_writers(
    node: &VolumeTaskContext,
    volumes: &[String],
    paused: &BTreeSet<String>,
) -> Result<(), String> {
    if without_paused(node, writers(node, volumes).await?).await?.is_subset(paused) {
        return Ok(());
    }
    Err("another container started to use the volumes during the backup".to_owned())
}

pub(super) fn check_homes(node: &VolumeTaskContext, names: &[String]) -> Result<(), String> {
    names.iter().filter_map(|name| node.home(name)).try_for_each(|home| home_volumes::content(home).map(drop))
}

/// The masters learn of a recreated volume only once a container has run with it.
async fn check_origins(node: &VolumeTaskContext, replica: &str, origins: &[String]) -> Result<(), String> {
    if origins.is_empty() {
        return Ok(());
    }
    let volumes = list_engine_volumes(node).await?;
    let mut expected = origins
        .iter()
        .filter_map(|entry| entry.split_once('='))
        .filter(|(name, _)| node.home(name).is_none());
    match expected
        .find(|(name, origin)| !volumes.iter().any(|one| one.name == *name && one.origin == *origin))
    {
        Some((name, _)) => Err(format!(
            "{replica} has a new volume, because {name} was deleted on {} outside Skein: run skein volume restore \
             {replica}, or keep the new data with skein volume backup {replica} --fresh-start",
            node.name
        )),
        None => Ok(()),
    }
}

/// The IDs of our running containers that can write to these volumes.
async fn writers(node: &VolumeTaskContext, names: &[String]) -> Result<BTreeSet<String>, String> {
    let volumes = list_all(node).await?;
    let users =
        volumes.into_iter().filter(|volume| names.contains(&volume.name)).flat_map(|volume| volume.users);
    Ok(users
        .filter(|user| user.is_running && user.can_write && user.instance.is_some())
        .map(|user| user.id)
        .collect())
}

/// A backup leaves a user's pause alone. If that has ended too early, [`check_writers`] fails.
async fn without_paused(
    node: &VolumeTaskContext,
    containers: BTreeSet<String>,
) -> Result<BTreeSet<String>, String> {
    let mut active = BTreeSet::new();
    for id in containers {
        if !node.runtime.is_paused_by_user(&id).await.map_err(|error| error.to_string())? {
            active.insert(id);
        }
    }
    Ok(active)
}

async fn save_output(
    mut program: ConsistencyCommand,
    mut input: VolumeProcessInput,
    mut output: VolumeProcessOutput,
    phases: PhaseReporter<'_, '_>,
) -> Result<Vec<Backup>, String> {
    let feed = async {
        let mut is_empty = true;
        while let Some(part) = program.next().await? {
            is_empty &= part.is_empty();
            if input.data(&part).await.is_err() {
                // The process has exited, and its output contains the reason.
                std::future::pending::<()>().await;
            }
        }
        program.finish().await?;
        // A pipeline hides the failure of its first command, and loading such a backup would erase the data.
        if is_empty {
            return Err("the `dump` command wrote nothing to its standard output".to_owned());
        }
        phases.captured(&mut input).await;
        Ok(())
    };
    let ((), backups) = tokio::try_join!(feed, output.finish())?;
    Ok(backups)
}

pub(super) async fn source_directories(
    node: &VolumeTaskContext,
    names: &[String],
) -> Result<Vec<VolumeDirectory>, String> {
    if names.is_empty() {
        return Err("the service has no volumes to back up: specify volumes or a `dump` command".to_owned());
    }
    for name in names {
        if let Some((home, data_dir)) = node.home(name).zip(node.data_dir.as_deref()) {
            disk_guard::check_path(data_dir, Path::new(&home.path)).await?;
        }
    }
    for (name, path) in node.replicated_paths.iter().filter(|(name, _)| names.contains(name)) {
        replicated_volumes::create(name, path.as_ref()).await?;
    }
    let known = list_all(node).await?;
    let find = |name: &String| {
        if let Some(home) = node.home(name) {
            return Ok(VolumeDirectory { name: name.clone(), folder: home_volumes::content(home)? });
        }
        let volume = known.iter().find(|volume| volume.name == *name);
        let volume = volume.ok_or_else(|| format!("node {} has no volume {name}", node.name))?;
        Ok(VolumeDirectory { name: name.clone(), folder: content(volume)? })
    };
    names.iter().map(find).collect()
}

/// Rejects a volume whose content is unavailable, because an empty directory must not replace the last good backup.
fn content(volume: &VolumeView) -> Result<PathBuf, String> {
    let VolumeView { name, folder: directory, mounts, .. } = volume;
    if !directory.is_dir() {
        return Err(format!("volume {name}: {} is not on the agent's machine", directory.display()));
    }
    match mounts {
        Some(device) if !is_mounted(directory) => {
            let bound = survey::directory(volume).and_then(|path| path.canonicalize().ok());
            let has_files = |path: &PathBuf| fs::read_dir(path).is_ok_and(|mut all| all.next().is_some());
            bound.filter(has_files).ok_or_else(|| {
                format!("volume {name}: {device} is mounted only while a container is running: start the service first")
            })
        }
        _ => Ok(directory.clone()),
    }
}

fn is_mounted(directory: &Path) -> bool {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    mounts.lines().any(|line| line.split(' ').nth(4) == directory.to_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_directory_is_read_while_no_container_mounts_it() {
        let (directory, bound) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let volume = VolumeView {
            name: "data".to_owned(),
            folder: directory.path().to_owned(),
            created_at: None,
            mounts: Some(bound.path().display().to_string()),
            owner: None,
            origin: String::new(),
            moved_from: None,
            users: Vec::new(),
        };
        assert!(content(&volume).is_err(), "it may be a mount point without its file system");
        fs::write(bound.path().join("rows"), "1").unwrap();
        assert_eq!(content(&volume), Ok(bound.path().canonicalize().unwrap()));
    }
}
