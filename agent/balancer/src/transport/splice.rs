//! Moves bytes between two TCP connections without copying them into the process.
//!
//! Invariant: a thread's connections share one pipe, which is empty between calls. A pipe that cannot be emptied is
//! closed, so no connection receives the bytes of another.

use std::{
    cell::Cell,
    io::{self, PipeReader, PipeWriter, Read as _},
    os::fd::AsFd,
    task::Context,
};

use bytes::Bytes;
use nix::fcntl::{self, FcntlArg, SpliceFFlags};
use tokio::{io::Interest, net::TcpStream};

/// Below this size, a copy is cheaper.
const LEAST_BYTES: u64 = 16 << 10;
/// A slow receiver holds at most this much memory.
const PIPE_CAPACITY_BYTES: i32 = 256 << 10;

thread_local! {
    static PIPE: Cell<Option<(PipeReader, PipeWriter)>> = Cell::default();
}

/// The bytes that were taken from the source.
#[derive(Debug, Default)]
pub(crate) struct Spliced {
    pub(crate) written: usize,
    /// The rest, which the receiver had no room for.
    pub(crate) unwritten: Bytes,
}

/// Moves up to `limit` bytes without waiting. If it moves none, an ordinary read or write finds the reason.
///
/// # Errors
/// Bytes were lost in the pipe.
pub(crate) fn splice(
    from: &TcpStream,
    to: &TcpStream,
    limit: u64,
    context: &mut Context<'_>,
) -> io::Result<Spliced> {
    // Polling also uses up the task's budget, so that a fast transfer yields to other connections.
    let is_due = limit >= LEAST_BYTES && from.poll_read_ready(context).is_ready();
    let Some((mut reader, writer)) = is_due.then(|| PIPE.take().or_else(open_pipe)).flatten() else {
        return Ok(Spliced::default());
    };
    let limit = usize::try_from(limit).unwrap_or(usize::MAX).min(PIPE_CAPACITY_BYTES as usize);
    let read = from.try_io(Interest::READABLE, || transfer(from, &writer, limit)).unwrap_or(0);
    let written = match read {
        0 => 0,
        _ => to.try_io(Interest::WRITABLE, || transfer(&reader, to, read)).unwrap_or(0),
    };
    let mut unwritten = vec![0; read - written];
    reader.read_exact(&mut unwritten)?;
    PIPE.set(Some((reader, writer)));
    Ok(Spliced { written, unwritten: unwritten.into() })
}

fn transfer(from: impl AsFd, to: impl AsFd, limit: usize) -> io::Result<usize> {
    Ok(fcntl::splice(from, None, to, None, limit, SpliceFFlags::SPLICE_F_NONBLOCK)?)
}

fn open_pipe() -> Option<(PipeReader, PipeWriter)> {
    let pipe = io::pipe().ok()?;
    // A smaller pipe only needs more calls.
    let _ = fcntl::fcntl(&pipe.0, FcntlArg::F_SETPIPE_SZ(PIPE_CAPACITY_BYTES));
    Some(pipe)
}
