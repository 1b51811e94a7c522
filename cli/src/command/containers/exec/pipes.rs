//! Reads and writes the standard streams on dedicated threads, so that a slow reader such as a pager cannot keep the
//! connection from responding to its peer.
//!
//! Invariant: there is one thread per stream. Each thread holds at most one chunk, and at most one more is queued.
//! Threads that are still blocked on I/O terminate with the process.

use std::{
    io::{self, Read as _, Write},
    thread,
};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

const PIECE: usize = skein_proto::STDIN_PIECE;

/// Returns the chunks of standard input.
pub(super) fn read_stdin() -> mpsc::Receiver<Bytes> {
    let (sender, pieces) = mpsc::channel(1);
    thread::spawn(move || {
        let mut piece = vec![0; PIECE];
        loop {
            match io::stdin().read(&mut piece) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => return,
                Ok(size) => {
                    let bytes = piece.get(..size).unwrap_or_default();
                    if sender.blocking_send(Bytes::copy_from_slice(bytes)).is_err() {
                        return;
                    }
                }
            }
        }
    });
    pieces
}

pub(super) struct ThreadedWriter {
    pieces: mpsc::Sender<Bytes>,
    /// Receives the result of the thread, until it has been taken.
    ended: Option<oneshot::Receiver<io::Result<()>>>,
}

impl ThreadedWriter {
    pub(super) fn start(mut to: impl Write + Send + 'static) -> Self {
        let (pieces, mut waiting) = mpsc::channel::<Bytes>(1);
        let (sender, ended) = oneshot::channel();
        thread::spawn(move || {
            let mut all = || {
                while let Some(piece) = waiting.blocking_recv() {
                    to.write_all(&piece)?;
                    to.flush()?;
                }
                Ok(())
            };
            let written = all();
            drop(waiting);
            let _nobody_asks = sender.send(written);
        });
        Self { pieces, ended: Some(ended) }
    }

    pub(super) async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        if self.pieces.send(piece).await.is_ok() {
            return Ok(());
        }
        self.result().await.and(Err(io::ErrorKind::BrokenPipe.into()))
    }

    /// Returns once everything has been written.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        // Dropping the last sender makes the thread flush its queue and exit.
        self.pieces = mpsc::channel(1).0;
        self.result().await
    }

    /// Returns the result of the thread. Only the first call returns an error.
    async fn result(&mut self) -> io::Result<()> {
        match self.ended.take() {
            Some(ended) => ended.await.unwrap_or(Ok(())),
            None => Ok(()),
        }
    }
}
