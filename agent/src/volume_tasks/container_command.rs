//! Runs a user-defined command in a container, for a consistent backup or for a restore.
//!
//! Invariant: the command is terminated with its task. Only exit code 0 counts as success.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{BoxStream, Fuse},
};
use skein_proto::v1;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::{VolumeTaskContext, on_drop::OnDrop};
use crate::runtime::{ContainerRuntime, ExecCommand, ExecOutput, RunningExec, RuntimeError};

/// The maximum number of stderr bytes to keep for an error message.
const KEPT_BYTES: usize = 1024;

pub(super) struct ConsistencyCommand {
    runtime: Arc<dyn ContainerRuntime>,
    /// The engine's exec id.
    id: String,
    /// The command line, for error messages.
    words: String,
    output: Fuse<BoxStream<'static, Result<ExecOutput, RuntimeError>>>,
    input: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    complaint: Vec<u8>,
    ender: OnDrop,
}

impl ConsistencyCommand {
    /// Starts the command. Its stdin is attached only if `has_input` is set.
    pub(super) async fn start(
        node: &VolumeTaskContext,
        container: Option<&str>,
        program: v1::ContainerProgram,
        has_input: bool,
    ) -> Result<Self, String> {
        Self::start_wrapped(node, container, &[], program, has_input).await
    }

    /// Starts `wrapper` with the command as further arguments. Errors mention only the command.
    pub(super) async fn start_wrapped(
        node: &VolumeTaskContext,
        container: Option<&str>,
        wrapper: &[&str],
        program: v1::ContainerProgram,
        has_input: bool,
    ) -> Result<Self, String> {
        let words = program.command.join(" ");
        let container = container
            .ok_or_else(|| format!("`{words}` needs a running container: start the service first"))?;
        let command = wrapper.iter().map(|word| (*word).to_owned()).chain(program.command).collect();
        let command = ExecCommand { command, stdin: has_input, ..ExecCommand::default() };
        let started = node.runtime.exec(container, &command).await;
        let RunningExec { id, output, input } =
            started.map_err(|error| format!("failed to run `{words}` in the container: {error}"))?;
        let ender = terminate_on_drop(node, &id);
        let (runtime, complaint) = (Arc::clone(&node.runtime), Vec::new());
        let (output, input) = (output.fuse(), Some(input).filter(|_| has_input));
        Ok(Self { runtime, id, words, output, input, complaint, ender })
    }

    /// Returns the next chunk of its output; `None` = EOF.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, String> {
        while let Some(part) = self.output.next().await {
            match part.map_err(|error| format!("`{}`: {error}", self.words))? {
                ExecOutput { stderr: false, bytes } => return Ok(Some(bytes)),
                ExecOutput { stderr: true, bytes } => {
                    self.complaint.extend_from_slice(&bytes);
                    // The cause is usually in the last lines.
                    let surplus = self.complaint.len().saturating_sub(KEPT_BYTES);
                    self.complaint.drain(..surplus);
                }
            }
        }
        Ok(None)
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// Keeps `value` alive until the command has exited or was terminated.
    pub(super) fn holding(self, value: impl Send + 'static) -> Self {
        Self { ender: self.ender.holding(value), ..self }
    }

    /// Writes an empty line to the command's stdin.
    pub(super) async fn send_line(&mut self) {
        if let Some(input) = &mut self.input {
            // If the command has exited, `finish` reports why.
            let _ = input.write_all(b"\n").await;
        }
    }

    /// Returns the beginning of the next line, and discards the rest of its last chunk; `None` = EOF.
    pub(super) async fn line(&mut self) -> Result<Option<Vec<u8>>, String> {
        let mut line = Vec::new();
        while let Some(part) = self.next().await? {
            line.extend(part.iter().take_while(|byte| **byte != b'\n').take(KEPT_BYTES - line.len()));
            if part.contains(&b'\n') {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    /// Waits until the command has written a complete line.
    pub(super) async fn first_line(&mut self) -> Result<(), String> {
        if self.line().await?.is_some() {
            return Ok(());
        }
        Err(format!("`{}` exited without printing a line to signal that the copy can start", self.words))
    }

    /// Reads its output until EOF.
    pub(super) async fn read_all(&mut self) -> Result<(), String> {
        while self.next().await?.is_some() {}
        Ok(())
    }

    /// Takes the command's stdin, which the caller must close.
    pub(super) fn take_input(&mut self) -> Option<Box<dyn AsyncWrite + Send + Unpin>> {
        self.input.take()
    }

    /// Closes the command's stdin, waits for it to exit, and checks the exit code.
    pub(super) async fn finish(mut self) -> Result<(), String> {
        if let Some(mut input) = self.input.take() {
            // The command may already have exited.
            let _ = input.shutdown().await;
        }
        self.read_all().await?;
        let code = self.runtime.exec_exit(&self.id).await;
        let code =
            code.map_err(|error| format!("the exit status of `{}` is unknown: {error}", self.words))?;
        self.ender.disarm();
        if code == 0 {
            return Ok(());
        }
        let complaint = String::from_utf8_lossy(&self.complaint);
        let separator = if complaint.is_empty() { "" } else { ": " };
        Err(format!("`{}` exited with code {code}{separator}{}", self.words, complaint.trim()))
    }
}

pub(super) fn terminate_on_drop(node: &VolumeTaskContext, exec: &str) -> OnDrop {
    let (runtime, exec) = (Arc::clone(&node.runtime), exec.to_owned());
    OnDrop::new(&node.tracker, async move {
        if let Err(error) = runtime.end_exec(&exec).await {
            tracing::info!(%error, "a backup command was abandoned; it may still be running in its container");
        }
    })
}
