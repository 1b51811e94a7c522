//! Reads and writes HTTP/1.1 messages without per-connection buffers, channels or tasks.
//!
//! Invariant: framing is never copied from one connection to another. Every message is parsed into a head and a body,
//! and `writer` derives the framing from the body that it sends. A receiver therefore cannot disagree with the balancer
//! about where a message ends.
//!
//! `tests/fuzz` includes this module, so it must not use the rest of the crate.

mod body_decoder;
mod fields;
mod heads;
mod writer;

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use hyper::header::HeaderValue;
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;

pub(crate) use self::{
    body_decoder::BodyDecoder,
    heads::{ResponseHead, asks_to_close, take_response_head, take_simple_request},
    writer::{MessageWriter, WriteError},
};

/// Maximum size of a message head. A larger request gets status 431.
pub(crate) const MAX_HEAD_BYTES: u32 = 64 << 10;
/// A response that deletes many cookies can exceed the usual 100 headers. Only then are this many slots allocated.
pub(crate) const MAX_RESPONSE_HEADERS: usize = 1_000;
/// Large reads save system calls, but a slow client holds one until it has received it.
const READ_BYTES: usize = 128 << 10;
/// Smaller pieces are copied, and larger ones are passed on in their buffer.
const COPIED_BYTES: usize = 16 << 10;

thread_local! {
    /// Shared by all connections of a thread, so that a waiting connection holds no buffer.
    static READ_BUFFER: RefCell<BytesMut> = RefCell::default();
}

/// Appends the available bytes to `received`. Returns false at the end of the stream.
pub(crate) fn poll_receive(
    stream: &mut (impl AsyncRead + Unpin),
    received: &mut Bytes,
    context: &mut Context<'_>,
) -> Poll<io::Result<bool>> {
    READ_BUFFER.with_borrow_mut(|buffer| {
        // Allocates only if the last large piece is still in use.
        buffer.reserve(READ_BYTES);
        let count = ready!(poll_read_buf(Pin::new(stream), context, buffer))?;
        *received = if received.is_empty() && count > COPIED_BYTES {
            buffer.split().freeze()
        } else {
            [&received[..], &buffer[..]].concat().into()
        };
        buffer.clear();
        Poll::Ready(Ok(count > 0))
    })
}

/// Removes and returns the first bytes. Unlike [`Bytes::split_to`], it guarantees that an empty rest holds no memory.
fn take_front(received: &mut Bytes, count: usize) -> Bytes {
    if count == received.len() { std::mem::take(received) } else { received.split_to(count) }
}

/// Whether a comma-separated list contains this word.
pub(crate) fn lists(value: &HeaderValue, word: &str) -> bool {
    value.to_str().is_ok_and(|text| text.split(',').any(|part| part.trim().eq_ignore_ascii_case(word)))
}

fn invalid(part: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid HTTP/1.1 {part}"))
}

#[cfg(test)]
mod tests;
