//! Records to which attempt a reused container belongs, because the engine cannot change labels.
//!
//! Invariant: a run is on disk before it is visible, and so before its container starts. The engine's start time tells
//! whether that has happened, so an agent that dies in between neither repeats nor skips the start.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
};

use bollard::models::ContainerInspectResponse;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skein_common::{InstanceId, Timestamp};
use skein_os::{clock::now, durable_file};

use crate::runtime::{
    ContainerRun, ContainerStatus, ContainerView,
    docker::{labels, view},
};

/// The runs between the first and the latest ones are forgotten. They only divide the log.
const MAX_RUNS: usize = 16;
const EXTENSION: &str = ".json";

type Labels = HashMap<String, String>;

/// One file for each reused container.
#[derive(Debug, Default)]
pub(crate) struct RunLedger {
    directory: Option<PathBuf>,
    containers: Mutex<HashMap<String, RunHistory>>,
}

/// The runs of one container, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunHistory(Vec<StoredRun>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredRun {
    /// Our labels, as a new container would have them.
    labels: Labels,
    began: Timestamp,
    /// The start time that the engine shows until this run starts; `None` = it was already running.
    earlier_start: Option<Timestamp>,
}

impl RunHistory {
    /// Replaces the labels from the container's creation with those of its current run.
    pub(crate) fn relabel(&self, labels: Option<&mut Labels>) {
        if let Some((labels, run)) = labels.zip(self.0.last()) {
            labels.extend(run.labels.clone());
        }
    }

    /// Adds the runs to the view of a relabeled container, and hides the exit of an earlier one.
    pub(crate) fn complete(&self, view: &mut ContainerView, started_at: Timestamp) {
        let run =
            |run: &StoredRun| Some(ContainerRun { identity: labels::read(&run.labels)?, began: run.began });
        view.runs = self.0.iter().filter_map(run).collect();
        if self.awaits_start(started_at) && !view.status.is_running() {
            view.status = ContainerStatus::Created;
        }
    }

    fn awaits_start(&self, started_at: Timestamp) -> bool {
        self.0.last().is_some_and(|run| run.earlier_start == Some(started_at))
    }

    /// Whether the current run belongs to the attempt with these labels.
    fn is_at(&self, wanted: &Labels) -> bool {
        let attempt = |all| labels::read(all).map(|one| (one.instance, one.attempt));
        self.0.last().is_some_and(|run| attempt(&run.labels) == attempt(wanted))
    }

    /// Gives the container to the attempt with these labels, unless that has it already.
    pub(super) fn begin(&mut self, container: &ContainerInspectResponse, wanted: &Labels) {
        if self.0.is_empty() {
            let original = container.config.as_ref().and_then(|config| config.labels.as_ref());
            let labels = original.map(labels::ours).unwrap_or_default();
            self.0.push(StoredRun { labels, began: Timestamp::default(), earlier_start: None });
        }
        if self.is_at(wanted) {
            return;
        }
        // The times of a run's log lines can be just before its recorded start, and just after its recorded exit.
        let (began, earlier_start) = if view::is_running(container) {
            let finished_at = container.state.as_ref().and_then(|state| state.finished_at.as_deref());
            (finished_at.and_then(Timestamp::parse_rfc3339).unwrap_or_default(), None)
        } else {
            (now(), Some(view::started_at(container).unwrap_or_default()))
        };
        self.0.push(StoredRun { labels: labels::ours(wanted), began, earlier_start });
        if self.0.len() > MAX_RUNS {
            self.0.remove(1);
        }
    }

    /// Undoes [`Self::begin`], because the attempt gets a new container after all.
    pub(super) fn cancel(&mut self, wanted: &Labels) {
        if self.is_at(wanted) {
            self.0.pop();
        }
    }
}

impl RunLedger {
    /// Blocks. A container whose file is unreadable belongs to the attempt in its labels.
    pub(crate) fn load(directory: &Path) -> Self {
        let read = |file: fs::DirEntry| {
            let id = file.file_name().to_str()?.strip_suffix(EXTENSION)?.to_owned();
            let history = fs::read(file.path()).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
            let history = history
                .inspect_err(
                    |error| tracing::warn!(container = id, %error, "failed to read the runs of a container"),
                )
                .ok()?;
            Some((id, history))
        };
        let containers = fs::read_dir(directory).into_iter().flatten().flatten().filter_map(read).collect();
        Self { directory: Some(directory.to_owned()), containers: Mutex::new(containers) }
    }

    pub(super) const fn is_durable(&self) -> bool {
        self.directory.is_some()
    }

    pub(crate) fn history(&self, id: &str) -> RunHistory {
        self.containers.lock().get(id).cloned().unwrap_or_default()
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        self.containers.lock().contains_key(id)
    }

    /// The reused containers that the instance has or had.
    pub(crate) fn containers_of(&self, instance: InstanceId) -> Vec<String> {
        let (all, instance) = (self.containers.lock(), instance.to_string());
        let is_own = |run: &StoredRun| run.labels.get(labels::INSTANCE) == Some(&instance);
        all.iter().filter(|(_, history)| history.0.iter().any(is_own)).map(|(id, _)| id.clone()).collect()
    }

    /// Blocks.
    pub(super) fn store(&self, id: String, history: RunHistory) -> io::Result<()> {
        if let Some(directory) = self.directory.as_ref().filter(|_| history != self.history(&id)) {
            fs::create_dir_all(directory)?;
            durable_file::replace(directory, &format!("{id}{EXTENSION}"), &serde_json::to_vec(&history)?)?;
            self.containers.lock().insert(id, history);
        }
        Ok(())
    }

    /// Call it when the container is gone. A file that remains is harmless, because ids are never used again.
    pub(crate) async fn forget(&self, id: &str) {
        let was_known = self.containers.lock().remove(id).is_some();
        if let Some(directory) = self.directory.as_ref().filter(|_| was_known) {
            drop(tokio::fs::remove_file(directory.join(format!("{id}{EXTENSION}"))).await);
        }
    }
}
