//! Copies a volume: saves its content to the repository, and creates a new volume from it on this node or another one.
//!
//! The new content is written to the directory [`UNFINISHED`], next to the one that containers mount, and is moved into
//! place when it is complete.
//!
//! Invariant: a new volume is either complete or does not exist. If the agent is killed, that directory marks what to
//! remove at the next start. A volume with any other content is never removed.
//!
//! The masters decide which volumes are copied, and have the saved content deleted afterwards.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::PathBuf,
    sync::Arc,
};

use skein_proto::v1;
use skein_volumes_protocol::{
    Backup, RepositoryConfig, RepositoryOperation, RestoreOptions, VolumeDirectory,
};

use super::{
    VolumeTaskContext, backup,
    directories::{self, CONTENT, STAGING, remove},
    on_drop::OnDrop,
    volumes::{list_all, list_engine_volumes},
};
use crate::{
    host::blocking,
    runtime::{ContainerRuntime, VolumeUser, VolumeView},
};

const UNFINISHED: &str = "copying";

/// A volume that is being created.
#[derive(Debug, Clone)]
pub(super) struct NewVolume {
    pub(super) name: String,
    /// The directory that containers mount. It is empty until the copy is complete.
    pub(super) content: PathBuf,
    pub(super) unfinished: PathBuf,
}

impl NewVolume {
    fn new(name: String, content: PathBuf) -> Self {
        let unfinished = content.with_file_name(UNFINISHED);
        Self { name, content, unfinished }
    }

    fn complete(&self) -> io::Result<()> {
        fs::rename(self.unfinished.join(CONTENT), &self.content)?;
        // An empty directory is harmless, and the agent removes it at its next start.
        let _ = fs::remove_dir(&self.unfinished);
        File::open(self.content.with_file_name(""))?.sync_all()
    }
}

/// Saves the content of a volume in the repository.
pub(super) async fn save(
    node: &VolumeTaskContext,
    repository: RepositoryConfig,
    task: v1::SaveVolumeCopy,
) -> Result<Vec<Backup>, String> {
    check_use(node, &task).await?;
    let volumes = backup::source_directories(node, std::slice::from_ref(&task.volume)).await?;
    let work = RepositoryOperation::SaveCopy { node: node.name.clone(), volumes };
    let (mut input, mut output) = node.start(repository, work).await?;
    output.wait_until_copied().await?;
    // A container may have started in the meantime.
    check_use(node, &task).await?;
    backup::check_homes(node, std::slice::from_ref(&task.volume))?;
    // If this fails, the process has exited, and its output contains the reason.
    let _ = input.end().await;
    output.finish().await
}

/// Creates a volume with the saved content.
pub(super) async fn restore(
    node: &VolumeTaskContext,
    repository: RepositoryConfig,
    task: v1::RestoreVolumeCopy,
) -> Result<(), String> {
    let v1::RestoreVolumeCopy { backup_id, source, volume } = task;
    recover_once(node).await?;
    let (new, undo) = create(node, volume).await?;
    let written = async {
        let directory = VolumeDirectory { name: source, folder: new.unfinished.join(CONTENT) };
        let work = RepositoryOperation::Restore {
            backup: backup_id,
            volumes: vec![directory],
            options: RestoreOptions::default(),
        };
        node.run(repository, work).await?;
        if let Some(user) = users(node, &new.name).await?.first() {
            let (name, user) = (&new.name, &user.container);
            return Err(format!(
                "container {user} started using volume {name} before the copy was complete: choose \
                 another name, or remove the container and the volume first"
            ));
        }
        let written = new.clone();
        blocking(move || written.complete()).await.map_err(|error| cannot_create(&new.name, &error))
    };
    let written = written.await;
    // Remove the volume before reporting the failure, so that the copy can be retried immediately.
    if written.is_ok() {
        undo.disarm();
    } else {
        undo.run().await;
    }
    written
}

/// Creates a volume that is marked as unfinished, and returns it with a guard that removes it.
pub(super) async fn create(node: &VolumeTaskContext, name: String) -> Result<(NewVolume, OnDrop), String> {
    if node.replicated_paths.contains_key(&name)
        || list_engine_volumes(node).await?.iter().any(|volume| volume.name == name)
    {
        return Err(already_exists(node, &name));
    }
    let created = node.runtime.create_volume(node.owner()?, &name, None).await;
    let content = created.map_err(|error| cannot_create(&name, &error))?;
    let new = NewVolume::new(name, content);
    let undo = OnDrop::new(&node.tracker, discard(Arc::clone(&node.runtime), new.clone()));
    let directory = new.unfinished.clone();
    match blocking(move || fs::create_dir(directory)).await {
        Ok(()) => Ok((new, undo)),
        Err(error) => {
            if error.kind() == ErrorKind::AlreadyExists {
                // Another task is creating the same volume.
                undo.disarm();
            }
            Err(cannot_create(&new.name, &error))
        }
    }
}

/// A volume that moves back to its home replaces the stale path there.
pub(super) fn return_home(
    node: &VolumeTaskContext,
    task: v1::RestoreVolumeCopy,
) -> Result<v1::RestoreVolumes, String> {
    let v1::RestoreVolumeCopy { backup_id, source, volume } = task;
    if source != volume || node.home(&volume).is_none_or(|home| !home.stale) {
        return Err(already_exists(node, &volume));
    }
    Ok(v1::RestoreVolumes { backup_id, volumes: vec![volume], ..Default::default() })
}

pub(super) fn already_exists(node: &VolumeTaskContext, volume: &str) -> String {
    format!(
        "node {} already has a volume {volume}: choose another name, or delete that volume first",
        node.name
    )
}

fn cannot_create(volume: &str, error: &dyn std::error::Error) -> String {
    format!("failed to create volume {volume}: {error}")
}

/// Removes an unfinished volume. If a container has written into it, only the unfinished copy is removed.
async fn discard(runtime: Arc<dyn ContainerRuntime>, volume: NewVolume) {
    let NewVolume { name, content, unfinished } = volume;
    let removed = match blocking(move || Ok(fs::read_dir(content)?.next().is_none())).await {
        Ok(true) => runtime.remove_volume(&name).await.map_err(|error| error.to_string()),
        Ok(false) => Err("a container has written to the volume".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    let Err(reason) = removed else { return };
    tracing::warn!(volume = name, reason, "an incomplete copy left its target volume behind");
    if let Err(error) = blocking(move || remove(&unfinished)).await {
        tracing::warn!(volume = name, %error, "failed to remove an incomplete copy's temporary directory");
    }
}

/// Removes the incomplete copies and restores of a previous agent run.
pub(super) async fn recover_once(node: &VolumeTaskContext) -> Result<(), String> {
    node.has_recovered_copies.get_or_try_init(|| recover(node)).await.copied()
}

async fn recover(node: &VolumeTaskContext) -> Result<(), String> {
    // A node that has not joined a cluster cannot have copied anything.
    let Ok(owner) = node.owner() else { return Ok(()) };
    let ours = list_engine_volumes(node).await?.into_iter().filter(move |volume| volume.owner == Some(owner));
    for volume in ours
        .clone()
        .filter(|volume| volume.mounts.is_none() && volume.folder.with_file_name(STAGING).is_dir())
    {
        directories::discard(volume.folder.with_file_name(STAGING)).await;
    }
    let unfinished = blocking(move || {
        let ours = ours.map(|VolumeView { name, folder, .. }| NewVolume::new(name, folder));
        Ok(ours.filter(|volume| volume.unfinished.is_dir()).collect::<Vec<_>>())
    });
    for volume in unfinished.await.map_err(|error| error.to_string())? {
        tracing::warn!(volume = volume.name, "removing an incomplete copy left by a previous agent process");
        discard(Arc::clone(&node.runtime), volume).await;
    }
    Ok(())
}

/// Runs `recover` at startup. If it fails, the next copy or restore retries it.
pub(super) async fn recover_at_start(node: Arc<VolumeTaskContext>) {
    if let Err(error) = recover_once(&node).await {
        tracing::debug!(error, "failed to search for incomplete volume copies");
    }
}

async fn users(node: &VolumeTaskContext, name: &str) -> Result<Vec<VolumeUser>, String> {
    let volume = list_all(node).await?.into_iter().find(|volume| volume.name == name);
    Ok(volume.map(|volume| volume.users).unwrap_or_default())
}

/// Rejects a volume that a running container uses, unless `--while-used` is set.
async fn check_use(node: &VolumeTaskContext, task: &v1::SaveVolumeCopy) -> Result<(), String> {
    if task.while_used {
        return Ok(());
    }
    let users = users(node, &task.volume).await?;
    let running = users.iter().find(|user| user.is_running);
    running.map_or(Ok(()), |user| Err(in_use(&task.volume, user, &node.name)))
}

/// Formats the error for a volume in use, with the container that uses it and how to proceed.
fn in_use(volume: &str, user: &VolumeUser, node: &str) -> String {
    let (user, how) = match &user.instance {
        Some(one) if one.slot == 0 => (format!("{}.{node}", one.service_name), String::new()),
        Some(one) => {
            let service = &one.service_name;
            (format!("{service}.{}", one.slot), format!(" (skein service scale {service}=0)"))
        }
        None => (format!("the running container {}", user.container), String::new()),
    };
    format!(
        "volume {volume} is in use by {user}: stop it{how}, or \
         pass --while-used to copy the volume while it is in use"
    )
}
