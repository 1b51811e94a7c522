//! `PushLogs` streams: a search, an export, or the output of one instance. See `log_reads` for the streams of readers.

use std::sync::Arc;

use skein_common::{NodeId, instance::Instance};
use skein_proto::v1;
use tokio::sync::oneshot;
use tonic::Streaming;

use super::{AgentStreams, StreamOpenError};
use crate::{
    sessions::registry::Mailbox,
    status::{CallError, end_of_stream},
};

/// An agent's stream with the output of one instance.
#[derive(Debug)]
pub struct AgentLogs {
    pub first: v1::PushLogsRequest,
    pub rest: Streaming<v1::PushLogsRequest>,
    /// Dropping it closes the agent's call.
    _end: oneshot::Sender<()>,
}

/// Why a read, a search or an export is incomplete. The text follows the name of the node.
#[derive(Debug, thiserror::Error)]
pub enum LogTaskError {
    #[error("the node {0}")]
    Unreachable(#[from] StreamOpenError),
    #[error("the connection to the node was lost")]
    Interrupted,
    #[error("{0}")]
    Failed(String),
}

impl AgentLogs {
    /// The next message of a search or an export; `None` = it is complete.
    pub async fn next_of_task(&mut self) -> Result<Option<v1::PushLogsRequest>, LogTaskError> {
        let message = self.rest.message().await.ok().flatten().ok_or(LogTaskError::Interrupted)?;
        if !message.error.is_empty() {
            return Err(LogTaskError::Failed(message.error));
        }
        Ok(Some(message).filter(|message| !message.done))
    }
}

/// The output that the leader requests from agents.
pub type LogStreams = AgentStreams<AgentLogs>;

impl<S> AgentStreams<S> {
    /// Requests a stream from a node, and waits for it.
    pub(super) async fn open_logs(
        self: &Arc<Self>,
        node: NodeId,
        start: &v1::StartLogs,
    ) -> Result<S, StreamOpenError> {
        let ask =
            |session: &Mailbox, stream_id| session.ask_logs(v1::StartLogs { stream_id, ..start.clone() });
        self.open(Some(node), ask).await
    }
}

impl LogStreams {
    /// Starts a search or an export on a node.
    pub async fn start_task(
        self: &Arc<Self>,
        node: NodeId,
        start: &v1::StartLogs,
    ) -> Result<AgentLogs, LogTaskError> {
        let stream = self.open_logs(node, start).await?;
        if stream.first.error.is_empty() { Ok(stream) } else { Err(LogTaskError::Failed(stream.first.error)) }
    }

    /// The last lines of the instance's current or previous container. `None` if there are none, or on any error.
    pub async fn tail(
        self: &Arc<Self>,
        instance: &Instance,
        lines: u32,
        previous: bool,
    ) -> Option<Vec<String>> {
        let node = instance.node.filter(|node| self.sessions.of(*node).is_some())?;
        let start = v1::StartLogs {
            instance_id: instance.id.to_string(),
            tail: Some(lines),
            previous,
            ..Default::default()
        };
        let mut stream = self.open_logs(node, &start).await.ok()?;
        let mut all = stream.first.lines;
        while let Some(push) = next_message(&mut stream.rest).await.ok()? {
            all.extend(push.lines);
        }
        let text = all.iter().map(|one| String::from_utf8_lossy(&one.line).into_owned());
        Some(text.collect()).filter(|_| !all.is_empty())
    }

    /// Hands an agent's stream to the waiting call, and returns when that call is done with it.
    pub async fn receive(&self, mut pushed: Streaming<v1::PushLogsRequest>) -> Result<(), CallError> {
        let Some(first) = next_message(&mut pushed).await? else { return Ok(()) };
        let (end, ended) = oneshot::channel();
        let id = first.stream_id.clone();
        self.deliver(&id, AgentLogs { first, rest: pushed, _end: end })?;
        tokio::select! {
            biased;
            () = self.tasks.stopped() => Err(CallError::Stopping),
            // The agent's stream closes with the call, even if the agent has more to send.
            _ = ended => Ok(()),
        }
    }
}

/// `None` at the end of the stream.
async fn next_message(
    pushed: &mut Streaming<v1::PushLogsRequest>,
) -> Result<Option<v1::PushLogsRequest>, CallError> {
    match pushed.message().await {
        Ok(message) => Ok(message),
        Err(status) => end_of_stream(status).map_or(Ok(None), Err),
    }
}
