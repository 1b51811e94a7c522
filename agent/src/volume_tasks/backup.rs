//! Backs up the volumes of a replica, or the output of a command in its container.
//!
//! Invariant: a backup is saved only after the mechanism that keeps its content consistent has completed successfully.
//!
//! If the container has to be stopped for the backup, the masters stop it.

use std::{fs, path::Path};

use skein_proto::v1::{self, back_up_volumes::Consistency};
use skein_volumes_protocol::{
    Backup, Replica, RepositoryConfig, RepositoryOperation, TransferProgress, VolumeDirectory,
};
use tokio::sync::watch;

use super::{
    VolumeTaskContext,
    container_command::ConsistencyCommand,
    pause,
    process::{self, VolumeProcessEvent, VolumeProcessOutput},
};
use crate::runtime::VolumeView;

pub(super) async fn back_up(
    node: &VolumeTaskContext,
    repository: RepositoryConfig,
    task: v1::BackUpVolumes,
    container: Option<String>,
    progress: &watch::Sender<TransferProgress>,
) -> Result<Vec<Backup>, String> {
    let v1::BackUpVolumes { instance_id: _, service, slot, volumes, consistency, .. } = task;
    let replica = Replica { service, slot, node: node.name.clone(), ..Replica::default() };
    let container = container.as_deref();
    if let Some(Consistency::Dump(program)) = consistency {
        let program = ConsistencyCommand::start(node, container, program, false).await?;
        return save_output(node, repository, replica, program, progress).await;
    }
    let volumes = folders(node, &volumes).await?;
    let work = RepositoryOperation::BackUp { replica, volumes, options: Default::default() };
    // The consistency mechanism starts before the first file is read.
    let (mut input, mut output) = match consistency {
        None | Some(Consistency::Dump(_)) => {
            let (input, mut output) = process::start(&node.program, repository, work).await?;
            wait_until_copied(&mut output, progress).await?;
            (input, output)
        }
        Some(Consistency::Pause(v1::PauseContainer {})) => {
            let container = container.ok_or("the instance has no container to pause")?;
            let pause = pause::pause(node, container).await?;
            let (input, mut output) = process::start(&node.program, repository, work).await?;
            wait_until_copied(&mut output, progress).await?;
            pause.end().await;
            (input, output)
        }
        Some(Consistency::Hold(program)) => {
            let mut program = ConsistencyCommand::start(node, container, program, true).await?;
            program.first_line().await?;
            let (input, mut output) = process::start(&node.program, repository, work).await?;
            let is_copied = tokio::select! {
                copied = wait_until_copied(&mut output, progress) => copied.map(|()| true)?,
                ended = program.read_all() => ended.map(|()| false)?,
            };
            program.finish().await?;
            if !is_copied {
                return Err("the `hold` command exited before the volumes were copied".to_owned());
            }
            (input, output)
        }
    };
    // If this fails, the process has exited, and its output contains the reason.
    let _ = input.end().await;
    output.finish(progress).await
}

/// Waits until all volumes have been read.
pub(super) async fn wait_until_copied(
    output: &mut VolumeProcessOutput,
    progress: &watch::Sender<TransferProgress>,
) -> Result<(), String> {
    while !matches!(output.next(progress).await?, VolumeProcessEvent::Copied) {}
    Ok(())
}

async fn save_output(
    node: &VolumeTaskContext,
    repository: RepositoryConfig,
    replica: Replica,
    mut program: ConsistencyCommand,
    progress: &watch::Sender<TransferProgress>,
) -> Result<Vec<Backup>, String> {
    let work = RepositoryOperation::BackUp { replica, volumes: Vec::new(), options: Default::default() };
    let (mut input, mut output) = process::start(&node.program, repository, work).await?;
    let feed = async {
        while let Some(part) = program.next().await? {
            if input.data(&part).await.is_err() {
                // The process has exited, and its output contains the reason.
                std::future::pending::<()>().await;
            }
        }
        program.finish().await?;
        let _ = input.end().await;
        Ok(())
    };
    let ((), backups) = tokio::try_join!(feed, output.finish(progress))?;
    Ok(backups)
}

pub(super) async fn folders(
    node: &VolumeTaskContext,
    names: &[String],
) -> Result<Vec<VolumeDirectory>, String> {
    if names.is_empty() {
        return Err("the service has no volumes to back up: specify volumes or a `dump` command".to_owned());
    }
    let known = node.runtime.volumes(node.owner()?).await.map_err(|error| error.to_string())?;
    let find = |name: &String| {
        let volume = known.iter().find(|volume| volume.name == *name);
        let volume = volume.ok_or_else(|| format!("node {} has no volume {name}", node.name))?;
        check_content(volume)?;
        Ok(VolumeDirectory { name: name.clone(), folder: volume.folder.clone() })
    };
    names.iter().map(find).collect()
}

/// Rejects a volume whose content is unavailable, because an empty directory must not replace the last good backup.
fn check_content(volume: &VolumeView) -> Result<(), String> {
    let VolumeView { name, folder, mounts, .. } = volume;
    if !folder.is_dir() {
        return Err(format!("volume {name}: {} is not on the agent's machine", folder.display()));
    }
    match mounts {
        Some(device) if !is_mounted(folder) => Err(format!(
            "volume {name}: {device} is mounted only while a container is running: start the service first"
        )),
        _ => Ok(()),
    }
}

fn is_mounted(folder: &Path) -> bool {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    mounts.lines().any(|line| line.split(' ').nth(4) == folder.to_str())
}
