//! The output of one instance, as its agent sends it. `grpc/instance/logs.rs` merges such streams for the caller.

use skein_proto::v1;
use tokio::sync::oneshot;
use tonic::Streaming;

use super::AgentStreams;
use crate::status::{CallError, end_of_stream};

/// An agent's stream with the output of one instance.
#[derive(Debug)]
pub struct AgentLogs {
    pub first: v1::PushLogsRequest,
    pub rest: Streaming<v1::PushLogsRequest>,
    /// Receives the response for the agent. Dropping it without a response means that the caller needs no more output.
    pub end: oneshot::Sender<Result<(), CallError>>,
}

/// The output that the leader requests from agents.
pub type LogStreams = AgentStreams<AgentLogs>;

impl LogStreams {
    /// Hands an agent's stream to the waiting call, and returns when that call is done with it.
    pub async fn receive(&self, mut pushed: Streaming<v1::PushLogsRequest>) -> Result<(), CallError> {
        let Some(first) = next_message(&mut pushed).await? else { return Ok(()) };
        let (end, ended) = oneshot::channel();
        let id = first.stream_id.clone();
        self.deliver(&id, AgentLogs { first, rest: pushed, end })?;
        tokio::select! {
            biased;
            () = self.tasks.stopped() => Err(CallError::Stopping),
            // The agent's stream closes with the call, even if the agent has more to send.
            end = ended => end.unwrap_or(Ok(())),
        }
    }
}

/// `None` at the end of the stream.
pub async fn next_message(
    pushed: &mut Streaming<v1::PushLogsRequest>,
) -> Result<Option<v1::PushLogsRequest>, CallError> {
    match pushed.message().await {
        Ok(message) => Ok(message),
        Err(status) => end_of_stream(status).map_or(Ok(None), Err),
    }
}
