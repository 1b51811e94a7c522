//! Restores volumes from a backup, or pipes a saved command output to a command in the container.
//!
//! The backup is written next to the current content. The directories are swapped only when it is complete: the current
//! content becomes a separate volume, and the restored content takes its place.
//!
//! Invariant: existing volume content is never deleted. A restore that fails or is cancelled before the whole backup
//! has been written leaves all volumes unchanged.
//!
//! The masters stop the instance and restart it.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use skein_common::Timestamp;
use skein_os::clock::now;
use skein_proto::v1;
use skein_volumes_protocol::{RepositoryConfig, RepositoryOperation, TransferProgress, VolumeDirectory};
use tokio::{io::AsyncWriteExt, sync::watch, task};

use super::{
    TaskFailure, VolumeTaskContext,
    container_command::ConsistencyCommand,
    on_drop::OnDrop,
    process::{self, VolumeProcessEvent},
};
use crate::runtime::{ContainerRuntime, VolumeView};

/// The staging directory for a restore, next to the volume's content. It is used for nothing else, so the leftovers of
/// an interrupted restore can be deleted.
const UNFINISHED: &str = "restoring";

/// Returns the volumes that hold the previous content. An error states whether some volumes have already been replaced.
pub(super) async fn restore(
    node: &VolumeTaskContext,
    repository: RepositoryConfig,
    task: v1::RestoreVolumes,
    container: Option<String>,
    progress: &watch::Sender<TransferProgress>,
) -> Result<Vec<String>, TaskFailure> {
    let v1::RestoreVolumes { backup_id, volumes, load, .. } = task;
    if let Some(program) = load {
        let program = ConsistencyCommand::start(node, container.as_deref(), program, true).await?;
        let loaded = load_output(node, repository, backup_id, program, progress).await;
        return loaded.map(|()| Vec::new()).map_err(|reason| TaskFailure { reason, has_changed: true });
    }
    if volumes.is_empty() {
        return Err("the task does not specify any volumes to restore".to_owned().into());
    }
    check_all(node, &volumes).await?;
    let (targets, undo) = prepare(node, &volumes).await?;
    let folders = targets
        .iter()
        .map(|target| VolumeDirectory { name: target.name.clone(), folder: target.unfinished.clone() });
    let work = RepositoryOperation::Restore {
        backup: backup_id,
        volumes: folders.collect(),
        options: Default::default(),
    };
    let (_input, mut output) = process::start(&node.program, repository, work).await?;
    output.finish(progress).await?;
    // A container may have started in the meantime.
    check_all(node, &volumes).await?;
    let moved_aside = exchange_all(node, &targets).await?;
    undo.disarm();
    Ok(moved_aside)
}

async fn exchange_all(
    node: &VolumeTaskContext,
    targets: &[VolumeRestoreTarget],
) -> Result<Vec<String>, TaskFailure> {
    let (mut moved_aside, at) = (Vec::new(), now());
    for (done, target) in targets.iter().enumerate() {
        match exchange(node, target, at).await {
            Ok(aside) => moved_aside.extend(aside),
            Err(mut reason) => {
                if !moved_aside.is_empty() {
                    let others = moved_aside.join(", ");
                    reason.push_str(&format!(
                        "; the previous contents of the volumes already restored are now in {others}"
                    ));
                }
                // The directory is missing if its content could not be moved back.
                return Err(TaskFailure { reason, has_changed: done > 0 || !target.content.is_dir() });
            }
        }
    }
    Ok(moved_aside)
}

/// A volume that is being restored.
#[derive(Debug, Clone)]
struct VolumeRestoreTarget {
    name: String,
    /// The directory that holds the volume's content.
    content: PathBuf,
    unfinished: PathBuf,
    /// Whether the volume was created for this restore.
    is_new: bool,
}

pub(super) async fn list_engine_volumes(node: &VolumeTaskContext) -> Result<Vec<VolumeView>, String> {
    node.runtime.volumes(node.owner()?).await.map_err(|error| error.to_string())
}

/// Rejects volumes that are in use or whose content is mounted from elsewhere.
async fn check_all(node: &VolumeTaskContext, names: &[String]) -> Result<(), String> {
    let volumes = list_engine_volumes(node).await?;
    for volume in volumes.iter().filter(|volume| names.contains(&volume.name)) {
        let name = &volume.name;
        if let Some(user) = volume.users.iter().find(|user| user.is_running) {
            return Err(format!(
                "volume {name} is in use by the running container {}: stop it, then restore again",
                user.container
            ));
        }
        if let Some(device) = &volume.mounts {
            return Err(format!(
                "volume {name} is a mount of {device}: use restic to restore its contents there"
            ));
        }
    }
    Ok(())
}

/// Creates missing volumes. Returns the restore targets, and a guard that rolls everything back.
async fn prepare(
    node: &VolumeTaskContext,
    names: &[String],
) -> Result<(Vec<VolumeRestoreTarget>, OnDrop), String> {
    let (owner, known) = (node.owner()?, list_engine_volumes(node).await?);
    let mut targets = Vec::new();
    for name in names {
        let volume = known.iter().find(|volume| volume.name == *name);
        let content = match volume {
            Some(volume) => volume.folder.clone(),
            None => node
                .runtime
                .create_volume(owner, name, None)
                .await
                .map_err(|error| format!("failed to create volume {name}: {error}"))?,
        };
        let unfinished = content.with_file_name(UNFINISHED);
        targets.push(VolumeRestoreTarget {
            name: name.clone(),
            content,
            unfinished,
            is_new: volume.is_none(),
        });
    }
    let undo = OnDrop::new(&node.tracker, undo(Arc::clone(&node.runtime), targets.clone()));
    for target in &targets {
        let folder = target.unfinished.clone();
        blocking(move || remove(&folder)).await.map_err(|error| cannot_replace(&target.name, &error))?;
    }
    Ok((targets, undo))
}

async fn undo(runtime: Arc<dyn ContainerRuntime>, targets: Vec<VolumeRestoreTarget>) {
    for VolumeRestoreTarget { name, unfinished, is_new, .. } in targets {
        if let Err(error) = blocking(move || remove(&unfinished)).await {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(
                volume = name,
                error,
                "failed to remove an incomplete restore's temporary directory"
            );
        }
        // The new volume is empty, and would be mistaken for a replica's data.
        if is_new && let Err(error) = runtime.remove_volume(&name).await {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(volume = name, error, "a failed restore left an empty volume behind");
        }
    }
}

/// Replaces the current content with the restored content. Returns the volume that holds the previous content.
async fn exchange(
    node: &VolumeTaskContext,
    target: &VolumeRestoreTarget,
    at: Timestamp,
) -> Result<Option<String>, String> {
    let VolumeRestoreTarget { name, content, unfinished, .. } = target.clone();
    let failed = |error: &io::Error| cannot_replace(&target.name, error);
    let present = content.clone();
    let is_empty = blocking(move || Ok(fs::read_dir(present)?.next().is_none())).await;
    let is_empty =
        is_empty.or_else(|error| if is_missing(&error) { Ok(true) } else { Err(failed(&error)) })?;
    if is_empty {
        blocking(move || fs::rename(unfinished, content)).await.map_err(|error| failed(&error))?;
        return Ok(None);
    }
    let aside = format!("{name}.before-restore-{}", compact_timestamp(at));
    let made = node.runtime.create_volume(node.owner()?, &aside, Some(&name)).await;
    let folder = made.map_err(|error| format!("failed to create volume {aside}: {error}"))?;
    let swapped = blocking(move || {
        // The target of each rename is either an empty directory or missing.
        fs::rename(&content, &folder)?;
        fs::rename(&unfinished, &content).inspect_err(|_| {
            let _ = fs::rename(&folder, &content);
        })
    });
    swapped.await.map_err(|error| failed(&error))?;
    Ok(Some(aside))
}

fn cannot_replace(volume: &str, error: &io::Error) -> String {
    format!("failed to replace the contents of volume {volume}: {error}")
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

pub(super) fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if !is_missing(&error) => Err(error),
        _ => Ok(()),
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    task::spawn_blocking(work).await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

/// Formats a timestamp as `20261223T014500`, for use in a volume name.
fn compact_timestamp(at: Timestamp) -> String {
    let text = at.to_string();
    text.split('.').next().unwrap_or_default().replace(['-', ':'], "")
}

async fn load_output(
    node: &VolumeTaskContext,
    repository: RepositoryConfig,
    backup: String,
    mut program: ConsistencyCommand,
    progress: &watch::Sender<TransferProgress>,
) -> Result<(), String> {
    let mut input = program.take_input().ok_or("the command has no stdin")?;
    let work = RepositoryOperation::Restore { backup, volumes: Vec::new(), options: Default::default() };
    let (_input, mut output) = process::start(&node.program, repository, work).await?;
    let feed = async {
        loop {
            match output.next(progress).await? {
                VolumeProcessEvent::Data(part) => {
                    if input.write_all(&part).await.is_err() {
                        // The command has either read enough or failed. Its exit code shows which.
                        return Ok::<_, String>(());
                    }
                }
                VolumeProcessEvent::Copied => {}
                VolumeProcessEvent::Done(_) => {
                    let _ = input.shutdown().await;
                    return Ok(());
                }
            }
        }
    };
    // Drain the command's output, because it may block on a write before it reads more input.
    tokio::select! {
        fed = feed => fed?,
        ended = program.read_all() => ended?,
    }
    program.finish().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_timestamp_is_valid_in_a_volume_name() {
        assert_eq!(compact_timestamp(Timestamp::from_unix_ms(1_700_000_000_123)), "20231114T221320");
    }
}
