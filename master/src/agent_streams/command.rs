//! Runs a command of the leader in an instance's container, and keeps the end of its output.

use std::sync::Arc;

use skein_common::instance::Instance;
use skein_proto::v1::{self, exec_request, exec_response::Message};

use super::exec::ExecStreams;
use crate::sessions::registry::Mailbox;

const KEPT_BYTES: usize = 16 * 1024;

impl ExecStreams {
    /// Returns why the command has failed, if it has, and its last lines. `None` = the connection to the agent was lost.
    /// The caller must apply a timeout.
    pub async fn run(
        self: &Arc<Self>,
        instance: &Instance,
        command: Vec<String>,
    ) -> Option<(Result<(), String>, Vec<String>)> {
        let ask = |session: &Mailbox, stream_id| {
            session.ask_exec(v1::StartExec { stream_id, instance_id: instance.id.to_string() })
        };
        let mut agent = self.open(instance.node, ask).await.ok()?;
        let message = Some(exec_request::Message::Start(v1::ExecStart { command, ..Default::default() }));
        agent
            .orders
            .send(Ok(v1::ServeExecResponse { request: Some(v1::ExecRequest { message }) }))
            .await
            .ok()?;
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
