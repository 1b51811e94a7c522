//! Streams a response body to the client.
//!
//! Invariant: nothing is buffered. The lease on the endpoint is held until the last byte, and only then does the
//! connection return to the pool.

use std::{
    convert::Infallible,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use super::{
    access_log::Record,
    connection_pool::{ConnectionPool, RequestSender},
    idle_connections::OpenRequest,
    request_body::data,
    service_port::LeasedEndpoint,
};

/// The body of a response: from an instance, or a line of the balancer itself.
pub(crate) enum ResponseBody {
    Streamed(Streamed),
    Line(Option<Bytes>),
    Logged(Box<Logged>),
}

/// For services with an access log, whose line is written when the response ends.
pub(crate) struct Logged {
    body: ResponseBody,
    record: Box<Record>,
    is_done: bool,
}

/// A response from an instance.
pub(crate) struct Streamed {
    body: Incoming,
    /// `None` = the response has ended.
    in_use: Option<InUse>,
}

pub(crate) struct InUse {
    pub(crate) held: LeasedEndpoint,
    /// `None` = the connection will not be used again.
    pub(crate) sender: Option<RequestSender>,
    pub(crate) pool: Rc<ConnectionPool>,
    /// The client's request counts as open until the response ends.
    pub(crate) _busy: OpenRequest,
}

impl InUse {
    fn give_back(self) {
        if let Some(sender) = self.sender {
            self.pool.give_back(self.held.endpoint().address, sender);
        }
    }
}

impl ResponseBody {
    pub(crate) fn streamed(body: Incoming, in_use: InUse) -> Self {
        let mut streamed = Streamed { body, in_use: Some(in_use) };
        streamed.end_if_passed();
        Self::Streamed(streamed)
    }

    /// Attaches the line of the access log, if there is one.
    pub(crate) fn logged(self, record: Option<Box<Record>>) -> Self {
        match record {
            Some(record) => Self::Logged(Box::new(Logged { body: self, record, is_done: false })),
            None => self,
        }
    }

    pub(crate) fn line(text: impl Into<Bytes>) -> Self {
        Self::Line(Some(text.into()))
    }
}

impl Drop for Logged {
    fn drop(&mut self) {
        if !self.is_done && !self.body.is_end_stream() {
            self.record.error.get_or_insert_with(|| {
                "the client closed the connection before the end of the response".to_owned()
            });
        }
    }
}

impl Logged {
    fn pass(
        &mut self,
        frame: Poll<Option<Result<Frame<Bytes>, hyper::Error>>>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.record.sent(data(&frame).unwrap_or(0));
        match &frame {
            Poll::Ready(None) => self.is_done = true,
            Poll::Ready(Some(Err(_))) => {
                self.record.error =
                    Some("the instance closed the connection before the end of its response".to_owned());
            }
            Poll::Ready(Some(Ok(_))) | Poll::Pending => {}
        }
        frame
    }
}

impl Streamed {
    /// Returns the next piece. A connection of HTTP/1.1 has no task, so it is polled here when no piece is ready.
    fn next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut body = Pin::new(&mut self.body);
        let Some(RequestSender::Http1(driven)) =
            self.in_use.as_mut().and_then(|in_use| in_use.sender.as_mut())
        else {
            return body.poll_frame(context);
        };
        // Pieces arrive only through the connection, which wakes this task when it is polled below.
        let mut nobody = Context::from_waker(Waker::noop());
        let frame = body.as_mut().poll_frame(&mut nobody);
        if frame.is_ready() {
            return frame;
        }
        driven.drive(context);
        body.poll_frame(&mut nobody)
    }

    fn end_if_passed(&mut self) {
        if self.body.is_end_stream()
            && let Some(in_use) = self.in_use.take()
        {
            in_use.give_back();
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match self.get_mut() {
            Self::Line(line) => Poll::Ready(line.take().map(|line| Ok(Frame::data(line)))),
            Self::Logged(logged) => {
                let frame = Pin::new(&mut logged.body).poll_frame(context);
                logged.pass(frame)
            }
            Self::Streamed(streamed) => {
                let frame = streamed.next(context);
                if let (Some(in_use), Some(bytes)) = (&streamed.in_use, data(&frame)) {
                    in_use.held.load().sent(bytes);
                }
                match &frame {
                    Poll::Ready(Some(Ok(_))) => streamed.end_if_passed(),
                    Poll::Ready(None) => {
                        if let Some(in_use) = streamed.in_use.take() {
                            in_use.give_back();
                        }
                    }
                    // A broken connection is not used again.
                    Poll::Ready(Some(Err(_))) => streamed.in_use = None,
                    Poll::Pending => {}
                }
                frame
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Streamed(streamed) => streamed.body.is_end_stream(),
            Self::Line(line) => line.is_none(),
            Self::Logged(logged) => logged.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Streamed(streamed) => streamed.body.size_hint(),
            Self::Line(line) => SizeHint::with_exact(line.as_ref().map_or(0, |line| line.len() as u64)),
            Self::Logged(logged) => logged.body.size_hint(),
        }
    }
}

/// The balancer always responds, so there is no error.
pub(crate) type Answer = Result<hyper::Response<ResponseBody>, Infallible>;
