//! Runs short commands in a container, such as exec probes, without a terminal.
//!
//! Invariant: a command's output is read to the end, but only its beginning is kept.
//!
//! See `prober` for the timeout.

use std::time::Duration;

use bollard::{
    exec::{StartExecOptions, StartExecResults},
    models::{ContainerConfig, ExecConfig, ExecInspectResponse},
};
use futures_util::TryStreamExt;

use crate::runtime::{ExecCompletion, HealthCommand, RuntimeError, docker::connection::EngineConnection};

/// The maximum number of output bytes to keep.
const KEPT_BYTES: usize = 1024;

/// Docker's default for the interval and the timeout of a health check.
const DEFAULT_CHECK_TIME: Duration = Duration::from_secs(30);
/// Early checks would gain nothing over an interval that is this short.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);

/// The engine has merged the image's check into `config`.
pub(crate) fn slow_health_check(config: ContainerConfig) -> Option<HealthCommand> {
    let check = config.healthcheck?;
    let time =
        |nanos: Option<i64>| u64::try_from(nanos?).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos);
    if time(check.start_interval).is_some() || time(check.interval).is_some_and(|one| one <= SHORT_INTERVAL) {
        return None;
    }
    let shell = config.shell.filter(|shell| !shell.is_empty());
    let words = match check.test?.split_first()? {
        (kind, words) if kind == "CMD" => words.to_vec(),
        (kind, line) if kind == "CMD-SHELL" => {
            [shell.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]), line.to_vec()].concat()
        }
        _ => return None,
    };
    Some(HealthCommand { words, timeout: time(check.timeout).unwrap_or(DEFAULT_CHECK_TIME) })
}

pub(crate) async fn prepare(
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
    Ok(connection.change(id, |docker| async move { docker.create_exec(id, config).await }).await?.id)
}

pub(crate) async fn run(connection: &EngineConnection, exec: &str) -> Result<ExecCompletion, RuntimeError> {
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

pub(crate) async fn runs(connection: &EngineConnection, exec: &str) -> Result<bool, RuntimeError> {
    match inspect(connection, exec).await {
        Ok(state) => Ok(state.running.unwrap_or_default()),
        // The engine forgets a command soon after it exits, when its container is removed, and when it restarts.
        Err(RuntimeError::NotFound(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn inspect(connection: &EngineConnection, exec: &str) -> Result<ExecInspectResponse, RuntimeError> {
    let answer = connection.query(|docker| async move { docker.inspect_exec(exec).await }).await;
    answer.map_err(|error| if error.is(404) { error.on_read(exec) } else { error.on_change(exec) })
}

#[cfg(test)]
mod tests {
    use bollard::models::HealthConfig;

    use super::*;

    #[test]
    fn only_a_check_that_the_engine_starts_late_is_run_early() {
        const SECOND: Option<i64> = Some(1_000_000_000);
        for (test, interval, start_interval, expected) in [
            ("CMD ready", None, None, Some("ready")),
            ("CMD-SHELL ready", Some(0), Some(0), Some("/bin/sh -c ready")),
            ("CMD ready", SECOND, None, None),
            ("CMD ready", None, SECOND, None),
            ("NONE", None, None, None),
        ] {
            let test = Some(test.split(' ').map(str::to_owned).collect());
            let healthcheck =
                Some(HealthConfig { test, interval, start_interval, ..HealthConfig::default() });
            let found = slow_health_check(ContainerConfig { healthcheck, ..ContainerConfig::default() });
            assert_eq!(found.map(|command| command.words.join(" ")).as_deref(), expected);
        }
    }
}
