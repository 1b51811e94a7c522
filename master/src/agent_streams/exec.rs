//! The agent's side of an exec stream. `grpc/instance/exec.rs` connects it to the caller.

use std::sync::Arc;

use skein_common::instance::Instance;
use skein_proto::v1::{self, exec_request, exec_response::Message};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{AgentStreams, OPENED_WITHIN, StreamOpenError};
use crate::{sessions::registry::Mailbox, status::CallError};

/// Messages buffered in each direction; a message is tens of KiB in size.
pub const QUEUE: usize = 4;
/// How much of the output of the leader's own commands is kept.
const KEPT_BYTES: usize = 16 * 1024;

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

    /// Requests a stream from the instance's agent, and waits for it to open.
    pub async fn open_exec(self: &Arc<Self>, instance: &Instance) -> Result<AgentExec, StreamOpenError> {
        let ask = |session: &Mailbox, stream_id| {
            session.ask_exec(v1::StartExec { stream_id, instance_id: instance.id.to_string() })
        };
        self.open(instance.node, ask).await
    }

    /// Runs a command of the leader in an instance's container.
    ///
    /// Returns why the command has failed, if it has, and its last lines. `None` = the connection to the agent was lost.
    /// The caller must apply a timeout.
    pub async fn run(
        self: &Arc<Self>,
        instance: &Instance,
        command: Vec<String>,
    ) -> Option<(Result<(), String>, Vec<String>)> {
        let mut agent = self.open_exec(instance).await.ok()?;
        let start = v1::ExecStart { command, ..Default::default() };
        agent.orders.send(order(Some(exec_request::Message::Start(start)))).await.ok()?;
        let mut output = Vec::new();
        let result = loop {
            let said = agent.said.message().await.ok()??;
            match said.response.and_then(|response| response.message) {
                _ if !said.error.is_empty() => break Err(said.error),
                Some(Message::Exit(v1::ExecExit { code: 0 })) => break Ok(()),
                Some(Message::Exit(exit)) => {
                    break Err(format!("the command exited with status {}", exit.code));
                }
                Some(Message::Stdout(bytes) | Message::Stderr(bytes)) => output.extend_from_slice(&bytes),
                _ => {}
            }
            output.drain(..output.len().saturating_sub(KEPT_BYTES));
        };
        Some((result, String::from_utf8_lossy(&output).lines().map(str::to_owned).collect()))
    }
}

pub fn order(message: Option<exec_request::Message>) -> AgentExecMessage {
    Ok(v1::ServeExecResponse { request: Some(v1::ExecRequest { message }) })
}
