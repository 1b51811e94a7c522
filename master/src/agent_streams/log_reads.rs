//! The stream over which one node sends the logs of any number of instances to one reader.
//!
//! Invariant: only an end mark completes a log. A stream that closes without one is interrupted.

mod old_agent;

use std::{sync::Arc, time::Duration};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use skein_common::NodeId;
use skein_master_consensus::store::Store;
use skein_master_state::AgentCapability;
use skein_os::log_merge::MergeDelay;
use skein_proto::v1::{self, start_logs::Task};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::{Status, Streaming};

use self::old_agent::OldAgent;
use super::{
    AgentStreams, OPENED_WITHIN, StreamOpenError,
    logs::{LogStreams, LogTaskError},
};
use crate::{sessions::registry::Mailbox, status::CallError};

const SESSION_CHECK_EVERY: Duration = Duration::from_millis(250);

pub type ReadsForAgent = BoxStream<'static, Result<v1::ServeLogsResponse, Status>>;
type LogEntry = Result<v1::StreamLogsResponse, LogTaskError>;

/// Dropping it stops all of its reads.
pub struct NodeLogStream {
    reads: mpsc::UnboundedSender<Vec<v1::LogRead>>,
    entries: BoxStream<'static, LogEntry>,
}

impl NodeLogStream {
    pub fn add(&self, reads: Vec<v1::LogRead>) {
        let _next_reports_it = self.reads.send(reads);
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> LogEntry {
        self.entries.next().await.unwrap_or(Err(LogTaskError::Interrupted))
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
    pub async fn receive(
        &self,
        mut batches: Streaming<v1::ServeLogsRequest>,
    ) -> Result<ReadsForAgent, CallError> {
        let first = timeout(OPENED_WITHIN, batches.message()).await;
        let first = first.ok().and_then(Result::ok).flatten().unwrap_or_default();
        let (reads, added) = mpsc::unbounded_channel();
        self.calls.deliver(&first.stream_id, AgentCall { is_busy: first.is_busy, reads, batches })?;
        Ok(UnboundedReceiverStream::new(added).map(|reads| v1::ServeLogsResponse { reads }).map(Ok).boxed())
    }

    pub async fn open(&self, node: NodeId, follow: bool) -> Result<NodeLogStream, LogTaskError> {
        let sessions = self.calls.sessions.clone();
        let mailbox = sessions.of(node).ok_or(StreamOpenError::NotConnected)?;
        if mailbox.capabilities.supports(AgentCapability::MultiplexedLogs) {
            // It outlives the session: reopening all logs would add load to an agent that is missing heartbeats.
            return Ok(self.request_call(node, follow).await?);
        }
        let (reads, added) = mpsc::unbounded_channel();
        let agent = OldAgent { store: self.store.clone(), pushes: self.pushes.clone(), node };
        let entries = ReceiverStream::new(agent.serve(added, merge_delay(follow)));
        let session_closed = async move {
            while sessions.of(node).is_some_and(|current| current.session == mailbox.session) {
                sleep(SESSION_CHECK_EVERY).await;
            }
        };
        Ok(NodeLogStream { reads, entries: entries.take_until(session_closed).boxed() })
    }

    async fn request_call(&self, node: NodeId, follow: bool) -> Result<NodeLogStream, StreamOpenError> {
        let ask = |session: &Mailbox, stream_id| {
            session.ask_logs(v1::StartLogs {
                stream_id,
                follow,
                task: Some(Task::Serve(true)),
                ..Default::default()
            })
        };
        let AgentCall { is_busy, reads, batches } = self.calls.open(Some(node), ask).await?;
        if is_busy {
            return Err(StreamOpenError::TooMany { what: self.calls.what });
        }
        let batches = tokio_stream::StreamExt::map_while(batches, Result::ok);
        Ok(NodeLogStream {
            reads,
            entries: batches.flat_map(|batch| stream::iter(batch.entries)).map(Ok).boxed(),
        })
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
