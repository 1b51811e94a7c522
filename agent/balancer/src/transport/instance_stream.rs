//! A connection to an instance, with or without TLS.
//!
//! Certificates are not verified: the masters identify an instance by its address, and images that insist on TLS
//! generate their own certificate.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll, Waker},
};

use rustls::{ClientConfig, pki_types::ServerName};
use skein_common::{network::split_authority, service::UpstreamProtocol};
use skein_security::unverified_tls;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::coalescing_stream::CoalescingStream;

type SharedConfig = LazyLock<Result<Arc<ClientConfig>, rustls::Error>>;
static HTTP1: SharedConfig = LazyLock::new(|| unverified_tls::client(&[b"http/1.1"]));
static HTTP2: SharedConfig = LazyLock::new(|| unverified_tls::client(&[b"h2"]));

/// Where and how to connect. Only requests with equal destinations share a connection.
#[derive(Debug, Clone)]
pub(crate) struct Destination {
    pub(crate) address: SocketAddr,
    pub(crate) is_h2: bool,
    /// `None` = without TLS.
    pub(crate) server_name: Option<ServerName<'static>>,
}

impl Destination {
    /// The server name is the request's host: Caddy selects its certificate by it, and Apache rejects a mismatch.
    pub(crate) fn new<'a>(
        address: SocketAddr,
        upstream: UpstreamProtocol,
        host: impl FnOnce() -> Option<&'a str>,
    ) -> Self {
        let name = || split_authority(host()?)?.0.to_owned().try_into().ok();
        let server_name = upstream.has_tls().then(|| name().unwrap_or_else(|| address.ip().into()));
        Self { address, is_h2: upstream.is_http2(), server_name }
    }
}

pub(crate) enum InstanceStream {
    Plain(CoalescingStream),
    Tls(Box<TlsStream<CoalescingStream>>),
}

impl InstanceStream {
    /// # Errors
    /// The TLS handshake failed.
    pub(crate) async fn open(stream: TcpStream, to: &Destination) -> io::Result<Self> {
        let stream = CoalescingStream::to_instance(stream, to.address);
        let Some(name) = to.server_name.clone() else { return Ok(Self::Plain(stream)) };
        let config = if to.is_h2 { HTTP2.clone() } else { HTTP1.clone() }.map_err(io::Error::other)?;
        let stream = Box::pin(TlsConnector::from(config).connect(name, stream)).await?;
        Ok(Self::Tls(Box::new(stream)))
    }

    /// See [`CoalescingStream::is_quiet`]. Messages of TLS itself, such as session tickets, do not count.
    pub(crate) fn is_quiet(&mut self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_quiet(),
            Self::Tls(stream) => Pin::new(stream)
                .poll_read(&mut Context::from_waker(Waker::noop()), &mut ReadBuf::new(&mut [0]))
                .is_pending(),
        }
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream.socket(),
            Self::Tls(stream) => stream.get_ref().0.socket(),
        }
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self {
            Self::Plain(stream) => Pin::new(stream),
            Self::Tls(stream) => Pin::new(stream),
        }
    }
}

impl AsyncRead for InstanceStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => match Pin::new(stream).poll_read(context, buffer) {
                // Many servers close without `close_notify`. HTTP's framing detects truncation, as it does without TLS.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    Poll::Ready(Ok(()))
                }
                polled => polled,
            },
        }
    }
}

impl AsyncWrite for InstanceStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(context)
    }
}
