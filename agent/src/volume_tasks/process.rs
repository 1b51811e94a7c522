//! Runs `skein-volumes`, which reads and writes backup repositories.
//!
//! Invariant: the process receives the password on standard input, and inherits only proxy and CA variables. It is
//! killed when its [`VolumeProcessOutput`] is dropped.
//!
//! See `skein_volumes_protocol` for the messages.

use std::{env, io, path::Path, process::Stdio};

use bytes::Bytes;
use parking_lot::Mutex;
use skein_proto::v1;
use skein_volumes_protocol::{
    Backup, FromProcess, INHERITED_ENVIRONMENT, KnownKey, RepositoryConfig, RepositoryOperation,
    RepositoryTask, RotatedRepositories, S3Access, ToProcess, TransferProgress, relay::RelayAccess,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
    sync::watch,
    task::JoinHandle,
};

use super::VolumeTaskContext;

/// The maximum number of stderr bytes to keep for an error message.
const KEPT_BYTES: u64 = 4096;
const OTHER_VERSION: &str = "skein-volumes and skein-agent have different versions";
/// The most keys to keep, which is far more than the repositories of a cluster have.
const KEPT_KEYS: usize = 64;

/// The keys that processes have derived from passwords, latest first. Each saves later ones a third of a second.
static KEYS: Mutex<Vec<KnownKey>> = Mutex::new(Vec::new());

type VolumeProcess = (VolumeProcessInput, VolumeProcessOutput);

/// The process's stdin, which carries messages and data. Closing it cancels the task.
pub(super) struct VolumeProcessInput(ChildStdin);

/// The process's output, which carries messages and data.
pub(super) struct VolumeProcessOutput {
    process: Child,
    messages: BufReader<ChildStdout>,
    complaint: JoinHandle<String>,
    progress: watch::Sender<TransferProgress>,
}

/// What the process reports about its task.
pub(super) enum VolumeProcessEvent {
    /// The repository is usable.
    Opened,
    /// All volumes have been read.
    Copied,
    /// The next part of a backup's content.
    Data(Bytes),
    Done(Vec<Backup>),
}

pub(super) fn repository(
    wire: v1::VolumeRepository,
    relay: Option<RelayAccess>,
) -> Result<RepositoryConfig, String> {
    let v1::VolumeRepository { location, password, s3, rotated, current_directory } = wire;
    if password.is_empty() {
        return Err(format!("repository {location}: a password is required"));
    }
    let s3 = s3.map(|v1::S3Access { endpoint, region, access_key_id, secret_access_key, session_token }| {
        S3Access { endpoint, region, access_key_id, secret_access_key, session_token }
    });
    let passwords = rotated.into_iter().map(|one| (one.directory, one.password)).collect();
    let rotated = RotatedRepositories { passwords, current_directory };
    Ok(RepositoryConfig { location, password, s3, relay, rotated })
}

impl VolumeTaskContext {
    pub(super) async fn start(
        &self,
        repository: RepositoryConfig,
        work: RepositoryOperation,
    ) -> Result<VolumeProcess, String> {
        let (input, output) = start(&self.program, repository, work).await?;
        Ok((input, VolumeProcessOutput { progress: self.progress.clone(), ..output }))
    }

    /// Starts an operation with `waits_for_start`, and returns once the repository is usable.
    pub(super) async fn open(
        &self,
        repository: RepositoryConfig,
        work: RepositoryOperation,
    ) -> Result<VolumeProcess, String> {
        let (input, mut output) = self.start(repository, work).await?;
        match output.next().await? {
            VolumeProcessEvent::Opened => Ok((input, output)),
            _ => Err(OTHER_VERSION.to_owned()),
        }
    }

    /// Runs an operation that needs no input.
    pub(super) async fn run(
        &self,
        repository: RepositoryConfig,
        work: RepositoryOperation,
    ) -> Result<Vec<Backup>, String> {
        let (_input, mut output) = self.start(repository, work).await?;
        output.finish().await
    }
}

pub(super) async fn start(
    program: &Path,
    repository: RepositoryConfig,
    work: RepositoryOperation,
) -> Result<VolumeProcess, String> {
    let spawned = Command::new(program)
        .env_clear()
        .envs(INHERITED_ENVIRONMENT.into_iter().filter_map(|name| Some((name, env::var_os(name)?))))
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut process = spawned.map_err(|error| not_started(program, &error))?;
    let pipes = (process.stdin.take(), process.stdout.take(), process.stderr.take());
    let (Some(input), Some(messages), Some(complaints)) = pipes else {
        return Err(format!("{} has no pipes", program.display()));
    };
    let complaint = tokio::spawn(capture_stderr(complaints));
    let mut input = VolumeProcessInput(input);
    let keys = (!repository.password.is_empty()).then(|| KEYS.lock().clone());
    // If this fails, the process has exited, and its output contains the reason.
    let _ = input.line(&RepositoryTask { repository, work, keys }).await;
    let (messages, progress) = (BufReader::new(messages), watch::Sender::default());
    Ok((input, VolumeProcessOutput { process, messages, complaint, progress }))
}

fn not_started(program: &Path, error: &io::Error) -> String {
    let program = program.display();
    match error.kind() {
        io::ErrorKind::NotFound => {
            format!(
                "{program} is missing on this node: install it in the same directory as skein-agent, \
                from the same package"
            )
        }
        _ => format!("failed to start {program}: {error}"),
    }
}

async fn capture_stderr(from: ChildStderr) -> String {
    let (mut kept, mut from) = (Vec::new(), from);
    let _ = (&mut from).take(KEPT_BYTES).read_to_end(&mut kept).await;
    // Drain the rest, so that the process does not block on a full pipe.
    let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
    String::from_utf8_lossy(&kept).trim().to_owned()
}

impl VolumeProcessInput {
    async fn line(&mut self, message: &impl serde::Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.0.write_all(&line).await?;
        self.0.flush().await
    }

    /// Lets an operation continue after [`open`].
    pub(super) async fn start(&mut self) {
        // If this fails, the process has exited, and its output contains the reason.
        let _ = self.line(&ToProcess::Start).await;
    }

    /// Sends a chunk of backup data.
    pub(super) async fn data(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.line(&ToProcess::Data(bytes.len())).await?;
        self.0.write_all(bytes).await?;
        self.0.flush().await
    }

    /// May precede [`Self::end`].
    pub(super) async fn point(&mut self, point: String) {
        let _ = self.line(&ToProcess::Point(point)).await;
    }

    /// Confirms that the backup may be saved.
    pub(super) async fn end(&mut self) -> io::Result<()> {
        self.line(&ToProcess::End).await
    }
}

impl VolumeProcessOutput {
    /// Returns the next event, or why the task has failed.
    pub(super) async fn next(&mut self) -> Result<VolumeProcessEvent, String> {
        loop {
            let mut line = String::new();
            match self.messages.read_line(&mut line).await {
                Ok(0) | Err(_) => return Err(self.describe_exit().await),
                Ok(_) => {}
            }
            match serde_json::from_str(&line) {
                Ok(FromProcess::Progress(now)) => _ = self.progress.send_replace(now),
                Ok(FromProcess::Key(key)) => {
                    let mut keys = KEYS.lock();
                    keys.insert(0, key);
                    keys.truncate(KEPT_KEYS);
                }
                Ok(FromProcess::Opened) => return Ok(VolumeProcessEvent::Opened),
                Ok(FromProcess::Copied) => return Ok(VolumeProcessEvent::Copied),
                Ok(FromProcess::Done(backups)) => return Ok(VolumeProcessEvent::Done(backups)),
                Ok(FromProcess::Failed(reason)) => return Err(reason),
                Ok(FromProcess::Data(size)) => {
                    let mut part = vec![0; size];
                    if self.messages.read_exact(&mut part).await.is_err() {
                        return Err(self.describe_exit().await);
                    }
                    return Ok(VolumeProcessEvent::Data(part.into()));
                }
                Err(_) => return Err(OTHER_VERSION.to_owned()),
            }
        }
    }

    /// Waits until all volumes have been read.
    pub(super) async fn wait_until_copied(&mut self) -> Result<(), String> {
        while !matches!(self.next().await?, VolumeProcessEvent::Copied) {}
        Ok(())
    }

    /// Skips the remaining events and returns the task's result.
    pub(super) async fn finish(&mut self) -> Result<Vec<Backup>, String> {
        loop {
            if let VolumeProcessEvent::Done(backups) = self.next().await? {
                return Ok(backups);
            }
        }
    }

    /// Describes why the process exited without a result, such as an OOM kill.
    async fn describe_exit(&mut self) -> String {
        let status = match self.process.wait().await {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let complaint = (&mut self.complaint).await.unwrap_or_default();
        let separator = if complaint.is_empty() { "" } else { ": " };
        format!("skein-volumes exited without a result ({status}){separator}{complaint}")
    }
}
