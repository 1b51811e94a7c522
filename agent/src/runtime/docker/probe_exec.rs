//! Runs short commands in a container, such as exec probes, without a terminal.
//!
//! Invariant: a command's output is read to the end, but only its beginning is kept.
//!
//! See `prober` for the timeout.

use bollard::{
    exec::{StartExecOptions, StartExecResults},
    models::{ExecConfig, ExecInspectResponse},
};
use futures_util::TryStreamExt;

use super::{
    super::{ExecCompletion, RuntimeError},
    connection::EngineConnection,
};

/// The maximum number of output bytes to keep.
const KEPT_BYTES: usize = 1024;

pub(super) async fn prepare(
    connection: &EngineConnection,
    id: &str,
    words: &[String],
) -> Result<String, RuntimeError> {
    let config = ExecConfig {
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        cmd: Some(words.to_vec()),
        ..ExecConfig::default()
    };
    let limit = connection.limits.change;
    let answer = connection.call(limit, |docker| async move { docker.create_exec(id, config).await }).await;
    answer.map(|made| made.id).map_err(|error| error.on_change(id))
}

pub(super) async fn run(connection: &EngineConnection, exec: &str) -> Result<ExecCompletion, RuntimeError> {
    let options = StartExecOptions::default();
    let limit = connection.limits.change;
    let started =
        connection.call(limit, |docker| async move { docker.start_exec(exec, Some(options)).await }).await;
    let mut kept = Vec::new();
    if let StartExecResults::Attached { mut output, .. } = started.map_err(|error| error.on_change(exec))? {
        // If the engine stops responding, the stream closes, and the inspection below detects the failure.
        while let Ok(Some(part)) = output.try_next().await {
            let room = KEPT_BYTES.saturating_sub(kept.len());
            kept.extend(part.into_bytes().into_iter().take(room));
        }
    }
    match inspect(connection, exec).await?.exit_code {
        Some(exit_code) => {
            Ok(ExecCompletion { exit_code, output: String::from_utf8_lossy(&kept).into_owned() })
        }
        None => Err(RuntimeError::Unavailable("the command's exit code is unknown".to_owned())),
    }
}

pub(super) async fn runs(connection: &EngineConnection, exec: &str) -> Result<bool, RuntimeError> {
    match inspect(connection, exec).await {
        Ok(state) => Ok(state.running.unwrap_or_default()),
        // The engine forgets a command soon after it exits, when its container is removed, and when it restarts.
        Err(RuntimeError::NotFound(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn inspect(connection: &EngineConnection, exec: &str) -> Result<ExecInspectResponse, RuntimeError> {
    let limit = connection.limits.read;
    let answer = connection.call(limit, |docker| async move { docker.inspect_exec(exec).await }).await;
    answer.map_err(|error| if error.is(404) { error.on_read(exec) } else { error.on_change(exec) })
}
