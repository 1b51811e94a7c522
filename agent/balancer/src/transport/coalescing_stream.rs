//! A TCP connection that sends a message head and a short body in a single system call.
//!
//! Invariant: bytes are written unchanged and in order. Large chunks are not copied.

use std::{
    cell::RefCell,
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use super::lost_nodes::NodeWatch;

/// Up to this total length, pieces are copied into one buffer: `send` costs less than `writev`, which takes the
/// kernel's path for files (3 % of a short request).
const SHORT: usize = 4 << 10;

thread_local! {
    static PIECES: RefCell<Vec<u8>> = RefCell::default();
}

#[derive(Debug)]
pub(crate) struct CoalescingStream {
    stream: TcpStream,
    /// `None` = the peer is a client.
    node: Option<Arc<NodeWatch>>,
}

impl CoalescingStream {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream, node: None }
    }

    /// Reads and writes fail instead of waiting once the instance's node is down.
    pub(crate) fn to_instance(stream: TcpStream, address: SocketAddr) -> Self {
        Self { stream, node: Some(NodeWatch::new(address.ip())) }
    }

    pub(crate) const fn socket(&self) -> &TcpStream {
        &self.stream
    }

    fn unless_lost<T>(&self, polled: Poll<io::Result<T>>, context: &Context<'_>) -> Poll<io::Result<T>> {
        if let (Poll::Pending, Some(node)) = (&polled, &self.node) {
            node.check(context)?;
        }
        polled
    }

    /// Whether the connection is open and nothing has arrived, according to the last poll for events. If not, it must be
    /// closed, because a byte may have been consumed.
    pub(crate) fn is_quiet(&self) -> bool {
        !self.node.as_ref().is_some_and(|node| node.is_lost())
            && self.stream.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

impl AsyncRead for CoalescingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.unless_lost(polled, context)
    }
}

impl AsyncWrite for CoalescingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.unless_lost(polled, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if parts.iter().map(|part| part.len()).sum::<usize>() > SHORT {
            let polled = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
            return self.unless_lost(polled, context);
        }
        PIECES.with_borrow_mut(|pieces| {
            pieces.clear();
            parts.iter().for_each(|part| pieces.extend_from_slice(part));
            self.poll_write(context, pieces)
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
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
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn pieces_arrive_whole_and_in_order() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut wire =
            CoalescingStream::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        let (mut other, _) = listener.accept().await.unwrap();
        for length in [0, 7, SHORT, 100 * SHORT] {
            let body: Vec<u8> = (0..length).map(|at| u8::try_from(at % 251).unwrap()).collect();
            let writing = async {
                let parts = [IoSlice::new(b"head "), IoSlice::new(&body)];
                let written = wire.write_vectored(&parts).await.unwrap();
                let rest = written.saturating_sub(5);
                wire.write_all(&body[rest..]).await.unwrap();
            };
            let mut taken = vec![0; 5 + length];
            let ((), read) = tokio::join!(writing, other.read_exact(&mut taken));
            read.unwrap();
            assert_eq!((&taken[..5], &taken[5..]), (&b"head "[..], &body[..]), "{length}");
        }
    }
}
