//! Opens connections to instances, with socket timeouts that let the kernel detect a dead node.
//!
//! Keep-alive probes close an idle connection to a dead node within half a minute, which fails any request that the
//! node had already received. The wait for unacknowledged data is bounded by the service's timeouts on HTTP/1.1, and by
//! `TCP_USER_TIMEOUT` on HTTP/2. That option also closes connections to a live process that is not reading. This would
//! be wrong for HTTP/1.1, whereas an HTTP/2 server always reads.
//!
//! The reset of a killed instance is sent only once, and its address disappears right afterward. See [`probe_closely`]
//! for a connection that may have missed it.

use std::{io, net::SocketAddr, time::Duration};

use skein_agent_network::ClientTag;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpSocket, TcpStream},
    time,
};

use super::lost_nodes;

/// TCP keep-alive: the idle time before the first probe, the interval between probes, and the number of unanswered
/// probes before the connection is closed.
const ASKED_AFTER: Duration = Duration::from_secs(10);
const ASKED_EVERY: Duration = Duration::from_secs(5);
const ASKED_TIMES: u32 = 4;
/// How long sent data may stay unacknowledged.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(30);
/// The same two limits for a connection that is probed closely.
const CLOSELY_ASKED_EVERY: Duration = Duration::from_secs(1);
const CLOSELY_CONFIRMED_WITHIN: Duration = Duration::from_secs(2);
/// Leaves time for a response to the kernel's first retransmission.
const SECOND_PORT_AFTER: Duration = Duration::from_millis(1200);

/// # Errors
/// The connection failed.
pub(crate) async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    dial_as(None, address).await
}

/// Opens a connection that the instance sees as coming from `client`.
///
/// # Errors
/// The connection failed.
pub(crate) async fn dial_as(client: Option<ClientTag>, address: SocketAddr) -> io::Result<TcpStream> {
    lost_nodes::check_address(address.ip())?;
    // The instance's node drops the packets from a port that it still associates with another client.
    let from_second_port = async {
        time::sleep(SECOND_PORT_AFTER).await;
        connect(client, address).await
    };
    let stream = tokio::select! {
        biased;
        stream = connect(client, address) => stream?,
        Ok(stream) = Box::pin(from_second_port) => stream,
    };
    stream.set_nodelay(true)?;
    keep_alive(&stream, ASKED_AFTER, ASKED_EVERY)?;
    Ok(stream)
}

async fn connect(client: Option<ClientTag>, address: SocketAddr) -> io::Result<TcpStream> {
    let Some(client) = client else { return TcpStream::connect(address).await };
    let socket = TcpSocket::new_v4()?;
    client.attach(&socket)?;
    let stream = socket.connect(address).await?;
    ClientTag::detach(&stream)?;
    Ok(stream)
}

fn keep_alive(stream: &TcpStream, after: Duration, every: Duration) -> io::Result<()> {
    let asked = TcpKeepalive::new().with_time(after).with_interval(every).with_retries(ASKED_TIMES);
    SockRef::from(stream).set_tcp_keepalive(&asked)
}

/// Makes the connection fail within seconds if its peer no longer exists. The kernel of a draining instance still
/// acknowledges the probes, however long its response takes. Not for a connection that sends a body.
///
/// # Errors
/// The socket options cannot be set.
pub(crate) fn probe_closely(stream: &TcpStream) -> io::Result<()> {
    keep_alive(stream, CLOSELY_ASKED_EVERY, CLOSELY_ASKED_EVERY)?;
    SockRef::from(stream).set_tcp_user_timeout(Some(CLOSELY_CONFIRMED_WITHIN))
}

/// Undoes [`probe_closely`].
///
/// # Errors
/// The socket options cannot be set.
pub(crate) fn probe_normally(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(None)?;
    keep_alive(stream, ASKED_AFTER, ASKED_EVERY)
}

/// Opens a connection for HTTP/2. New requests must not go to a node that has stopped acknowledging data.
///
/// # Errors
/// The connection failed.
pub(crate) async fn dial_shared(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = dial(address).await?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(CONFIRMED_WITHIN))?;
    Ok(stream)
}
