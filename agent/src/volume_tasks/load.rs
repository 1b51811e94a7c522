//! Restores a dump by running the service's `load` command in its container.
//!
//! A command cannot distinguish a broken pipe from the end of its input, and would commit a truncated dump. The dump is
//! therefore spooled to an unlinked file in one of the container's volumes, and that file becomes the command's stdin.
//!
//! Invariant: the command starts only when the file is complete, and from then on does not depend on the agent. In a
//! container without `sh` or a local volume, the dump is piped instead, and the result contains a warning.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use skein_project_files::SINGLE_FILE;
use skein_proto::v1;
use skein_volumes_protocol::{Backup, RepositoryConfig, RepositoryOperation, RestoreOptions};
use tokio::{io::AsyncWriteExt, sync::Mutex, time};

use super::{
    TaskFailure, VolumeTaskContext,
    container_command::{ConsistencyCommand, terminate_on_drop},
    process::{VolumeProcessEvent, VolumeProcessOutput},
    queue::TaskPermit,
    volumes::list_engine_volumes,
};
use crate::host::blocking;

/// Opens the file `$1`, prints `$0`, and waits for a line before it runs the remaining arguments. On EOF, it exits.
const GATE: &str = r#"exec 3<"$1" && shift && echo "$0" && read -r _ && exec "$@" <&3 3<&-"#;
const OPENED: &str = "skein-load";
/// The spool file's name until the shell has opened it.
const SPOOL: &str = ".skein-load";
/// Next to the volume's content: the exec id of the latest command, which may outlive the agent.
const LATEST_EXEC: &str = "load-exec";
/// The disk space that spooling leaves to running containers.
const RESERVED_BYTES: u64 = 64 << 20;
const EXIT_POLL: Duration = Duration::from_millis(500);
const PIPED: &str = "the dump was piped to `load`, because the container has no `sh` or no local volume: \
    if the agent is killed during such a restore, `load` sees a truncated dump";

/// A shell that has opened the spool file and waits to run the command.
struct SpooledLoad {
    shell: ConsistencyCommand,
    file: Arc<File>,
    /// The volume's directory.
    content: PathBuf,
}

pub(super) async fn load(
    node: &VolumeTaskContext,
    repository: RepositoryConfig,
    task: v1::RestoreVolumes,
    permit: TaskPermit,
) -> Result<Vec<Backup>, TaskFailure> {
    let v1::RestoreVolumes { backup_id, load, instance_id, path, .. } = task;
    if !path.is_empty() {
        return Err("a single path cannot be restored from the output of a command".to_owned().into());
    }
    let options = RestoreOptions { path: None, waits_for_start: true };
    let work = RepositoryOperation::Restore { backup: backup_id, volumes: Vec::new(), options };
    let (mut input, mut output) = node.open(repository, work).await?;
    let (program, container) = (load.unwrap_or_default(), node.container(&instance_id).await);
    let spooled = match local_volume(node, &instance_id).await? {
        Some((content, target)) => {
            SpooledLoad::open(node, container.as_deref(), &program, content, &target).await?
        }
        None => None,
    };
    input.start().await;
    if let Some(spooled) = spooled {
        return spooled.run(node, &mut output).await;
    }
    let command = ConsistencyCommand::start(node, container.as_deref(), program, true).await?;
    let mut backups = pipe(command.holding(permit), &mut output).await.map_err(TaskFailure::after_change)?;
    for backup in &mut backups {
        backup.warnings.push(PIPED.to_owned());
    }
    Ok(backups)
}

/// Returns one of the instance's local volumes: its directory on the node, and its path in the container.
async fn local_volume(node: &VolumeTaskContext, instance: &str) -> Result<Option<(PathBuf, String)>, String> {
    let (assignments, volumes) = (node.worker.assignments().await, list_engine_volumes(node).await?);
    let assignment = assignments.iter().filter(|one| one.instance.to_string() == instance);
    let mounts = assignment.flat_map(|one| &one.container.mounts);
    Ok(mounts.filter(|mount| mount.storage().pins() && !mount.read_only).find_map(|mount| {
        let volume = volumes.iter().find(|volume| volume.name == mount.source && volume.mounts.is_none())?;
        (volume.folder.is_dir() && !volume.folder.join(SINGLE_FILE).exists())
            .then(|| (volume.folder.clone(), mount.target.clone()))
    }))
}

impl SpooledLoad {
    /// Returns `None` if the container has no shell, or if the shell cannot open the file.
    async fn open(
        node: &VolumeTaskContext,
        container: Option<&str>,
        program: &v1::ContainerProgram,
        content: PathBuf,
        target: &str,
    ) -> Result<Option<Self>, String> {
        let path = content.join(SPOOL);
        let created = blocking(move || {
            // The container can write to this directory, so an existing file or link is never opened.
            let _ = fs::remove_file(&path);
            let (file, name) = (File::create_new(&path)?, UnlinkOnDrop(path));
            file.set_permissions(Permissions::from_mode(0o444))?;
            Ok((Arc::new(file), name))
        });
        let (file, _name) = created.await.map_err(|error| cannot_spool(&content, &error))?;
        let wrapper = ["sh", "-c", GATE, OPENED, &format!("{target}/{SPOOL}")];
        let mut shell =
            ConsistencyCommand::start_wrapped(node, container, &wrapper, program.clone(), true).await?;
        // If there is no shell, the engine prints its own error here.
        let is_open = shell.line().await?.is_some_and(|line| line == OPENED.as_bytes());
        Ok(is_open.then_some(Self { shell, file, content }))
    }

    async fn run(
        self,
        node: &VolumeTaskContext,
        output: &mut VolumeProcessOutput,
    ) -> Result<Vec<Backup>, TaskFailure> {
        let Self { mut shell, file, content } = self;
        let (record, id) = (content.with_file_name(LATEST_EXEC), shell.id().to_owned());
        wait_for_previous(node, record.clone()).await?;
        let failed = |error| cannot_spool(&content, &error);
        blocking(move || fs::write(record, id)).await.map_err(failed)?;
        let backups = loop {
            match output.next().await? {
                VolumeProcessEvent::Data(part) => {
                    let file = Arc::clone(&file);
                    blocking(move || append(&file, &part)).await.map_err(failed)?;
                }
                VolumeProcessEvent::Done(backups) => break backups,
                VolumeProcessEvent::Opened | VolumeProcessEvent::Copied => {}
            }
        };
        // The shell now holds the last reference, so the agent does not block on freeing a large file.
        drop(file);
        shell.send_line().await;
        shell.finish().await.map_err(TaskFailure::after_change)?;
        Ok(backups)
    }
}

struct UnlinkOnDrop(PathBuf);

impl Drop for UnlinkOnDrop {
    fn drop(&mut self) {
        // The file is still empty, and the next load replaces it.
        let _ = fs::remove_file(&self.0);
    }
}

/// Waits for a command that a killed agent left running. Canceling the task terminates that command.
async fn wait_for_previous(node: &VolumeTaskContext, record: PathBuf) -> Result<(), String> {
    let exec = blocking(move || fs::read_to_string(record)).await.unwrap_or_default();
    // The record is not synced, because the command does not survive a power failure either.
    if exec.is_empty() || exec.contains('\0') {
        return Ok(());
    }
    let guard = terminate_on_drop(node, &exec);
    while node.runtime.exec_runs(&exec).await.map_err(|error| error.to_string())? {
        time::sleep(EXIT_POLL).await;
    }
    guard.disarm();
    Ok(())
}

fn append(mut file: &File, part: &[u8]) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(file)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < RESERVED_BYTES + part.len() as u64 {
        return Err(io::Error::other(
            "the disk is almost full: free enough space for the dump, then restore again",
        ));
    }
    file.write_all(part)
}

fn cannot_spool(directory: &Path, error: &io::Error) -> String {
    format!("failed to store the dump temporarily in {}: {error}", directory.display())
}

async fn pipe(
    mut command: ConsistencyCommand,
    output: &mut VolumeProcessOutput,
) -> Result<Vec<Backup>, String> {
    let input = Arc::new(Mutex::new(command.take_input().ok_or("the command has no stdin")?));
    // After a failure, the command must be terminated before it sees EOF.
    let mut command = command.holding(Arc::clone(&input));
    let feed = async {
        let mut input = input.lock().await;
        loop {
            match output.next().await? {
                VolumeProcessEvent::Data(part) => {
                    if input.write_all(&part).await.is_err() {
                        // The command has either read enough or failed. Its exit code shows which.
                        return Ok::<_, String>(Vec::new());
                    }
                }
                VolumeProcessEvent::Opened | VolumeProcessEvent::Copied => {}
                VolumeProcessEvent::Done(backups) => {
                    let _ = input.shutdown().await;
                    return Ok(backups);
                }
            }
        }
    };
    // Drain the command's output, because it may block on a write before it reads more input.
    let backups = tokio::select! {
        fed = feed => fed?,
        ended = command.read_all() => ended.map(|()| Vec::new())?,
    };
    command.finish().await.map(|()| backups)
}
