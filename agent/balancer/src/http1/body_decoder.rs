//! Removes the framing from a response body (RFC 9112, 6 and 7.1).

use std::io;

use bytes::Bytes;
use httparse::Status;
use hyper::body::{Frame, SizeHint};

use super::{fields, invalid, take_front};

/// Maximum size of a chunk's size line, and of all trailers. The same limit as in hyper.
const MAX_FRAMING_BYTES: usize = 16 << 10;

/// What comes next. The numbers count the remaining bytes and are never zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyDecoder {
    Length(u64),
    ChunkSize,
    Chunk(u64),
    ChunkEnd,
    Trailers,
    UntilClose,
    Done,
}

impl BodyDecoder {
    pub(crate) const fn with_length(length: u64) -> Self {
        if length == 0 { Self::Done } else { Self::Length(length) }
    }

    pub(crate) fn size_hint(self) -> SizeHint {
        match self {
            Self::Length(left) => SizeHint::with_exact(left),
            Self::Done => SizeHint::with_exact(0),
            _ => SizeHint::default(),
        }
    }

    /// Removes the next frame. Returns `None` if the body is done, or if more bytes are needed.
    pub(crate) fn take_frame(&mut self, received: &mut Bytes) -> io::Result<Option<Frame<Bytes>>> {
        while !received.is_empty() {
            match *self {
                Self::Done => break,
                Self::UntilClose => return Ok(Some(Frame::data(std::mem::take(received)))),
                Self::Length(left) | Self::Chunk(left) => {
                    let count = received.len().min(left.try_into().unwrap_or(usize::MAX));
                    *self = match (*self, left - count as u64) {
                        (Self::Length(_), left) => Self::with_length(left),
                        (_, 0) => Self::ChunkEnd,
                        (_, left) => Self::Chunk(left),
                    };
                    return Ok(Some(Frame::data(take_front(received, count))));
                }
                Self::ChunkSize => {
                    let Some(line) = take_through(received, b"\n")? else { break };
                    // httparse reads a line without digits as zero.
                    *self = match (line[0].is_ascii_hexdigit(), httparse::parse_chunk_size(&line)) {
                        (true, Ok(Status::Complete((_, 0)))) => Self::Trailers,
                        (true, Ok(Status::Complete((_, size)))) => Self::Chunk(size),
                        _ => return Err(invalid("chunk size")),
                    };
                }
                Self::ChunkEnd | Self::Trailers if received.starts_with(b"\r\n") => {
                    take_front(received, 2);
                    *self = if *self == Self::ChunkEnd { Self::ChunkSize } else { Self::Done };
                }
                Self::ChunkEnd if received.len() < 2 => break,
                Self::ChunkEnd => return Err(invalid("chunk")),
                Self::Trailers => {
                    let Some(section) = take_through(received, b"\r\n\r\n")? else { break };
                    let trailers = fields::trailers(&Bytes::copy_from_slice(&section));
                    let trailers = trailers.ok_or_else(|| invalid("trailers"))?;
                    *self = Self::Done;
                    return Ok(Some(Frame::trailers(trailers)));
                }
            }
        }
        Ok(None)
    }

    /// Ends the body because the connection has closed. Fails if that truncates it.
    pub(crate) fn end_at_close(&mut self) -> io::Result<()> {
        if *self != Self::UntilClose {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        *self = Self::Done;
        Ok(())
    }
}

/// Removes everything up to and including `end`. Returns `None` if that has not arrived yet.
fn take_through(received: &mut Bytes, end: &[u8]) -> io::Result<Option<Bytes>> {
    match received.windows(end.len()).take(MAX_FRAMING_BYTES).position(|window| window == end) {
        Some(at) => Ok(Some(take_front(received, at + end.len()))),
        None if received.len() < MAX_FRAMING_BYTES => Ok(None),
        None => Err(invalid("chunk framing")),
    }
}
