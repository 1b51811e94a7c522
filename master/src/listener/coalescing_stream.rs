//! A connection wrapper that coalesces pending writes. Reads pass through unchanged.
//!
//! Without coalescing, a task that responds to a call wakes its connection, the runtime runs the most recently woken
//! task first, and a thousand responses that became ready together cost a thousand system calls.
//!
//! Invariant: a write yields once to the tasks that are currently runnable and waits for nothing else. There is no
//! timer, so an idle machine writes immediately.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection whose first write after each flush lets the other runnable tasks run before it.
#[derive(Debug)]
pub struct WriteCoalescingStream<S> {
    stream: S,
    /// This stream has already yielded to other tasks since the last flush.
    writing: bool,
}

impl<S> WriteCoalescingStream<S> {
    #[must_use]
    pub const fn new(stream: S) -> Self {
        Self { stream, writing: false }
    }

    /// Returns pending once: a task that wakes itself is queued behind all runnable tasks.
    fn poll_turn(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.writing {
            return Poll::Ready(());
        }
        self.writing = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteCoalescingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteCoalescingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        std::task::ready!(self.poll_turn(context));
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    /// Without vectored writes, HTTP/2 coalesces frames of up to 1 KiB, which covers most responses. With them, it
    /// would write each frame separately.
    fn is_write_vectored(&self) -> bool {
        false
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_ready() {
            self.writing = false;
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[tokio::test]
    async fn the_first_write_after_a_flush_yields_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (accepted, connected) =
            tokio::join!(listener.accept(), TcpStream::connect(listener.local_addr().unwrap()));
        let (mut peer, mut gathered) = (accepted.unwrap().0, WriteCoalescingStream::new(connected.unwrap()));
        let mut context = Context::from_waker(Waker::noop());
        for text in [&b"one"[..], b"two"] {
            assert!(Pin::new(&mut gathered).poll_write(&mut context, text).is_pending());
            gathered.write_all(text).await.unwrap();
            gathered.flush().await.unwrap();
        }
        let mut read = [0; 6];
        peer.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"onetwo");
    }
}
