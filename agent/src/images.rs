//! Removes unused images before they fill the disk.
//!
//! Every rollout leaves the previous version's image behind. These images are kept while there is enough disk space,
//! because they speed up a rollback.
//!
//! Invariant: pulled images are recorded on disk, so the list survives an agent restart. An unreadable record is
//! treated as empty, in which case nothing is removed.
//!
//! See `agent_core::image_cleanup` for which images are removed.

pub(crate) mod puller;
pub(crate) mod tasks;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rustix::fs::statvfs;
use skein_agent_core::image::cleanup::PulledImages;
use skein_common::image::with_tag;
use skein_os::{
    clock::now,
    durable_file::{self, FileFormat},
};
use tokio::{sync::watch, task, time};
use tokio_util::sync::CancellationToken;

use crate::{
    host::blocking,
    runtime::{ContainerRuntime, ImageOrigin, RuntimeError},
    usage::RunningContainer,
};

const FILE: &str = "images";
const FORMAT: FileFormat = FileFormat { mark: *b"SKEINIMG", version: 1 };
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// Cleanup continues until disk usage is this many percentage points below the limit, so that the next pull does not
/// trigger it again.
const ROOM_PERCENT: u8 = 5;

/// The image that a tag refers to on this node.
#[derive(Debug)]
pub(crate) struct TaggedImage {
    /// It was built or loaded here.
    pub is_own: bool,
    /// Its ID, if it has no digest.
    pub digest: String,
    /// The agent has pulled another image of this name by its digest, which does not move the tag.
    pub has_other_version: bool,
}

/// The images that this agent pulled. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct PulledImageTracker(Arc<Mutex<PulledImages>>);

impl PulledImageTracker {
    /// Reads the record from disk. Without a directory, nothing is persisted. Blocks.
    pub(crate) fn open(folder: Option<&Path>) -> Self {
        let bytes = folder.and_then(|folder| std::fs::read(folder.join(FILE)).ok());
        let known =
            bytes.as_deref().and_then(|bytes| skein_msgpack::from_slice(FORMAT.decode(bytes).ok()?).ok());
        Self(Arc::new(Mutex::new(known.unwrap_or_default())))
    }

    /// Runs a pull, and records the image if it was not on the node before.
    pub(crate) async fn track(
        &self,
        runtime: &dyn ContainerRuntime,
        name: &str,
        pull: impl Future<Output = Result<(), RuntimeError>>,
    ) -> Result<(), RuntimeError> {
        let before = runtime.image_id(name).await?;
        pull.await?;
        if let Ok(Some(id)) = runtime.image_id(name).await
            && before.as_deref() != Some(&id)
        {
            self.0.lock().record_pull(&id, &with_tag(name), now());
        }
        Ok(())
    }

    /// Describes the node's image with this `NAME:TAG`; `None` = it has none.
    pub(crate) async fn inspect(
        &self,
        runtime: &dyn ContainerRuntime,
        name: &str,
    ) -> Result<Option<TaggedImage>, RuntimeError> {
        let Some(origin) = runtime.image_origin(name).await? else { return Ok(None) };
        let id = runtime.image_id(name).await?.unwrap_or_default();
        let digest = runtime.image_digest(name).await?.unwrap_or_else(|| id.clone());
        let pulled = self.0.lock();
        let was_pulled = pulled.ids_of(name).any(|other| other == id);
        let is_own = origin == ImageOrigin::Local && !was_pulled;
        let has_other_version = !was_pulled && pulled.ids_of(name).next().is_some();
        Ok(Some(TaggedImage { is_own, digest, has_other_version }))
    }
}

/// The task that removes images; spawn [`ImageCleaner::run`].
pub(crate) struct ImageCleaner {
    runtime: Arc<dyn ContainerRuntime>,
    pulls: PulledImageTracker,
    /// Where pulled images are recorded.
    folder: PathBuf,
    /// The maximum usage of the image file system, in percent.
    limit: u8,
    /// The running containers with their assignments. Every other assigned image has a container, or was pulled just
    /// now.
    running: watch::Receiver<Arc<[RunningContainer]>>,
    written: PulledImages,
}

impl ImageCleaner {
    pub(crate) fn new(
        runtime: Arc<dyn ContainerRuntime>,
        pulls: PulledImageTracker,
        folder: PathBuf,
        limit: u8,
        running: watch::Receiver<Arc<[RunningContainer]>>,
    ) -> Self {
        let written = pulls.0.lock().clone();
        Self { runtime, pulls, folder, limit, running, written }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        while stop.run_until_cancelled(time::sleep(LOOK_EVERY)).await.is_some() {
            // Errors are ignored, because the worker reports an unresponsive engine.
            let _ = stop.run_until_cancelled(self.clean()).await;
            self.write().await;
        }
        self.write().await;
    }

    async fn clean(&self) -> Result<(), RuntimeError> {
        let store = self.runtime.images().await?;
        let assigned: BTreeSet<String> = {
            let running = self.running.borrow();
            let assignments = running.iter().filter_map(|one| one.assignment.as_ref());
            assignments.map(|assignment| with_tag(&assignment.container.image)).collect()
        };
        let now = now();
        self.pulls.0.lock().review(&store.images, &assigned, now);
        let unneeded = self.pulls.0.lock().unneeded(&store.images, now);
        let mut until = self.limit;
        for image in unneeded {
            let Some(used) = used_percent(&store.folder).await.filter(|used| *used >= until) else { break };
            until = self.limit.saturating_sub(ROOM_PERCENT);
            match self.runtime.delete_image(&image).await {
                Ok(()) => tracing::info!(image, disk_used_percent = used, "removed an unused image"),
                // A container started using the image after it was listed.
                Err(error) => tracing::debug!(image, %error, "failed to remove an image"),
            }
        }
        Ok(())
    }

    async fn write(&mut self) {
        let pulled = self.pulls.0.lock().clone();
        if pulled == self.written {
            return;
        }
        let (folder, content) = (self.folder.clone(), pulled.clone());
        let written = blocking(move || {
            let bytes = skein_msgpack::to_vec(&content).map_err(io::Error::other)?;
            durable_file::replace(&folder, FILE, &FORMAT.encode(&bytes))
        });
        match written.await {
            Ok(()) => self.written = pulled,
            Err(error) => {
                tracing::debug!(%error, "failed to save the list of pulled images; retrying");
            }
        }
    }
}

/// Returns the usage of a directory's file system as `df` reports it; `None` if the directory is not on this machine.
async fn used_percent(folder: &Path) -> Option<u8> {
    let folder = folder.to_owned();
    let status = task::spawn_blocking(move || statvfs(&folder)).await.ok()?.ok()?;
    let used = status.f_blocks.saturating_sub(status.f_bfree);
    let usable = used.saturating_add(status.f_bavail);
    u8::try_from(used.saturating_mul(100).checked_div(usable)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake::FakeRuntime;

    fn cleaner(runtime: &FakeRuntime, folder: &Path, limit: u8) -> ImageCleaner {
        let running = watch::channel(Arc::from([])).1;
        let pulls = PulledImageTracker::open(Some(folder));
        ImageCleaner::new(Arc::new(runtime.clone()), pulls, folder.to_owned(), limit, running)
    }

    #[tokio::test]
    async fn old_pulled_images_are_removed_above_the_disk_limit() {
        let folder = tempfile::tempdir().unwrap();
        let runtime = FakeRuntime::new();
        runtime.remove_image("web:1");
        let first = cleaner(&runtime, folder.path(), 0);
        for image in ["web:1", "here:1"] {
            first.pulls.track(&runtime, image, runtime.pull(image)).await.unwrap();
        }
        let long_ago = skein_common::Timestamp::from_unix_ms(1);
        let id = runtime.image_id("web:1").await.unwrap().unwrap();
        *first.pulls.0.lock() = PulledImages::default();
        first.pulls.0.lock().record_pull(&id, "web:1", long_ago);
        let mut first = first;
        first.write().await;

        // Simulate agent restarts. Disk usage never reaches the first limit, and always exceeds the second.
        for (limit, is_there) in [(101, true), (0, false)] {
            let cleaner = cleaner(&runtime, folder.path(), limit);
            cleaner.clean().await.unwrap();
            assert_eq!(runtime.has_image("web:1").await, Ok(is_there), "{limit} %");
            assert_eq!(runtime.has_image("here:1").await, Ok(true));
        }
    }
}
