//! A client connection, plaintext or TLS.
//!
//! The balancer peeks at the first bytes to distinguish HTTP/2 from HTTP/1.1. It can also take the stream back from
//! hyper between two requests, so that an idle connection does not hold any buffers.
//!
//! Invariant: bytes that were read ahead and pushed back are read first. Every byte in either direction counts as
//! activity.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, Bytes, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::server::TlsStream;

use super::{coalescing_stream::CoalescingStream, idle_connections::ConnectionActivity};

/// The HTTP/2 connection preface (RFC 9113, 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Enough for the heads of most requests.
const FIRST_READ: usize = 1024;
const ALPN_H2: &[u8] = b"h2";

pub(crate) struct ClientStream {
    transport: ClientTransport,
    ahead: Bytes,
    activity: ConnectionActivity,
}

enum ClientTransport {
    Plain(CoalescingStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl ClientStream {
    pub(crate) fn plain(stream: TcpStream) -> Self {
        Self {
            transport: ClientTransport::Plain(CoalescingStream::new(stream)),
            ahead: Bytes::new(),
            activity: ConnectionActivity::default(),
        }
    }

    pub(crate) fn tls(stream: TlsStream<TcpStream>) -> Self {
        Self {
            transport: ClientTransport::Tls(Box::new(stream)),
            ahead: Bytes::new(),
            activity: ConnectionActivity::default(),
        }
    }

    pub(crate) fn has_tls(&self) -> bool {
        matches!(self.transport, ClientTransport::Tls(_))
    }

    pub(crate) fn activity(&self) -> ConnectionActivity {
        self.activity.clone()
    }

    /// Whether the client speaks HTTP/2, as negotiated in the TLS handshake or detected from its first bytes.
    ///
    /// # Errors
    /// The connection broke, or closed before its first byte.
    pub(crate) async fn is_h2(&mut self) -> io::Result<bool> {
        if let ClientTransport::Tls(stream) = &self.transport {
            return Ok(stream.get_ref().1.alpn_protocol() == Some(ALPN_H2));
        }
        let mut first = BytesMut::new();
        loop {
            // Wait first, so that an idle connection does not hold a buffer.
            if let ClientTransport::Plain(stream) = &self.transport {
                stream.readable().await?;
            }
            first.reserve(FIRST_READ);
            if self.read_buf(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let known = first.len().min(PREFACE.len());
            let may_be = first[..known] == PREFACE[..known];
            if !may_be || known == PREFACE.len() {
                self.ahead = first.freeze();
                return Ok(may_be);
            }
        }
    }

    /// Returns when there is something to read, or when the client has closed the connection.
    ///
    /// # Errors
    /// The connection broke.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        if !self.ahead.is_empty() {
            return Ok(());
        }
        match &self.transport {
            ClientTransport::Plain(stream) => stream.readable().await,
            ClientTransport::Tls(stream) => stream.get_ref().0.readable().await,
        }
    }

    /// Pushes back bytes that were read but not consumed. They are returned by the next read.
    pub(crate) fn put_back(&mut self, read: Bytes) {
        self.ahead = match (read.is_empty(), self.ahead.is_empty()) {
            (_, true) => read,
            (true, false) => std::mem::take(&mut self.ahead),
            (false, false) => [&read[..], &self.ahead[..]].concat().into(),
        };
    }

    fn counted(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(count)) = written {
            self.activity.count(count);
        }
        self.track_backpressure(written)
    }

    /// Records whether bytes are waiting for the client to receive them.
    fn track_backpressure<T>(&self, written: Poll<T>) -> Poll<T> {
        self.activity.set_blocked(written.is_pending());
        written
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.ahead.is_empty() {
            let count = self.ahead.len().min(buffer.remaining());
            buffer.put_slice(&self.ahead[..count]);
            self.ahead.advance(count);
            if self.ahead.is_empty() {
                self.ahead = Bytes::new();
            }
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let read = match &mut self.transport {
            ClientTransport::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            ClientTransport::Tls(stream) => Pin::new(stream.as_mut()).poll_read(context, buffer),
        };
        self.activity.count(buffer.filled().len() - before);
        read
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = match &mut self.transport {
            ClientTransport::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            ClientTransport::Tls(stream) => Pin::new(stream.as_mut()).poll_write(context, bytes),
        };
        self.counted(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = match &mut self.transport {
            ClientTransport::Plain(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            ClientTransport::Tls(stream) => Pin::new(stream.as_mut()).poll_write_vectored(context, parts),
        };
        self.counted(written)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.transport {
            ClientTransport::Plain(stream) => stream.is_write_vectored(),
            ClientTransport::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = match &mut self.transport {
            ClientTransport::Plain(stream) => Pin::new(stream).poll_flush(context),
            ClientTransport::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(context),
        };
        self.track_backpressure(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.transport {
            ClientTransport::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            ClientTransport::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushed_back_bytes_are_read_first() {
        for (ahead, read, then) in [("", "", ""), ("", "a", "a"), ("b", "", "b"), ("b", "a", "ab")] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            stream.set_nonblocking(true).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let _inside = runtime.enter();
            let mut stream = ClientStream::plain(TcpStream::from_std(stream).unwrap());
            stream.ahead = Bytes::from_static(ahead.as_bytes());
            stream.put_back(Bytes::from_static(read.as_bytes()));
            assert_eq!(stream.ahead, then.as_bytes());
        }
    }
}
