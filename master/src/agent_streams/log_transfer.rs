//! Copies a node's logs to another node before a pool deletes its machine.
//!
//! Invariant: the deletion waits at most [`TRANSFER_LIMIT`]. Nothing is replicated: a new leader repeats the transfer
//! before it calls the provider, and both archives and searches ignore second copies.

use std::{collections::BTreeSet, error::Error, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_common::{NodeId, node::Liveness};
use skein_master_consensus::store::Store;
use skein_master_planner::node_pools::log_keepers;
use skein_proto::v1::{self, start_logs::Task};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{
    AgentStreams, OPENED_WITHIN,
    logs::{AgentLogs, LogStreams, LogTaskError},
};
use crate::status::CallError;

/// The pool makes no other call in this time.
const TRANSFER_LIMIT: Duration = Duration::from_secs(60);
/// The number of other nodes that are tried.
const ATTEMPTS: usize = 3;
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Chunks in flight.
const QUEUE: usize = 4;

type ImportMessage = Result<v1::ServeLogImportResponse, Status>;

/// The stream of the agent that receives logs.
#[derive(Debug)]
struct AgentImport {
    chunks: mpsc::Sender<ImportMessage>,
    replies: Streaming<v1::ServeLogImportRequest>,
}

#[derive(Debug)]
pub struct LogTransfers {
    store: Store,
    exports: Arc<LogStreams>,
    imports: Arc<AgentStreams<AgentImport>>,
    /// A deletion that is retried does not wait again.
    finished: Mutex<BTreeSet<NodeId>>,
}

impl LogTransfers {
    #[must_use]
    pub fn new(store: Store, exports: Arc<LogStreams>) -> Arc<Self> {
        let imports =
            Arc::new(AgentStreams::new("log transfers", exports.sessions.clone(), exports.tasks.clone()));
        Arc::new(Self { store, exports, imports, finished: Mutex::default() })
    }

    /// Hands an agent's stream to the waiting transfer, and returns the chunks for the agent.
    pub async fn receive(
        &self,
        mut replies: Streaming<v1::ServeLogImportRequest>,
    ) -> Result<ReceiverStream<ImportMessage>, CallError> {
        let first = timeout(OPENED_WITHIN, replies.message()).await;
        let first = first.ok().and_then(Result::ok).flatten().unwrap_or_default();
        let (chunks, stream) = mpsc::channel(QUEUE);
        self.imports.deliver(&first.stream_id, AgentImport { chunks, replies })?;
        Ok(ReceiverStream::new(stream))
    }

    async fn copy_to_any(&self, from: NodeId, keepers: Vec<NodeId>) -> Result<Option<NodeId>, LogTaskError> {
        let mut result = Ok(None);
        // With fewer nodes than attempts, a node is tried again: it may have been reconnecting.
        for to in keepers.into_iter().cycle().take(ATTEMPTS) {
            let Some(export) = self.start_export(from).await? else { return Ok(None) };
            match self.relay(export, to).await {
                Ok(()) => return Ok(Some(to)),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Waits for an agent that has not found this leader yet. `None` = the node is down.
    async fn start_export(&self, from: NodeId) -> Result<Option<AgentLogs>, LogTaskError> {
        let start = v1::StartLogs { task: Some(Task::ExportArchives(true)), ..Default::default() };
        while self.store.snapshot().node(from).is_some_and(|node| node.liveness == Liveness::Ready) {
            match self.exports.start_task(from, &start).await {
                Err(LogTaskError::Unreachable(_)) => sleep(RETRY_AFTER).await,
                started => return started.map(Some),
            }
        }
        Ok(None)
    }

    async fn relay(&self, mut export: AgentLogs, to: NodeId) -> Result<(), LogTaskError> {
        let start = v1::StartLogs { task: Some(Task::ImportArchives(true)), ..Default::default() };
        let AgentImport { chunks, mut replies } = self.imports.open_logs(to, &start).await?;
        while let Some(v1::PushLogsRequest { chunk, .. }) = export.next_of_task().await? {
            let ends_file = chunk.as_ref().is_some_and(|chunk| chunk.data.is_empty());
            chunks
                .send(Ok(v1::ServeLogImportResponse { chunk }))
                .await
                .map_err(|_| LogTaskError::Interrupted)?;
            if ends_file {
                let reply = replies.message().await.ok().flatten().ok_or(LogTaskError::Interrupted)?;
                if !reply.error.is_empty() {
                    return Err(LogTaskError::Failed(reply.error));
                }
            }
        }
        Ok(())
    }

    /// Saves as many logs of a node as possible within a time limit, latest first, before its machine is deleted.
    pub async fn evacuate(&self, from: NodeId) {
        let state = self.store.snapshot();
        self.finished.lock().retain(|node| state.node(*node).is_some());
        if state.settings().config.logs.keep().is_zero() || !self.finished.lock().insert(from) {
            return;
        }
        let node = state.node_name(from);
        let copied = timeout(TRANSFER_LIMIT, Box::pin(self.copy_to_any(from, log_keepers(&state)))).await;
        match copied.unwrap_or_else(|_| Err(LogTaskError::Failed("the transfer timed out".to_owned()))) {
            Ok(Some(to)) => tracing::info!(node, to = state.node_name(to), "moved the logs of a node"),
            Ok(None) => {
                tracing::info!(node, "cannot move the logs of a node that is down or the last one");
            }
            Err(error) => {
                tracing::warn!(node, error = &error as &dyn Error, "failed to move all logs of a node");
            }
        }
    }
}
