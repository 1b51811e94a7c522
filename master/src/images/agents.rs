//! Runs image tasks on agents, over streams that are reused between tasks.
//!
//! Invariant: a stream returns to the pool only after its result has been read, so results are never mixed up.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_common::{NodeId, SessionId};
use skein_master_consensus::store::Store;
use skein_master_planner::pushed_images::StoredBlob;
use skein_proto::v1::{self, ServeImageTasksRequest as TaskResult, serve_image_tasks_response::Task};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::{
    agent_streams::{AgentStreams, OPENED_WITHIN},
    sessions::{SessionContext, registry::Mailbox},
    status::{CallError, ImageError},
};

/// Each stream keeps buffers of about one chunk.
const MAX_IDLE_STREAMS: usize = 32;
const MAX_IDLE_TIME: Duration = Duration::from_secs(10);
/// Enough to verify the largest layer. Pulls have the agent's own timeouts.
const TASK_LIMIT: Duration = Duration::from_mins(5);
const CHECK_SESSION_EVERY: Duration = Duration::from_millis(250);
/// Errors become part of events.
const MAX_ERROR_CHARS: usize = 1024;

type TaskMessage = Result<v1::ServeImageTasksResponse, Status>;

#[derive(Debug)]
struct TaskStream {
    tasks: mpsc::Sender<TaskMessage>,
    results: Streaming<TaskResult>,
}

#[derive(Debug)]
pub struct ImageAgents {
    store: Store,
    streams: Arc<AgentStreams<TaskStream>>,
    /// Least recently used first.
    idle: Mutex<Vec<(SessionId, Instant, TaskStream)>>,
}

impl ImageAgents {
    pub(super) fn new(sessions: &SessionContext) -> Self {
        let streams =
            AgentStreams::new("image tasks", sessions.dispatch.registry.clone(), sessions.tasks.clone());
        Self { store: sessions.store.clone(), streams: Arc::new(streams), idle: Mutex::default() }
    }

    /// Hands an agent's stream to the task that waits for it.
    pub async fn receive(
        &self,
        mut results: Streaming<TaskResult>,
    ) -> Result<ReceiverStream<TaskMessage>, CallError> {
        let first = timeout(OPENED_WITHIN, results.message()).await;
        let first = first.ok().and_then(Result::ok).flatten().unwrap_or_default();
        let (tasks, outbound) = mpsc::channel(1);
        self.streams.deliver(&first.stream_id, TaskStream { tasks, results })?;
        Ok(ReceiverStream::new(outbound))
    }

    pub async fn run(&self, node: NodeId, task: Task) -> Result<TaskResult, ImageError> {
        let has_limit = !matches!(task, Task::Pull(_));
        let result = tokio::select! {
            result = Box::pin(self.run_on_any_stream(node, task)) => result,
            () = sleep(TASK_LIMIT), if has_limit => None,
            () = self.streams.tasks.stopped() => None,
        };
        let node = self.store.snapshot().node_name(node);
        match result {
            Some(result) if result.error.is_empty() => Ok(result),
            Some(result) => {
                Err(ImageError::Failed { node, reason: result.error.chars().take(MAX_ERROR_CHARS).collect() })
            }
            None => Err(ImageError::Unreachable { node }),
        }
    }

    /// Runs a task that returns blobs.
    pub(super) async fn blobs(&self, node: NodeId, task: Task) -> Result<Vec<StoredBlob>, ImageError> {
        let stored = |one: v1::StoredBlob| {
            let (blob, length) = one.end?.into_parts().ok()?;
            Some(StoredBlob { blob, length, idle: Duration::from_secs(one.idle_seconds) })
        };
        Ok(self.run(node, task).await?.blobs.into_iter().filter_map(stored).collect())
    }

    pub(super) fn session(&self, node: NodeId) -> Option<SessionId> {
        Some(self.streams.sessions.of(node)?.session)
    }

    async fn run_on_any_stream(&self, node: NodeId, task: Task) -> Option<TaskResult> {
        // An idle stream may have broken. Tasks are idempotent, so the task is then sent again.
        if let Some(stream) = self.take_idle(node)
            && let Some(result) = self.exchange(node, stream, task.clone()).await
        {
            return Some(result);
        }
        let ask = |session: &Mailbox, stream_id| session.ask_image_tasks(v1::StartImageTasks { stream_id });
        self.exchange(node, self.streams.open(Some(node), ask).await.ok()?, task).await
    }

    fn take_idle(&self, node: NodeId) -> Option<TaskStream> {
        let (session, mut idle) = (self.session(node)?, self.idle.lock());
        let position = idle.iter().rposition(|(of, ..)| *of == session)?;
        Some(idle.remove(position).2)
    }

    async fn exchange(&self, node: NodeId, mut stream: TaskStream, task: Task) -> Option<TaskResult> {
        let session = self.session(node)?;
        stream.tasks.send(Ok(v1::ServeImageTasksResponse { task: Some(task) })).await.ok()?;
        // The session's heartbeats detect a lost machine much sooner than this connection does.
        let disconnected = async {
            while self.session(node) == Some(session) {
                sleep(CHECK_SESSION_EVERY).await;
            }
        };
        let result = tokio::select! {
            result = stream.results.message() => result.ok()??,
            () = disconnected => return None,
        };
        let mut idle = self.idle.lock();
        if idle.len() == MAX_IDLE_STREAMS {
            idle.remove(0);
        }
        idle.push((session, Instant::now(), stream));
        Some(result)
    }

    pub(super) fn close_unused_streams(&self) {
        self.idle.lock().retain(|(_, since, _)| since.elapsed() < MAX_IDLE_TIME);
    }
}
