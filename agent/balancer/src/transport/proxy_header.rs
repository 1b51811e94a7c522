//! The PROXY protocol: receives the client's address from trusted load balancers, and sends it to instances that expect
//! it.
//!
//! Invariant: nothing is read past the header. A connection from a trusted load balancer without a valid header is
//! closed.
//!
//! See `proxy_protocol` in `agent/core` for the header format.

use std::{io, net::SocketAddr, time::Duration};

use skein_agent_core::proxy_protocol::{self, FIXED, InvalidHeader};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time,
};

/// Load balancers send the header with the first packet.
const WITHIN: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 5 });

/// Why a connection has no valid header.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyHeaderError {
    #[error("no PROXY header within {WITHIN:?}")]
    Late,
    #[error("the connection failed")]
    Broken(#[from] io::Error),
    #[error("invalid PROXY header")]
    Invalid(#[from] InvalidHeader),
}

/// Reads the header and returns the client's address; `None` = the load balancer itself is the client.
pub(crate) async fn receive(stream: &mut TcpStream) -> Result<Option<SocketAddr>, ProxyHeaderError> {
    let said = async {
        let mut fixed = [0; FIXED];
        stream.read_exact(&mut fixed).await?;
        let mut rest = vec![0; proxy_protocol::rest(&fixed)?];
        stream.read_exact(&mut rest).await?;
        Ok(proxy_protocol::source(&fixed, &rest)?)
    };
    time::timeout(WITHIN, said).await.map_err(|_| ProxyHeaderError::Late)?
}

/// Sends the header for connections of the balancer itself: health checks.
pub(crate) async fn send_own(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(&proxy_protocol::OWN).await
}

/// Sends the header with the client's address to an instance.
pub(crate) async fn send(
    stream: &mut TcpStream,
    source: SocketAddr,
    destination: SocketAddr,
) -> io::Result<()> {
    stream.write_all(&proxy_protocol::header(source, destination)).await
}
