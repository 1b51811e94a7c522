//! Decides when the checkpoint is written.
//!
//! Invariant: only one write runs at a time, outside the async threads, and it always saves the latest state. Writing
//! never delays a container: if a checkpoint misses the most recent changes, they are recovered from the engine's
//! labels and the next session's full set of assignments. Only two things wait for the disk:
//!
//! - Assignments from a new leader are followed only after its term is persisted. Otherwise the agent might follow a
//!   deposed leader after a crash.
//! - An instance's termination is reported only after it is persisted. Otherwise a restarted agent, unaware of the stop
//!   request, might start an instance that the masters consider terminated.
//!
//! See `checkpoint` for the file itself.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use skein_agent_core::AgentCheckpoint;
use tokio::{
    task::{self, JoinHandle},
    time::Instant,
};

use super::checkpoint;

/// The delay between non-urgent writes, because in a small cluster the masters fsync to the same disk.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_WHEN_FAILING: Duration = Duration::from_secs(5);

pub(super) struct CheckpointWriter {
    /// `None` = nothing is persisted.
    folder: Option<PathBuf>,
    /// Incremented on every state change.
    version: u64,
    /// The latest version on disk.
    durable: u64,
    /// While writes are failing, nothing waits for this version or an earlier one.
    excused: u64,
    /// The latest version that something is waiting for.
    awaited: u64,
    writing: Option<(u64, JoinHandle<io::Result<()>>)>,
    not_before: Instant,
    failing: bool,
}

impl CheckpointWriter {
    pub(super) fn new(folder: Option<&Path>) -> Self {
        Self {
            folder: folder.map(Path::to_owned),
            version: 0,
            durable: 0,
            excused: 0,
            awaited: 0,
            writing: None,
            not_before: Instant::now(),
            failing: false,
        }
    }

    /// Records a state change.
    pub(super) fn mark_dirty(&mut self) {
        self.version += 1;
        if self.folder.is_none() {
            self.durable = self.version;
        }
    }

    /// Requests an immediate write of the current state. Returns the version to wait for.
    pub(super) fn request_immediate_write(&mut self) -> u64 {
        if self.failing {
            self.excused = self.version;
        }
        self.awaited = self.version;
        self.version
    }

    pub(super) const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the latest version that no longer has to be waited for.
    pub(super) fn settled(&self) -> u64 {
        self.durable.max(self.excused)
    }

    /// Returns when to call [`Self::write`] if nothing else happens first.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        (self.writing.is_none() && self.durable < self.version).then_some(self.not_before)
    }

    /// Starts a write if one is due.
    pub(super) fn write(&mut self, state: impl FnOnce() -> AgentCheckpoint) {
        let Some(folder) = &self.folder else { return };
        let is_due = self.awaited > self.settled() || self.not_before <= Instant::now();
        if self.writing.is_some() || self.durable >= self.version || !is_due {
            return;
        }
        let (folder, checkpoint) = (folder.clone(), state());
        let write = task::spawn_blocking(move || checkpoint::save(&folder, &checkpoint));
        self.writing = Some((self.version, write));
    }

    /// Waits for the write in progress to finish. Never returns if there is none.
    pub(super) async fn written(&mut self) {
        let Some((version, writing)) = &mut self.writing else { return std::future::pending().await };
        let outcome = writing.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        let version = *version;
        self.writing = None;
        match outcome {
            Ok(()) => {
                if std::mem::take(&mut self.failing) {
                    tracing::info!("checkpoint saved after earlier failures");
                }
                self.durable = version;
                self.not_before = Instant::now() + PAUSE;
            }
            Err(error) => {
                if !std::mem::replace(&mut self.failing, true) {
                    tracing::error!(
                        %error,
                        "failed to save the checkpoint; if the agent restarts, it can recover state only from the container engine"
                    );
                }
                // A full disk must not stop the node's work, so whatever waits for the write continues without it.
                self.excused = self.version;
                self.not_before = Instant::now() + PAUSE_WHEN_FAILING;
            }
        }
    }

    /// Writes the final state when the agent stops.
    pub(super) async fn close(mut self, state: impl FnOnce() -> AgentCheckpoint) {
        if self.writing.is_some() {
            self.written().await;
        }
        self.not_before = Instant::now();
        self.write(state);
        if self.writing.is_some() {
            self.written().await;
        }
    }
}
