//! Accepts connections from masters, agents and users, with or without TLS.
//!
//! Invariant: a slow handshake does not delay other peers, and a client cannot lock others out by leaving handshakes
//! unfinished.
//!
//! See `server/access_check.rs` for authorization.

pub mod anonymous;
pub mod coalescing_stream;

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, MaybeDone, maybe_done},
};
use parking_lot::Mutex;
use rustls::server::Acceptor;
use skein_common::access::Digest;
use skein_security::issue_certificates::key_digest;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader, ReadBuf},
    net::{TcpListener, TcpStream, UnixListener},
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;

use self::anonymous::{AnonymousBudget, ConnectionAccount, SLICE_BYTES};
use crate::security::{HeldKey, Security};

/// The first byte of a TLS connection. The HTTP/2 preface starts with `P`.
const TLS_HANDSHAKE: u8 = 22;
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// Maximum concurrent handshakes per client address. Thousands of agents can share one address, and each handshake
/// takes milliseconds.
const HANDSHAKES: usize = 512;
/// Grace period for connections between masters that were opened with an old cluster key. New calls use new
/// connections.
const FORMER_KEY_ENDS_AFTER: Duration = Duration::from_secs(10);
/// Accepted connections queued for the server.
const ACCEPTED: usize = 128;
/// rustls reads 4 KiB at a time, which would be dozens of system calls for a batch of log entries.
const READ_AHEAD: usize = 64 * 1024;
/// Delay after an error such as too many open files.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The incoming connections of one port. Dropping this closes the port immediately.
pub struct Incoming {
    links: mpsc::Receiver<AcceptedConnection>,
    /// Owns the listener. A separate task could keep the port open after the master has stopped.
    accepting: BoxFuture<'static, Infallible>,
}

impl Incoming {
    /// Accepts connections until one is ready to be served. Cancel-safe.
    pub async fn next(&mut self) -> AcceptedConnection {
        tokio::select! {
            biased;
            Some(link) = self.links.recv() => link,
            never = &mut self.accepting => match never {},
        }
    }
}

/// The remote end of a connection, to the extent that it was authenticated.
#[derive(Debug, Clone)]
pub struct Peer {
    /// `None` for this master's local socket.
    pub address: Option<SocketAddr>,
    pub kind: PeerKind,
    /// `None` if the connection itself proves that the peer is trusted.
    pub account: Option<Arc<ConnectionAccount>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerKind {
    Plain,
    /// Encrypted. `key` is the key that the client presented, if any.
    Tls {
        key: Option<Digest>,
    },
    /// Another master, which holds the cluster key.
    Master,
    /// A local process that is permitted to open the master's socket.
    Socket,
}

/// A connection that is ready for HTTP.
pub struct AcceptedConnection {
    stream: Box<dyn Transport>,
    pub peer: Peer,
    /// Closes a connection between masters a grace period after its cluster key was replaced.
    key_end: Option<MaybeDone<BoxFuture<'static, ()>>>,
    /// A slice of anonymous input was just read, so its calls run before the next read.
    must_yield: bool,
    /// HTTP/1.1 is offered only under TLS on the API port.
    pub is_http1: bool,
}

/// A TCP, TLS or Unix stream.
trait Transport: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Transport for S {}

/// Counts each client's unfinished handshakes, so that one client cannot lock out the others.
#[derive(Debug, Clone, Default)]
struct HandshakeLimiter(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// An unfinished handshake.
struct UnfinishedHandshake {
    client: IpAddr,
    handshakes: HandshakeLimiter,
}

impl HandshakeLimiter {
    fn begin(&self, client: IpAddr) -> Option<UnfinishedHandshake> {
        let mut unfinished = self.0.lock();
        let own = unfinished.entry(client).or_default();
        if *own >= HANDSHAKES {
            return None;
        }
        *own += 1;
        Some(UnfinishedHandshake { client, handshakes: self.clone() })
    }
}

impl Drop for UnfinishedHandshake {
    fn drop(&mut self) {
        let mut unfinished = self.handshakes.0.lock();
        if let Some(own) = unfinished.get_mut(&self.client) {
            *own -= 1;
            if *own == 0 {
                unfinished.remove(&self.client);
            }
        }
    }
}

/// Which clients a port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortKind {
    /// Agents, users and API clients.
    Api,
    /// Other masters.
    Cluster,
}

/// Accepts connections on a TCP port.
pub fn accept(listener: TcpListener, port: PortKind, security: Security) -> Incoming {
    let (accepted, links) = mpsc::channel(ACCEPTED);
    let accepting = Box::pin(async move {
        let (handshakes, budget) = (HandshakeLimiter::default(), AnonymousBudget::default());
        loop {
            let (stream, address) = match listener.accept().await {
                Ok(connection) => connection,
                Err(error) => {
                    tracing::warn!(error = &error as &dyn std::error::Error, "cannot accept a connection");
                    sleep(RETRY_AFTER).await;
                    continue;
                }
            };
            // Over the limit: drop the connection immediately. The client may retry.
            let Some(turn) = handshakes.begin(address.ip()) else { continue };
            let (security, accepted, account) =
                (security.clone(), accepted.clone(), budget.admit(address.ip()));
            tokio::spawn(async move {
                let _turn = turn;
                let handshake =
                    Box::pin(timeout(HANDSHAKE_WITHIN, shake_hands(stream, address, port, &security)));
                let Some(finished) = account.evicted.run_until_cancelled(handshake).await else { return };
                match finished {
                    Ok(Ok(mut link)) => {
                        let kind = link.peer.kind;
                        let is_trusted =
                            kind == PeerKind::Master || (kind == PeerKind::Plain && security.accepts_plain());
                        link.peer.account = (!is_trusted).then_some(account);
                        drop(accepted.send(link).await);
                    }
                    Ok(Err(error)) => {
                        tracing::debug!(%address, error = &error as &dyn std::error::Error, "handshake failed");
                    }
                    Err(_) => tracing::debug!(%address, "handshake timed out"),
                }
            });
        }
    });
    Incoming { links, accepting }
}

/// Accepts connections on the master's local socket.
pub fn accept_local(listener: UnixListener) -> Incoming {
    let (accepted, links) = mpsc::channel(ACCEPTED);
    let accepting = Box::pin(async move {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            let link = AcceptedConnection::new(Box::new(stream), None, PeerKind::Socket);
            drop(accepted.send(link).await);
        }
    });
    Incoming { links, accepting }
}

async fn shake_hands(
    stream: TcpStream,
    address: SocketAddr,
    port: PortKind,
    security: &Security,
) -> io::Result<AcceptedConnection> {
    stream.set_nodelay(true)?;
    let link = |stream: Box<dyn Transport>, kind| AcceptedConnection::new(stream, Some(address), kind);
    let is_tls = security.has_key() && begins_with_tls(&stream).await?;
    match port {
        PortKind::Api if is_tls => {
            let stream = accept_client_tls(stream, security).await?;
            let key = stream.get_ref().1.peer_certificates().and_then(|chain| key_digest(chain.first()?));
            let mut stream = Box::new(stream);
            let is_http1 = speaks_http1(&mut stream).await?;
            Ok(AcceptedConnection { is_http1, ..link(stream, PeerKind::Tls { key }) })
        }
        PortKind::Cluster if is_tls => {
            let (stream, replaced) = accept_master_tls(stream, security).await?;
            let link = link(Box::new(stream), PeerKind::Master);
            let end = replaced.cancelled_owned().then(|()| sleep(FORMER_KEY_ENDS_AFTER));
            Ok(AcceptedConnection { key_end: Some(maybe_done(end.boxed())), ..link })
        }
        // The API responds to plaintext clients with an error that explains what to do.
        PortKind::Api => Ok(link(Box::new(stream), PeerKind::Plain)),
        PortKind::Cluster if security.accepts_plain() => Ok(link(Box::new(stream), PeerKind::Plain)),
        PortKind::Cluster => {
            Err(io::Error::new(io::ErrorKind::PermissionDenied, "the peer does not have the cluster key"))
        }
    }
}

/// Reverse proxies such as nginx negotiate no protocol, so the first bytes decide.
async fn speaks_http1(stream: &mut TlsStream<BufReader<TcpStream>>) -> io::Result<bool> {
    match stream.get_ref().1.alpn_protocol() {
        Some(protocol) => Ok(protocol != b"h2"),
        None => Ok(stream.fill_buf().await?.iter().zip(b"PRI").any(|(byte, preface)| byte != preface)),
    }
}

async fn begins_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    Ok(stream.peek(&mut first).await? == 1 && first[0] == TLS_HANDSHAKE)
}

/// The server name (SNI) in the client's first message determines whether a client certificate is requested.
async fn accept_client_tls(
    stream: TcpStream,
    security: &Security,
) -> io::Result<TlsStream<BufReader<TcpStream>>> {
    // Every read bypasses a buffer this small. There can be thousands of clients, and their messages are small.
    let stream = BufReader::with_capacity(1, stream);
    let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let config =
        security.api_for_name(start.client_hello().server_name()).ok_or(io::ErrorKind::PermissionDenied)?;
    start.into_stream(config).await
}

/// The server name (SNI) identifies the peer's cluster key, because two keys are valid during a rotation. Also returns
/// a token that is canceled when this key is replaced.
async fn accept_master_tls(
    stream: TcpStream,
    security: &Security,
) -> io::Result<(TlsStream<BufReader<TcpStream>>, CancellationToken)> {
    let stream = BufReader::with_capacity(READ_AHEAD, stream);
    let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let key = security.key_for_name(start.client_hello().server_name());
    let HeldKey { masters, replaced, .. } = key.ok_or(io::ErrorKind::PermissionDenied)?;
    Ok((start.into_stream(masters.server).await?, replaced))
}

impl AcceptedConnection {
    fn new(stream: Box<dyn Transport>, address: Option<SocketAddr>, kind: PeerKind) -> Self {
        let peer = Peer { address, kind, account: None };
        Self { stream, peer, key_end: None, must_yield: false, is_http1: false }
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.key_end.as_mut().is_some_and(|end| end.poll_unpin(context).is_ready()) {
            // Report EOF, as if the peer had closed the connection.
            return Poll::Ready(Ok(()));
        }
        let Self { stream, peer, must_yield, .. } = &mut *self;
        let Some(account) = peer.account.as_ref().filter(|account| account.is_anonymous()) else {
            return Pin::new(stream).poll_read(context, buffer);
        };
        if std::mem::take(must_yield) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(account.poll_input(context));
        let mut slice = ReadBuf::new(buffer.initialize_unfilled_to(buffer.remaining().min(SLICE_BYTES)));
        ready!(Pin::new(stream).poll_read(context, &mut slice))?;
        let bytes = slice.filled().len();
        buffer.advance(bytes);
        account.charge_input(bytes);
        *must_yield = true;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dropping_the_listener_closes_the_port_immediately() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut incoming = accept(listener, PortKind::Api, Security::default());
        let client = TcpStream::connect(address).await.unwrap();
        assert_eq!(incoming.next().await.peer.address, client.local_addr().ok());
        drop(incoming);
        // No other task runs in between, because this runtime has one thread.
        let refused = std::net::TcpStream::connect(address).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn the_handshake_limit_applies_per_client() {
        let handshakes = HandshakeLimiter::default();
        let client = |last| IpAddr::from([10, 0, 0, last]);
        let mut turns: Vec<_> = (0..HANDSHAKES).map(|_| handshakes.begin(client(1)).unwrap()).collect();
        assert!(handshakes.begin(client(1)).is_none());
        assert!(handshakes.begin(client(2)).is_some());
        turns.pop();
        assert!(handshakes.begin(client(1)).is_some());
        turns.clear();
        assert!(handshakes.0.lock().is_empty());
    }
}
