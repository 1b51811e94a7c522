//! Connects the leader to a TCP port of an instance, through the instance's agent. A master need not be a node, so it
//! may have no route to containers.

use std::sync::Arc;

use bytes::Bytes;
use skein_common::instance::Instance;
use skein_proto::{
    STDIN_PIECE,
    v1::{self, exec_request, exec_response, exec_start::ConnectTo},
};
use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::exec::{AgentExec, ExecStreams, order};

impl ExecStreams {
    /// Opens a connection, which closes when the stream is dropped. The caller must apply a timeout, and write less
    /// than `STDIN_WINDOW`, because there is no flow control.
    ///
    /// # Errors
    /// Why the agent or the port is unreachable.
    pub async fn connect(self: &Arc<Self>, instance: &Instance, port: u16) -> Result<DuplexStream, String> {
        const LOST: &str = "the connection to its node was lost";
        let mut agent = self.open_exec(instance).await.map_err(|why| format!("its node {why}"))?;
        let start = v1::ExecStart { connect_to: Some(ConnectTo::Port(port.into())), ..Default::default() };
        agent.orders.send(order(Some(exec_request::Message::Start(start)))).await.map_err(|_| LOST)?;
        let started = agent.said.message().await.ok().flatten().ok_or(LOST)?;
        if !started.error.is_empty() {
            return Err(started.error);
        }
        let (near, far) = io::duplex(STDIN_PIECE);
        self.tasks.spawn(relay(agent, far));
        Ok(near)
    }
}

/// Copies bytes in both directions until either side closes.
async fn relay(AgentExec { mut said, orders }: AgentExec, stream: DuplexStream) {
    let (mut reader, mut writer) = io::split(stream);
    let send = async {
        loop {
            let mut piece = Vec::with_capacity(STDIN_PIECE);
            reader.read_buf(&mut piece).await.ok().filter(|length| *length > 0)?;
            orders.send(order(Some(exec_request::Message::Stdin(Bytes::from(piece))))).await.ok()?;
        }
    };
    let receive = async {
        loop {
            match said.message().await.ok()??.response?.message? {
                exec_response::Message::Stdout(bytes) => writer.write_all(&bytes).await.ok()?,
                exec_response::Message::Exit(_) => return None,
                _ => {}
            }
        }
    };
    let _closed: Option<()> = tokio::select! {
        closed = send => closed,
        closed = receive => closed,
    };
}
