//! An HTTP/1.1 connection to an instance. It has no task of its own: waiting for the response also sends the request.
//!
//! Invariant: a connection is reused only if its request was sent completely and exactly one response was received, so
//! no client can receive bytes that belong to another request.

use std::{
    io,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use hyper::{
    Method, Request, Response,
    body::{Frame, SizeHint},
};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;

use crate::{
    http1::{self, BodyDecoder, MessageWriter, ResponseHead, WriteError},
    request_body::RequestBody,
    transport::{
        instance_stream::InstanceStream,
        splice::{Spliced, splice},
    },
};

pub(crate) struct Http1Connection {
    stream: InstanceStream,
    pub(super) server_name: Option<ServerName<'static>>,
    received: Bytes,
    /// The unsent part of the request. An instance may respond while it is still receiving.
    sending: Option<(MessageWriter, RequestBody)>,
    decoder: BodyDecoder,
    keeps_alive: bool,
}

impl Http1Connection {
    pub(super) fn new(stream: InstanceStream, server_name: Option<ServerName<'static>>) -> Box<Self> {
        Box::new(Self {
            stream,
            server_name,
            received: Bytes::new(),
            sending: None,
            decoder: BodyDecoder::Done,
            keeps_alive: true,
        })
    }

    /// Whether the connection appears able to take a request.
    pub(super) fn is_usable(&mut self) -> bool {
        self.keeps_alive
            && self.sending.is_none()
            && self.is_done()
            && self.received.is_empty()
            && self.stream.is_quiet()
    }

    pub(super) fn start_request<B>(&mut self, head: &Request<B>, body: RequestBody) {
        self.sending = Some((MessageWriter::request(head, &body), body));
    }

    pub(super) fn poll_head(
        &mut self,
        method: &Method,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Response<()>>> {
        self.continue_sending(context)?;
        while ready!(http1::poll_receive(&mut self.stream, &mut self.received, context))? {
            if let Some(head) = http1::take_response_head(&mut self.received, method)? {
                let ResponseHead { response, decoder, keeps_alive } = head;
                self.decoder = decoder;
                self.keeps_alive &= keeps_alive;
                return Poll::Ready(Ok(response));
            }
        }
        Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()))
    }

    pub(super) fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.continue_sending(context)?;
        loop {
            let frame = self.decoder.take_frame(&mut self.received)?;
            if frame.is_some() || self.is_done() {
                return Poll::Ready(frame.map(Ok));
            }
            if !ready!(http1::poll_receive(&mut self.stream, &mut self.received, context))? {
                self.decoder.end_at_close()?;
            }
        }
    }

    /// Writes the next bytes of a plaintext body of known length directly to the client. Returns their number.
    pub(crate) fn splice_to(&mut self, client: &TcpStream, context: &mut Context<'_>) -> io::Result<usize> {
        let (InstanceStream::Plain(stream), BodyDecoder::Length(left), [], None) =
            (&self.stream, self.decoder, &self.received[..], &self.sending)
        else {
            return Ok(0);
        };
        let Spliced { written, unwritten } = splice(stream.socket(), client, left, context)?;
        (self.decoder, self.received) = (BodyDecoder::with_length(left - written as u64), unwritten);
        Ok(written)
    }

    pub(super) fn socket(&self) -> &TcpStream {
        self.stream.socket()
    }

    pub(super) fn is_done(&self) -> bool {
        self.decoder == BodyDecoder::Done
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        self.decoder.size_hint()
    }

    /// Returns the stream after status 101, and the bytes of the new protocol that were already read.
    pub(crate) fn into_upgraded(self) -> (InstanceStream, Bytes) {
        (self.stream, self.received)
    }

    fn continue_sending(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some((writer, body)) = &mut self.sending else { return Ok(()) };
        let Poll::Ready(written) = writer.poll_write(body, &mut self.stream, context) else { return Ok(()) };
        self.sending = None;
        self.keeps_alive &= written.is_ok();
        match written {
            Err(WriteError::Body(error)) => Err(error),
            // An instance that rejects an upload may have responded before it closed the connection.
            Err(WriteError::Connection) | Ok(()) => Ok(()),
        }
    }
}
