//! Pauses a container while its volumes are copied.
//!
//! Invariant: a paused container is always resumed, however the task terminates. The task that pauses it is never
//! cancelled. The container id is persisted first, so that an agent that was killed resumes the container at its next
//! start.

use std::{collections::BTreeSet, fs, io, path::PathBuf, sync::Arc, time::Duration};

use skein_os::durable_file;
use tokio::{
    sync::{Mutex, oneshot, watch},
    task::JoinHandle,
    time,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::VolumeTaskContext;
use crate::{host::blocking, runtime::ContainerRuntime};

/// One container id per line.
const FILE: &str = "paused-containers";
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(15);

/// The containers that are paused, in memory and on disk. Clones share them.
#[derive(Clone)]
pub(super) struct PausedContainers {
    folder: Option<PathBuf>,
    ids: watch::Sender<BTreeSet<String>>,
    /// Serializes writes of the file.
    writing: Arc<Mutex<()>>,
    stop: CancellationToken,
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
    // A canceled backup may still be resuming the container, which would end this pause early.
    while !node.paused.ids.send_if_modified(|ids| ids.insert(container.to_owned())) {
        let _ = node.paused.ids.subscribe().wait_for(|ids| !ids.contains(container)).await;
    }
    let ((tell, told), (release, released)) = (oneshot::channel(), oneshot::channel::<()>());
    let (runtime, known, container) = (Arc::clone(&node.runtime), node.paused.clone(), container.to_owned());
    let task = node.tracker.spawn(async move {
        let paused = match known.save().await {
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
    pub(super) fn load(folder: Option<PathBuf>, stop: CancellationToken) -> Self {
        let left = folder.as_ref().and_then(|folder| fs::read_to_string(folder.join(FILE)).ok());
        let ids = watch::Sender::new(left.unwrap_or_default().lines().map(str::to_owned).collect());
        Self { folder, ids, writing: Arc::default(), stop }
    }

    /// Resumes containers that a previous agent run left paused.
    pub(super) fn recover(&self, runtime: &Arc<dyn ContainerRuntime>, tracker: &TaskTracker) {
        let left = self.ids.borrow().clone();
        for container in left {
            tracing::warn!(container, "a previous agent process left this container paused; unpausing it");
            let (known, runtime) = (self.clone(), Arc::clone(runtime));
            tracker.spawn(async move { known.resume(&*runtime, &container).await });
        }
    }

    /// Retries for as long as the agent runs.
    async fn resume(&self, runtime: &dyn ContainerRuntime, container: &str) {
        let mut backoff = FIRST_BACKOFF;
        while let Err(error) = runtime.unpause(container).await {
            if self.stop.is_cancelled() {
                tracing::error!(container, %error, "this container remains paused; resume it with `docker unpause`");
                return;
            }
            tracing::warn!(container, %error, "failed to unpause a container; retrying");
            self.stop.run_until_cancelled(time::sleep(backoff)).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
        self.ids.send_if_modified(|ids| ids.remove(container));
        if let Err(error) = self.save().await {
            tracing::debug!(container, %error, "failed to update the list of paused containers");
        }
    }

    async fn save(&self) -> io::Result<()> {
        let Some(folder) = self.folder.clone() else { return Ok(()) };
        let _writing = self.writing.lock().await;
        let list = self.ids.borrow().iter().map(|id| format!("{id}\n")).collect::<String>();
        blocking(move || durable_file::replace(&folder, FILE, list.as_bytes())).await
    }
}
