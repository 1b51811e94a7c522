//! The stream over which one node sends the logs of any number of instances to one reader.
//!
//! Invariant: only an end mark completes a log. A stream that closes without one is interrupted.

use std::{sync::Arc, time::Duration};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use skein_common::NodeId;
use skein_master_consensus::store::Store;
use skein_os::log_merge::MergeDelay;
use skein_proto::v1::{self, start_logs::Task};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use super::{
    AgentStreams, OPENED_WITHIN, StreamOpenError,
    logs::{LogStreams, LogTaskError},
};
use crate::status::CallResult;

pub type ReadsForAgent = BoxStream<'static, Result<v1::ServeLogsResponse, Status>>;

/// Dropping it stops all of its reads.
pub struct NodeLogStream {
    reads: mpsc::UnboundedSender<Vec<v1::LogRead>>,
    entries: BoxStream<'static, v1::StreamLogsResponse>,
}

impl NodeLogStream {
    pub fn add(&self, reads: Vec<v1::LogRead>) {
        let _next_reports_it = self.reads.send(reads);
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Result<v1::StreamLogsResponse, LogTaskError> {
        self.entries.next().await.ok_or(LogTaskError::Interrupted)
    }
}

/// An agent's `ServeLogs` call.
#[derive(Debug)]
struct AgentCall {
    is_busy: bool,
    reads: mpsc::UnboundedSender<Vec<v1::LogRead>>,
    batches: Streaming<v1::ServeLogsRequest>,
}

#[derive(Debug)]
pub struct LogReads {
    pub store: Store,
    pub pushes: Arc<LogStreams>,
    calls: Arc<AgentStreams<AgentCall>>,
}

impl LogReads {
    #[must_use]
    pub fn new(store: Store, pushes: Arc<LogStreams>) -> Arc<Self> {
        let calls = Arc::new(AgentStreams::new("log readers", pushes.sessions.clone(), pushes.tasks.clone()));
        Arc::new(Self { store, pushes, calls })
    }

    /// Hands an agent's call to the waiting reader.
    pub async fn receive(&self, mut batches: Streaming<v1::ServeLogsRequest>) -> CallResult<ReadsForAgent> {
        let first = timeout(OPENED_WITHIN, batches.message()).await;
        let first = first.ok().and_then(Result::ok).flatten().unwrap_or_default();
        let (reads, added) = mpsc::unbounded_channel();
        self.calls.deliver(&first.stream_id, AgentCall { is_busy: first.is_busy, reads, batches })?;
        Ok(UnboundedReceiverStream::new(added).map(|reads| v1::ServeLogsResponse { reads }).map(Ok).boxed())
    }

    /// The stream outlives the session: reopening all logs would add load to an agent that is missing heartbeats.
    pub async fn open(&self, node: NodeId, follow: bool) -> Result<NodeLogStream, StreamOpenError> {
        self.calls.sessions.of(node).ok_or(StreamOpenError::NotConnected)?;
        let start = v1::StartLogs { follow, task: Some(Task::Serve(true)), ..Default::default() };
        let AgentCall { is_busy, reads, batches } = self.calls.open_logs(node, &start).await?;
        if is_busy {
            return Err(StreamOpenError::TooMany { what: self.calls.what });
        }
        let batches = tokio_stream::StreamExt::map_while(batches, Result::ok);
        Ok(NodeLogStream { reads, entries: batches.flat_map(|batch| stream::iter(batch.entries)).boxed() })
    }
}

/// With `follow`, new lines should appear promptly. Without it, the order should be exact.
#[must_use]
pub const fn merge_delay(follow: bool) -> MergeDelay {
    if follow {
        MergeDelay { first: Duration::from_secs(1), next: Duration::from_millis(200) }
    } else {
        MergeDelay { first: Duration::from_secs(15), next: Duration::from_secs(15) }
    }
}
