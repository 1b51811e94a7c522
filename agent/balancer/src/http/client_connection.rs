//! Serves a client's connection: reads its requests, writes the responses, and closes it when it is idle.
//!
//! Simple HTTP/1.1 requests are read directly. At the first other one, hyper takes over the connection with all unread
//! bytes, and returns it once it is idle. Both pass their requests to [`respond`].

use std::{
    convert::Infallible,
    future::poll_fn,
    net::SocketAddr,
    ops::ControlFlow::{self, Break, Continue},
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::FutureExt;
use hyper::{
    Method, Request, Response, StatusCode,
    body::Incoming,
    header::{CONNECTION, EXPECT, HeaderValue},
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{io::AsyncWriteExt, time};

use super::{
    coarse_timer::{HeadTimer, QUIET},
    error_response::ResponseFormat,
    respond,
};
use crate::{
    connection_permit::ConnectionPermit,
    connection_pool::ConnectionPool,
    headers::ClientIdentity,
    http1::{MAX_HEAD_BYTES, MessageWriter, asks_to_close},
    request_body::{ClientBody, unread::IncomingBody},
    response_body::ResponseBody,
    shared_port::PortOwner,
    transport::{
        client_stream::ClientStream,
        idle_connections::{ConnectionActivity, IdleState, OpenRequests, until_idle, until_unused},
        local_executor::LocalExecutor,
    },
};

/// Timeout for a request head, counted from the first byte of the connection or the end of the previous response.
const HEAD_WITHIN: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 60 });
/// Maximum number of concurrent requests on one HTTP/2 connection.
const MAX_STREAMS: u32 = 250;
/// Flow control windows: how much a client may send per round trip, and how far ahead of a slow instance. A request may
/// have as much in flight as Linux allows a TCP sender by default (`tcp_wmem`).
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// gRPC streams may be blocked for long, and dozens of them must not block the others. h2 also closes a connection on
/// which too many small messages wait, relative to the connection window.
const H2C_STREAM_WINDOW: u32 = CONNECTION_WINDOW / 64;
/// Maximum number of bytes buffered per request for a slow client.
const SEND_BUFFER: usize = 64 << 10;

/// One client's connection.
pub(super) struct HttpClientConnection {
    pub(super) owner: PortOwner,
    /// It speaks HTTP/1.1, so its task runs at least every [`QUIET`].
    pub(super) is_watched: bool,
    pub(super) client: ClientIdentity,
    pub(super) pool: Rc<ConnectionPool>,
    pub(super) activity: ConnectionActivity,
    pub(super) requests: OpenRequests,
    /// The gRPC calls that keep the connection open while it is silent.
    pub(super) calls: OpenRequests,
    /// Shared, because an upgraded connection keeps the permit after HTTP handling has finished.
    pub(super) permit: Rc<ConnectionPermit>,
}

/// Serves one client's connection until either side closes it, or until the port is closed and all requests are
/// answered.
pub(crate) async fn serve(
    mut stream: ClientStream,
    peer: SocketAddr,
    owner: PortOwner,
    pool: Rc<ConnectionPool>,
    permit: Rc<ConnectionPermit>,
) {
    let h2 = tokio::select! {
        spoken = time::timeout(HEAD_WITHIN, stream.is_h2()) => spoken,
        () = permit.last_call() => return,
    };
    let Ok(Ok(is_h2)) = h2 else { return };
    let activity = stream.activity();
    let client = ClientIdentity::of(peer, stream.has_tls());
    let (requests, calls) = (OpenRequests::default(), OpenRequests::default());
    let is_watched = !is_h2;
    let connection =
        Rc::new(HttpClientConnection { owner, is_watched, client, pool, activity, requests, calls, permit });
    // Boxed, so that an HTTP/1.1 connection does not pay for the memory of HTTP/2.
    let ended = match is_h2 {
        true => Box::pin(serve_h2(stream, &connection)).await,
        false => serve_h1(stream, &connection).await,
    };
    if let Err(error) = ended {
        tracing::debug!(error = &error as &dyn std::error::Error, %peer, "client connection closed");
    }
}

async fn serve_h2(stream: ClientStream, connection: &Rc<HttpClientConnection>) -> hyper::Result<()> {
    let service = service_fn(|request| respond_to_hyper(Rc::clone(connection), request));
    let window =
        if connection.owner.may_reach_h2c(stream.server_name()) { H2C_STREAM_WINDOW } else { STREAM_WINDOW };
    let serving = http2::Builder::new(LocalExecutor)
        .timer(TokioTimer::new())
        .initial_stream_window_size(window)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(MAX_STREAMS)
        .max_send_buf_size(SEND_BUFFER)
        .max_header_list_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let (mut serving, mut still) =
        (pin!(serving), pin!(until_unused(&connection.activity, &connection.calls, connection.owner.idle())));
    tokio::select! {
        biased;
        ended = &mut serving => return ended,
        () = &mut still => return Ok(()),
        () = connection.permit.closing() => serving.as_mut().graceful_shutdown(),
    }
    tokio::select! {
        ended = serving => ended,
        () = still => Ok(()),
    }
}

/// Why [`serve_simple_requests`] returned.
enum Interruption {
    NotSimple,
    Idle,
    Close,
}

async fn serve_h1(mut stream: ClientStream, connection: &Rc<HttpClientConnection>) -> hyper::Result<()> {
    loop {
        let Break(interruption) = serve_simple_requests(&mut stream, connection).await;
        match interruption {
            Interruption::NotSimple => match Box::pin(serve_with_hyper(stream, connection)).await? {
                Some(idle) => stream = idle,
                None => return Ok(()),
            },
            Interruption::Idle => {}
            Interruption::Close => break,
        }
        let has_more = tokio::select! {
            biased;
            more = time::timeout(connection.owner.keep_alive_timeout(), stream.has_more()) => more == Ok(true),
            () = connection.permit.last_call() => false,
        };
        if !has_more {
            break;
        }
    }
    // Complete responses have been flushed, so there is no reason to wait for a client that does not read.
    let _ = stream.shutdown().now_or_never();
    Ok(())
}

async fn serve_simple_requests(
    stream: &mut ClientStream,
    connection: &Rc<HttpClientConnection>,
) -> ControlFlow<Interruption, Infallible> {
    let (mut idleness, mut last_call) = (pin!(connection.until_idle()), pin!(connection.permit.last_call()));
    // Boxed, so that a connection with occasional requests does not keep the memory of one.
    Box::pin(serve_simple_request(stream, connection, idleness.as_mut())).await?;
    until_next_request(stream, idleness.as_mut(), last_call.as_mut()).await?;
    // A busy connection keeps it, because it is too large for the allocator's fast path.
    Box::pin(async {
        loop {
            serve_simple_request(stream, connection, idleness.as_mut()).await?;
            until_next_request(stream, idleness.as_mut(), last_call.as_mut()).await?;
        }
    })
    .await
}

async fn serve_simple_request(
    stream: &mut ClientStream,
    connection: &Rc<HttpClientConnection>,
    idleness: Pin<&mut impl Future<Output = IdleState>>,
) -> ControlFlow<Interruption> {
    let Some(mut request) = stream.take_simple_request().map(|request| request.map(ClientBody::Complete))
    else {
        return Break(Interruption::NotSimple);
    };
    tokio::select! {
        biased;
        keeps_alive = respond_directly(stream, connection, &mut request) => {
            if keeps_alive { Continue(()) } else { Break(Interruption::Close) }
        }
        _ = idleness => Break(Interruption::Close),
    }
}

async fn until_next_request(
    stream: &mut ClientStream,
    idleness: Pin<&mut impl Future<Output = IdleState>>,
    last_call: Pin<&mut impl Future<Output = ()>>,
) -> ControlFlow<Interruption> {
    tokio::select! {
        biased;
        has_more = stream.has_more() => if has_more { Continue(()) } else { Break(Interruption::Close) },
        idle = idleness => Break(match idle {
            IdleState::BetweenRequests => Interruption::Idle,
            IdleState::TimedOut => Interruption::Close,
        }),
        () = last_call => Break(Interruption::Close),
    }
}

/// Returns whether the connection can carry another request.
async fn respond_directly(
    stream: &mut ClientStream,
    connection: &Rc<HttpClientConnection>,
    request: &mut Request<ClientBody>,
) -> bool {
    let _busy = connection.requests.begin();
    let (is_head, is_last) = (request.method() == Method::HEAD, asks_to_close(request.headers()));
    let response = {
        let mut responding = pin!(respond(connection, request));
        while_connected(stream, |_, context| responding.as_mut().poll(context)).await
    };
    let Some(mut response) = response else { return false };
    let is_last = is_last || response.status().is_informational() || connection.permit.is_closing();
    if is_last {
        announce_close(&mut response);
    }
    let (mut writer, mut body) = (MessageWriter::response(&response, is_head), response.into_body());
    let written = while_connected(stream, |stream, context| {
        writer.poll_write_with(&mut body, stream, context, |body, stream, context| {
            stream.write_plain(|socket| body.splice_to(socket, context))
        })
    })
    .await;
    matches!(written, Some(Ok(()))) && !is_last
}

/// Polls `work` until it is ready. Returns `None` if the client disconnects first, so that its request is abandoned.
fn while_connected<T>(
    stream: &mut ClientStream,
    mut work: impl FnMut(&mut ClientStream, &mut Context<'_>) -> Poll<T>,
) -> impl Future<Output = Option<T>> {
    poll_fn(move |context| match work(stream, context) {
        Poll::Pending if stream.poll_has_more(context) == Poll::Ready(false) => Poll::Ready(None),
        polled => polled.map(Some),
    })
}

/// Returns the stream once it is idle, which frees hyper's buffers; `None` = it was closed or upgraded.
async fn serve_with_hyper(
    stream: ClientStream,
    connection: &Rc<HttpClientConnection>,
) -> hyper::Result<Option<ClientStream>> {
    let service = service_fn(|request| respond_to_hyper(Rc::clone(connection), request));
    let mut serving = http1::Builder::new()
        .max_buf_size(MAX_HEAD_BYTES as usize)
        .timer(HeadTimer)
        .header_read_timeout(HEAD_WITHIN)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut idleness = pin!(connection.until_idle());
    tokio::select! {
        biased;
        ended = &mut serving => return ended.map(|()| None),
        idle = &mut idleness => if idle == IdleState::TimedOut {
            return Ok(None);
        },
        () = connection.permit.last_call() => {
            Pin::new(&mut serving).graceful_shutdown();
            return tokio::select! {
                ended = serving => ended.map(|()| None),
                _ = idleness => Ok(None),
            };
        }
    }
    Ok(serving.into_parts().map(|parts| {
        let mut stream = parts.io.into_inner();
        stream.put_back(&parts.read_buf);
        stream
    }))
}

/// Boxed, because hyper and tokio move the future several times.
fn respond_to_hyper(
    connection: Rc<HttpClientConnection>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> {
    // A gRPC client expects its stream to be reset when the call ends.
    let discards = connection.is_watched || ResponseFormat::of(&request) != ResponseFormat::Grpc;
    let (head, body) = request.into_parts();
    let (body, unread) = IncomingBody::new(body, discards);
    let mut request = Request::from_parts(head, ClientBody::Streamed(body));
    Box::pin(async move {
        let busy = connection.requests.begin();
        let mut response = respond(&connection, &mut request).await;
        // Over HTTP/2, hyper would send the body of the balancer's own response.
        if !connection.is_watched
            && request.method() == Method::HEAD
            && let ResponseBody::Line(line) = response.body_mut()
        {
            *line = None;
        }
        *request.body_mut() = ClientBody::default();
        let unread = unread.filter(|_| response.status() != StatusCode::REQUEST_TIMEOUT);
        // A client that waited for `100 Continue` may or may not send the body, so no request can follow.
        let is_last = (unread.is_some_and(|unread| unread.discard(busy))
            && request.headers().contains_key(EXPECT))
            || connection.permit.is_closing();
        if connection.is_watched && is_last && !response.status().is_informational() {
            announce_close(&mut response);
        }
        Ok(response)
    })
}

/// Without this header, the client's next request could meet a closed connection.
fn announce_close(response: &mut Response<ResponseBody>) {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
}

impl HttpClientConnection {
    fn until_idle(&self) -> impl Future<Output = IdleState> {
        until_idle(&self.activity, &self.requests, QUIET, self.owner.idle())
    }
}
