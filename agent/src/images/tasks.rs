//! Runs the leader's image tasks: tag lookups, pulls ahead of a replacement, and access to the blob store.
//!
//! Invariant: a stream runs one task at a time, and the task is canceled when the leader closes the stream.

use std::{error::Error, sync::Arc};

use skein_common::image::{ImageBlob, ImageManifest};
use skein_images::{BlobStatus, BlobStore};
use skein_proto::v1::{
    self, ServeImageTasksRequest as TaskResult, agent_service_client::AgentServiceClient,
    serve_image_tasks_response::Task,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::transport::Channel;

use super::puller::ImagePuller;
use crate::{
    connection::{
        MasterTarget,
        leader_streams::{Admission, LeaderStreams},
    },
    runtime::{ContainerRuntime, ImageOrigin, RegistryLogin},
};

const MAX_STREAMS: usize = 128;

pub(crate) struct ImageTaskServer {
    streams: LeaderStreams,
    runner: TaskRunner,
}

#[derive(Clone)]
struct TaskRunner {
    runtime: Arc<dyn ContainerRuntime>,
    puller: ImagePuller,
}

impl ImageTaskServer {
    pub(crate) fn new(
        runtime: &Arc<dyn ContainerRuntime>,
        puller: ImagePuller,
        tracker: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let streams = LeaderStreams::new(MAX_STREAMS, tracker.clone(), stop.clone());
        Self { streams, runner: TaskRunner { runtime: Arc::clone(runtime), puller } }
    }

    pub(crate) fn start(&self, master: &MasterTarget, start: v1::StartImageTasks) {
        let runner = self.runner.clone();
        self.streams.open(master, move |client, admission| async move {
            // Otherwise the leader times out, and retries later.
            if admission == Admission::Admitted {
                runner.serve(client, start.stream_id).await;
            }
        });
    }
}

impl TaskRunner {
    /// Returns when the stream closes.
    async fn serve(&self, mut client: AgentServiceClient<Channel>, stream_id: String) -> Option<()> {
        let (results, outbound) = mpsc::channel(1);
        results.send(TaskResult { stream_id, ..TaskResult::default() }).await.ok()?;
        let mut tasks = client.serve_image_tasks(ReceiverStream::new(outbound)).await.ok()?.into_inner();
        loop {
            let task = tasks.message().await.ok()??.task;
            let result = tokio::select! {
                result = self.run(task) => result,
                _ = tasks.message() => return None,
            };
            let result = result
                .unwrap_or_else(|error| TaskResult { error: error.to_string(), ..TaskResult::default() });
            results.send(result).await.ok()?;
        }
    }

    async fn run(&self, task: Option<Task>) -> Result<TaskResult, Box<dyn Error + Send + Sync>> {
        let (Self { runtime, puller }, mut result) = (self, TaskResult::default());
        match task.ok_or("the agent does not support this task: upgrade it")? {
            Task::Inspect(image) => result.set_origin(match runtime.image_origin(&image).await? {
                None => v1::ImageOrigin::Unspecified,
                Some(ImageOrigin::Local) => {
                    let id = runtime.image_id(&image).await?;
                    let was_pulled = id.is_some_and(|id| puller.tracker.has_pulled(&id, &image));
                    if was_pulled { v1::ImageOrigin::Registry } else { v1::ImageOrigin::Local }
                }
                Some(ImageOrigin::Registry) => v1::ImageOrigin::Registry,
            }),
            Task::Resolve(wanted) => {
                result.digest = runtime.resolve_tag(&wanted.image, login(&wanted).as_ref()).await?;
            }
            Task::Pull(wanted) => {
                if !runtime.has_image(&wanted.image).await? {
                    puller.pull(&**runtime, &wanted.image, login(&wanted).as_ref()).await?;
                }
            }
            Task::FindBlobs(manifest) => {
                let manifest = ImageManifest::try_from(manifest)?;
                result.blobs = to_wire(&puller.with_store(move |store| store.find(manifest.blobs())).await?);
            }
            Task::ListBlobs(_) => result.blobs = to_wire(&puller.with_store(BlobStore::list).await?),
            Task::ReadBlob(start) => {
                let (blob, offset) = start.into_parts()?;
                result.data = puller.with_store(move |store| store.read(&blob, offset)).await?.into();
            }
            Task::WriteBlob(v1::BlobChunk { start, data }) => {
                let (blob, offset) = start.unwrap_or_default().into_parts()?;
                result.offset = puller.with_store(move |store| store.write(&blob, offset, &data)).await?;
            }
            Task::DeleteBlob(blob) => {
                let blob = ImageBlob::try_from(blob)?;
                puller.with_store(move |store| store.delete(&blob)).await?;
            }
            Task::VerifyBlob(blob) => {
                let blob = ImageBlob::try_from(blob)?;
                puller.with_store(move |store| store.verify(&blob)).await?;
            }
        }
        Ok(result)
    }
}

fn login(wanted: &v1::RegistryImage) -> Option<RegistryLogin> {
    RegistryLogin::parse(std::str::from_utf8(&wanted.login).ok()?)
}

fn to_wire(blobs: &[BlobStatus]) -> Vec<v1::StoredBlob> {
    let stored = |one: &BlobStatus| v1::StoredBlob {
        end: Some(v1::BlobOffset::new(&one.blob, one.length)),
        idle_seconds: one.idle.as_secs(),
    };
    blobs.iter().map(stored).collect()
}
