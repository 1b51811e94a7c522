//! Reads what a restarted engine no longer reports: when it ran before, and whether a client had stopped a container.
//!
//! Invariant: anything that cannot be read is no evidence, so the exit still counts as an interruption. Earlier boots
//! are ignored, because a machine's shutdown can stop containers before it stops the engine.

use std::{path::Path, process::Stdio, sync::Arc, time::Duration};

use serde_json::Value;
use skein_agent_core::interruption::EngineRun;
use skein_common::Timestamp;
use tokio::{fs, process::Command, sync::Mutex, time::timeout};

const JOURNAL_ARGUMENTS: &str = "--boot --quiet --output=json --lines=200 _PID=1 UNIT=docker.service";
const JOURNAL_WITHIN: Duration = Duration::from_secs(3);
/// systemd's message IDs for "Starting", "Started" and "Stopping".
const STARTING: &str = "7d4958e842da4a758f6c1cdc7b36dcc5";
const STARTED: &str = "39f53479d3a045ac8e11786248231fbf";
const STOPPING: &str = "de5b426a63be47a7b6ac3eaac82e2f6f";

/// The runs before the engine's start at this time. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct EarlierRuns(Arc<Mutex<(Option<Timestamp>, Vec<EngineRun>)>>);

impl EarlierRuns {
    /// Reads the journal once per start of the engine.
    pub(super) async fn before(&self, engine_started_at: Option<Timestamp>) -> Vec<EngineRun> {
        let mut known = self.0.lock().await;
        if known.0 != engine_started_at {
            *known = (engine_started_at, runs(&journal().await.unwrap_or_default()));
        }
        known.1.clone()
    }
}

async fn journal() -> Option<String> {
    let mut command = Command::new("journalctl");
    command
        .args(JOURNAL_ARGUMENTS.split(' '))
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    String::from_utf8(timeout(JOURNAL_WITHIN, command.output()).await.ok()?.ok()?.stdout).ok()
}

/// Omits a run that ended without a request to stop, because its end is not known.
fn runs(journal: &str) -> Vec<EngineRun> {
    let entry = |line: &str| {
        let entry: Value = serde_json::from_str(line).ok()?;
        let kind = [STARTING, STARTED, STOPPING].into_iter().find(|id| entry["MESSAGE_ID"] == *id)?;
        let micros: u64 = entry["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?;
        Some((kind, Timestamp::from_unix_ms(micros / 1_000)))
    };
    let entries = Vec::from_iter(journal.lines().filter_map(entry));
    let run = |pair: &[(&str, Timestamp)]| match *pair {
        [(STARTED, ready_at), (STOPPING, stopped_at)] => Some(EngineRun { ready_at, stopped_at }),
        _ => None,
    };
    entries.windows(2).filter_map(run).collect()
}

/// Whether no client has stopped or signalled the container. The engine records that only in its directory.
pub(super) async fn was_left_alone(engine_directory: &Path, id: &str) -> bool {
    let file = fs::read(engine_directory.join("containers").join(id).join("config.v2.json")).await;
    let config = serde_json::from_slice::<Value>(&file.unwrap_or_default());
    config.is_ok_and(|config| config["HasBeenManuallyStopped"] == false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_ended_in_a_crash_is_no_evidence() {
        let ids = [STARTING, STARTED, STARTING, STARTED, "reloaded", STOPPING, STARTING, STARTED];
        let line = |(at, id)| format!(r#"{{"__REALTIME_TIMESTAMP":"{at}000","MESSAGE_ID":"{id}"}}"#);
        let journal = Vec::from_iter(ids.into_iter().enumerate().map(line)).join("\n");
        let [ready_at, stopped_at] = [3, 5].map(Timestamp::from_unix_ms);
        assert_eq!(runs(&journal), [EngineRun { ready_at, stopped_at }]);
    }

    #[tokio::test]
    async fn a_container_was_left_alone_only_if_the_engine_says_so() {
        let engine = tempfile::tempdir().unwrap();
        let directory = engine.path().join("containers/abc");
        fs::create_dir_all(&directory).await.unwrap();
        assert!(!was_left_alone(engine.path(), "abc").await);
        for is_stopped in [true, false] {
            let config = format!(r#"{{"HasBeenManuallyStopped":{is_stopped}}}"#);
            fs::write(directory.join("config.v2.json"), config).await.unwrap();
            assert_eq!(was_left_alone(engine.path(), "abc").await, !is_stopped);
        }
    }
}
