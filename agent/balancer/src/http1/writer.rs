//! Writes one message. A head and a short body take one system call, and large pieces are not copied.
//!
//! Invariant: the framing headers describe the body that is written, whatever the original head declared. A body that
//! fails, or differs from its announced length, fails the write.

use std::{
    io::{self, IoSlice, Write as _},
    pin::Pin,
    task::{Context, Poll, ready},
    time::SystemTime,
};

use bytes::{Buf, Bytes};
use httpdate::HttpDate;
use hyper::{
    HeaderMap, Method, Request, Response,
    body::{Body, Frame},
    ext::ReasonPhrase,
    header::{self, HeaderName, HeaderValue},
};
use tokio::io::AsyncWrite;

use super::{COPIED_BYTES, heads::forbids_body, invalid, lists, take_front};

/// Enough for most heads.
const HEAD_BYTES: usize = 512;
/// Fields that a receiver needs before the body (RFC 9110, 6.5.1).
const NOT_IN_TRAILERS: [&str; 12] = [
    "authorization",
    "cache-control",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "host",
    "max-forwards",
    "set-cookie",
    "te",
    "trailer",
    "transfer-encoding",
];

#[derive(Debug)]
pub(crate) enum WriteError {
    Body(io::Error),
    /// The receiver has closed the connection.
    Connection,
}

pub(crate) struct MessageWriter {
    /// The unwritten bytes are `copied`, then `large`, then `chunk_end`.
    copied: Vec<u8>,
    large: Bytes,
    chunk_end: &'static [u8],
    /// The number of bytes still expected from the body; `None` = it is chunked and has not ended.
    left: Option<u64>,
    /// The `Trailer` headers. Other trailers are dropped.
    announced: Vec<HeaderValue>,
}

impl MessageWriter {
    pub(crate) fn request<B>(head: &Request<B>, body: &impl Body) -> Self {
        // Many servers do not expect chunks after GET or HEAD, and would read them as the next request. The caller
        // buffers such a body, so that its length is known.
        let is_bodiless = matches!(*head.method(), Method::GET | Method::HEAD);
        let mut writer = Self::new(length(body).or(is_bodiless.then_some(0)));
        writer.push([head.method().as_str().as_bytes(), b" ", head.uri().path().as_bytes()]);
        if let Some(query) = head.uri().query() {
            writer.push([b"?", query.as_bytes()]);
        }
        writer.push([b" HTTP/1.1\r\n"]);
        if writer.push_headers(head.headers()).is_some() || writer.left != Some(0) {
            writer.push_framing(writer.left);
        }
        if writer.left.is_none() {
            writer.announced.extend(head.headers().get_all(header::TRAILER).iter().cloned());
        }
        writer.push([b"\r\n"]);
        writer
    }

    /// For an HTTP/1.1 client that has not requested trailers. `is_head`: its request's method was HEAD.
    pub(crate) fn response(response: &Response<impl Body>, is_head: bool) -> Self {
        let (status, length) = (response.status(), length(response.body()));
        let has_body = !is_head && !forbids_body(status);
        let mut writer = Self::new(if has_body { length } else { Some(0) });
        let reason = response.extensions().get().map(ReasonPhrase::as_bytes);
        let reason = reason.unwrap_or(status.canonical_reason().unwrap_or_default().as_bytes());
        writer.push([b"HTTP/1.1 ", status.as_str().as_bytes(), b" ", reason, b"\r\n"]);
        match writer.push_headers(response.headers()) {
            Some(declared) if is_head => writer.push_field(&header::CONTENT_LENGTH, declared),
            _ if has_body || (is_head && length > Some(0)) => writer.push_framing(length),
            _ => {}
        }
        if !response.headers().contains_key(header::DATE) {
            let _ = write!(writer.copied, "date: {}\r\n", HttpDate::from(SystemTime::now()));
        }
        writer.push([b"\r\n"]);
        writer
    }

    fn new(left: Option<u64>) -> Self {
        Self {
            copied: Vec::with_capacity(HEAD_BYTES),
            large: Bytes::new(),
            chunk_end: b"",
            left,
            announced: Vec::new(),
        }
    }

    /// Writes the rest of the message. Whenever the body pauses, everything before is flushed.
    pub(crate) fn poll_write<B>(
        &mut self,
        body: &mut B,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<Result<(), WriteError>>
    where
        B: Body<Data = Bytes, Error: Into<io::Error>> + Unpin,
    {
        self.poll_write_with(body, stream, context, |_, _, _| Ok(0))
    }

    /// Like [`Self::poll_write`], but `bypass` may write parts of a body of known length, and returns their size.
    pub(crate) fn poll_write_with<B, S>(
        &mut self,
        body: &mut B,
        stream: &mut S,
        context: &mut Context<'_>,
        bypass: impl Fn(&mut B, &mut S, &mut Context<'_>) -> io::Result<usize>,
    ) -> Poll<Result<(), WriteError>>
    where
        B: Body<Data = Bytes, Error: Into<io::Error>> + Unpin,
        S: AsyncWrite + Unpin,
    {
        loop {
            while let (Some(left @ 1..), [], []) = (self.left, &self.copied[..], &self.large[..])
                && let count @ 1.. = bypass(body, stream, context).map_err(WriteError::Body)?
            {
                let left =
                    left.checked_sub(count as u64).ok_or_else(|| WriteError::Body(invalid("body length")))?;
                self.left = Some(left);
            }
            let gathered = self.poll_gather(body, context);
            let flushed = self.poll_flush(stream, context);
            let is_paused = gathered.map_err(WriteError::Body)?.is_pending();
            ready!(flushed).map_err(|_| WriteError::Connection)?;
            if is_paused {
                return Poll::Pending;
            }
            if self.left == Some(0) {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Takes frames until the body ends, or until there is enough for one write.
    fn poll_gather<B>(&mut self, body: &mut B, context: &mut Context<'_>) -> Poll<io::Result<()>>
    where
        B: Body<Data = Bytes, Error: Into<io::Error>> + Unpin,
    {
        while self.left != Some(0)
            && self.copied.len() < COPIED_BYTES
            && self.large.is_empty()
            && self.chunk_end.is_empty()
        {
            let frame = ready!(Pin::new(&mut *body).poll_frame(context)).transpose().map_err(Into::into)?;
            match frame.map(Frame::into_data) {
                Some(Ok(data)) => self.push_data(data)?,
                _ if self.left.is_some() => return Poll::Ready(Err(invalid("body length"))),
                Some(Err(frame)) => self.push_last_chunk(frame.trailers_ref()),
                None => self.push_last_chunk(None),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut stream = Pin::new(stream);
        loop {
            let count = ready!(match [&self.copied[..], &self.large[..], self.chunk_end] {
                [[], [], []] => return stream.poll_flush(context),
                [only, [], []] | [[], only, []] => stream.as_mut().poll_write(context, only),
                parts => stream.as_mut().poll_write_vectored(context, &parts.map(IoSlice::new)),
            })?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let copied = count.min(self.copied.len());
            let large = (count - copied).min(self.large.len());
            self.copied.drain(..copied);
            take_front(&mut self.large, large);
            self.chunk_end.advance(count - copied - large);
        }
    }

    fn push_data(&mut self, data: Bytes) -> io::Result<()> {
        let chunk_end: &[u8] = match &mut self.left {
            // An empty chunk would end the body.
            _ if data.is_empty() => b"",
            Some(left) => {
                *left = left.checked_sub(data.len() as u64).ok_or_else(|| invalid("body length"))?;
                b""
            }
            None => {
                write!(self.copied, "{:X}\r\n", data.len())?;
                b"\r\n"
            }
        };
        if data.len() < COPIED_BYTES {
            self.push([&data, chunk_end]);
        } else {
            (self.large, self.chunk_end) = (data, chunk_end);
        }
        Ok(())
    }

    fn push_last_chunk(&mut self, trailers: Option<&HeaderMap>) {
        self.push([b"0\r\n"]);
        for (name, value) in trailers.into_iter().flatten() {
            let is_announced = self.announced.iter().any(|line| lists(line, name.as_str()));
            if is_announced && !NOT_IN_TRAILERS.contains(&name.as_str()) {
                self.push_field(name, value);
            }
        }
        self.push([b"\r\n"]);
        self.left = Some(0);
    }

    /// Omits the framing headers, and returns the omitted `Content-Length`.
    fn push_headers<'a>(&mut self, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
        let mut declared = None;
        for (name, value) in headers {
            match *name {
                header::CONTENT_LENGTH => declared = Some(value),
                header::TRANSFER_ENCODING => {}
                _ => self.push_field(name, value),
            }
        }
        declared
    }

    fn push_framing(&mut self, length: Option<u64>) {
        match length {
            Some(length) => drop(write!(self.copied, "content-length: {length}\r\n")),
            None => self.push([b"transfer-encoding: chunked\r\n"]),
        }
    }

    fn push_field(&mut self, name: &HeaderName, value: &HeaderValue) {
        self.push([name.as_ref(), b": ", value.as_bytes(), b"\r\n"]);
    }

    #[inline]
    fn push<const N: usize>(&mut self, parts: [&[u8]; N]) {
        for part in parts {
            self.copied.extend_from_slice(part);
        }
    }
}

fn length(body: &impl Body) -> Option<u64> {
    if body.is_end_stream() { Some(0) } else { body.size_hint().exact() }
}
