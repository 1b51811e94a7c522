//! The agent's side of an exec stream. `grpc/instance/exec.rs` connects it to the caller.

use skein_proto::v1;
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{AgentStreams, OPENED_WITHIN};
use crate::status::CallError;

/// Messages buffered in each direction; a message is tens of KiB in size.
pub const QUEUE: usize = 4;

pub type AgentExecMessage = Result<v1::ServeExecResponse, Status>;

/// An agent's stream for one command.
#[derive(Debug)]
pub struct AgentExec {
    pub said: Streaming<v1::ServeExecRequest>,
    pub orders: mpsc::Sender<AgentExecMessage>,
}

/// The commands that the leader requests from agents.
pub type ExecStreams = AgentStreams<AgentExec>;

impl ExecStreams {
    /// Hands an agent's stream to the waiting call, and returns the messages of that call for the agent.
    pub async fn receive(
        &self,
        mut said: Streaming<v1::ServeExecRequest>,
    ) -> Result<ReceiverStream<AgentExecMessage>, CallError> {
        let first = timeout(OPENED_WITHIN, said.message()).await;
        let first = first.ok().and_then(Result::ok).flatten().unwrap_or_default();
        let (orders, stream) = mpsc::channel(QUEUE);
        self.deliver(&first.stream_id, AgentExec { said, orders })?;
        Ok(ReceiverStream::new(stream))
    }
}
