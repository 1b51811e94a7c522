//! Pauses a container while its volumes are copied.
//!
//! Invariant: a paused container is always resumed, however the task terminates. The task that pauses it is never
//! cancelled. The container id is persisted first, so that an agent that was killed resumes the container at its next
//! start.

use std::{collections::BTreeSet, fs, io, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use skein_os::durable_file;
use tokio::{
    sync::oneshot,
    task::{self, JoinHandle},
    time,
};

use super::VolumeTaskContext;
use crate::runtime::ContainerRuntime;

/// One container id per line.
const FILE: &str = "paused-containers";
const TRY_AGAIN: Duration = Duration::from_secs(1);
/// If the engine is unavailable for longer, the agent retries at its next start.
const TRIES: u32 = 60;

/// The containers that are paused, in memory and on disk. Clones share them.
#[derive(Clone)]
pub(super) struct PausedContainers {
    folder: Option<PathBuf>,
    ids: Arc<Mutex<BTreeSet<String>>>,
}

/// A guard for a paused container. Dropping it resumes the container.
pub(super) struct PauseGuard {
    release: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl PauseGuard {
    /// Resumes the container, and waits until it is running again.
    pub(super) async fn end(self) {
        drop(self.release);
        // The task is canceled only if the runtime shuts down.
        let _ = self.task.await;
    }
}

pub(super) async fn pause(node: &VolumeTaskContext, container: &str) -> Result<PauseGuard, String> {
    let ((tell, told), (release, released)) = (oneshot::channel(), oneshot::channel::<()>());
    let (runtime, known, container) = (Arc::clone(&node.runtime), node.paused.clone(), container.to_owned());
    let task = node.tracker.spawn(async move {
        let paused = match known.change(|ids| ids.insert(container.clone())).await {
            Ok(()) => runtime.pause(&container).await.map_err(|error| error.to_string()),
            Err(error) => Err(format!("failed to write to the agent's data directory: {error}")),
        };
        if tell.send(paused.clone()).is_ok() && paused.is_ok() {
            let _is_dropped = released.await;
        }
        // Resume even after an error, because the engine may have paused the container and only the response was lost.
        known.resume(&*runtime, &container).await;
    });
    let paused = told.await.unwrap_or_else(|_| Err("the agent is stopping".to_owned()));
    paused.map_err(|error| format!("failed to pause the container: {error}"))?;
    Ok(PauseGuard { release, task })
}

impl PausedContainers {
    pub(super) fn new(folder: Option<PathBuf>) -> Self {
        Self { folder, ids: Arc::default() }
    }

    /// Resumes containers that a previous agent run left paused.
    pub(super) async fn recover(self, runtime: Arc<dyn ContainerRuntime>) {
        let Some(file) = self.folder.as_ref().map(|folder| folder.join(FILE)) else { return };
        let Ok(Ok(left)) = task::spawn_blocking(move || fs::read_to_string(file)).await else { return };
        self.lock().extend(left.lines().map(str::to_owned));
        for container in left.lines() {
            tracing::warn!(container, "a previous agent process left this container paused; unpausing it");
            self.resume(&*runtime, container).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.ids.lock()
    }

    async fn resume(&self, runtime: &dyn ContainerRuntime, container: &str) {
        for _ in 0..TRIES {
            match runtime.unpause(container).await {
                Ok(()) => {
                    if let Err(error) = self.change(|ids| ids.remove(container)).await {
                        let error = &error as &dyn std::error::Error;
                        tracing::debug!(container, error, "failed to update the list of paused containers");
                    }
                    return;
                }
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(container, error, "failed to unpause a container; retrying");
                }
            }
            time::sleep(TRY_AGAIN).await;
        }
        tracing::error!(container, "this container remains paused; resume it with `docker unpause`");
    }

    async fn change(&self, change: impl FnOnce(&mut BTreeSet<String>) -> bool) -> io::Result<()> {
        let list = {
            let mut ids = self.lock();
            change(&mut ids);
            ids.iter().map(|id| format!("{id}\n")).collect::<String>()
        };
        let Some(folder) = self.folder.clone() else { return Ok(()) };
        let written = task::spawn_blocking(move || durable_file::replace(&folder, FILE, list.as_bytes()));
        written.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
    }
}
