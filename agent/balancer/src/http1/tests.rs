//! Seeded differential tests against hyper: both must agree on what a message contains and where it ends.
//! `tests/fuzz` shares the comparison.

use std::{
    cell::RefCell,
    convert::Infallible,
    future::poll_fn,
    io::{self, Cursor},
};

use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body, Frame, Incoming},
    client,
    header::{CONTENT_LENGTH, TRANSFER_ENCODING},
    server,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use skein_common::random::SplitMix64;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const SEEDS: u64 = 10_000;
pub(crate) const REQUEST_LINES: &[&str] = &[
    "GET / HTTP/1.1",
    "POST /a?b=c HTTP/1.1",
    "HEAD /a%20? HTTP/1.1",
    "PUT //a#b HTTP/1.1",
    "\r\nPURGE /é HTTP/1.1",
    "GET / HTTP/1.0",
    "GET http://a/b HTTP/1.1",
    "CONNECT / HTTP/1.1",
];
pub(crate) const STATUS_LINES: &[&str] = &[
    "HTTP/1.1 200 OK",
    "HTTP/1.1 200",
    "HTTP/1.1 599 Custom",
    "HTTP/1.0 200 OK",
    "HTTP/1.1 204 No Content",
    "HTTP/1.1 304 Not Modified",
    "HTTP/1.1 103 Early Hints\r\ncontent-length: 5\r\n\r\nHTTP/1.1 200 OK",
];
const FIELDS: &[&str] = &[
    "Host: web",
    "x-a: 1",
    "X-A:\té ",
    "x-empty:",
    " folded",
    "Connection: close",
    "connection: a, Close",
    "connection: keep-alive",
    "connection: content-length",
    "Content-Length: 5",
    "content-length: 0",
    "content-length: 005",
    "content-length: +5",
    "content-length: 5, 5",
    "content-length: 5, 6",
    "content-length : 5",
    "content-length: 18446744073709551621",
    "Transfer-Encoding: chunked",
    "transfer-encoding: gzip, Chunked",
    "transfer-encoding: chunked, gzip",
    "transfer_encoding: chunked",
    "expect: 100-continue",
];
const ENDINGS: &[&str] = &[
    "\r\n",
    "\n",
    "content-length: 5\r\n\r\nhello",
    "content-length: 18\r\n\r\nGET / HTTP/1.1\r\n\r\n",
    "transfer-encoding: chunked\r\n\r\n2\r\nhe\r\n0A ;x=y\r\n0\r\n\r\nhello\r\n0\r\n\r\n",
    "transfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\nx-sum: 1\r\nx-b: 2\r\n\r\n",
];

/// Returns a message, and whether individual bytes of it were changed.
pub(crate) fn generate(random: &mut SplitMix64, first_lines: &[&str]) -> (Vec<u8>, bool) {
    const NOISE: &[u8] = b"\r\n\0\t\x0b :;,0f-\x7f\xff";
    let mut lines = vec![first_lines[random.index(first_lines.len())]];
    lines.extend((0..random.below(3)).map(|_| FIELDS[random.index(FIELDS.len())]));
    lines.push(ENDINGS[random.index(ENDINGS.len())]);
    let (mut bytes, mutations) = (lines.join("\r\n").into_bytes(), random.below(4).saturating_sub(1));
    for _ in 0..mutations {
        let (at, noise) = (random.index(bytes.len()), NOISE[random.index(NOISE.len())]);
        match random.below(3) {
            0 => bytes[at] = noise,
            1 => bytes.insert(at, noise),
            _ => drop(bytes.remove(at)),
        }
    }
    (bytes, mutations > 0)
}

/// A message without its framing.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Message {
    first_line: String,
    headers: HeaderMap,
    body: Bytes,
    trailers: Option<HeaderMap>,
}

impl Message {
    async fn read(first_line: String, mut headers: HeaderMap, body: impl Body) -> Option<Self> {
        headers.remove(CONTENT_LENGTH);
        headers.remove(TRANSFER_ENCODING);
        let body = body.collect().await.ok()?;
        Some(Self { first_line, headers, trailers: body.trailers().cloned(), body: body.to_bytes() })
    }

    async fn of_request(request: Request<impl Body>) -> Option<Self> {
        let (head, body) = request.into_parts();
        Self::read(format!("{} {} {:?}", head.method, head.uri, head.version), head.headers, body).await
    }

    async fn of_response(response: Response<impl Body>) -> Option<Self> {
        let (head, body) = response.into_parts();
        Self::read(head.status.to_string(), head.headers, body).await
    }
}

pub(crate) async fn requests_by_hyper(bytes: &[u8]) -> Vec<Message> {
    let requests = RefCell::new(Vec::new());
    let service = service_fn(|request: Request<Incoming>| async {
        let message = Message::of_request(request).await;
        requests.borrow_mut().extend(message);
        Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new()))
    });
    let stream = TokioIo::new(tokio::io::join(Cursor::new(bytes), tokio::io::sink()));
    let _ = server::conn::http1::Builder::new().half_close(true).serve_connection(stream, service).await;
    requests.take()
}

/// Returns the response and the bytes after it.
pub(crate) async fn response_by_hyper(bytes: &[u8], method: &Method) -> Option<(Message, Bytes)> {
    let (near, mut far) = tokio::io::duplex(1 << 20);
    let mut builder = client::conn::http1::Builder::new();
    builder.max_headers(MAX_RESPONSE_HEADERS);
    let (mut sender, mut connection) = builder.handshake(TokioIo::new(near)).await.unwrap();
    let response =
        sender.send_request(Request::builder().method(method).body(Empty::<Bytes>::new()).unwrap());
    let (message, rest, ()) = tokio::join!(
        async { Message::of_response(response.await.ok()?).await },
        async move {
            let _ = (&mut connection).await;
            connection.into_parts().read_buf
        },
        async {
            far.read_u8().await.unwrap();
            far.write_all(bytes).await.unwrap();
            far.shutdown().await.unwrap();
        }
    );
    Some((message?, rest))
}

/// Like [`response_by_hyper`], for bytes that arrive in pieces of this size.
pub(crate) async fn response_by_balancer(
    bytes: &[u8],
    method: &Method,
    size: usize,
) -> Option<(Message, Bytes)> {
    let (mut pieces, mut received, mut frames) = (bytes.chunks(size), Bytes::new(), Vec::new());
    let mut receive =
        |received: &mut Bytes| pieces.next().map(|piece| *received = [received, piece].concat().into());
    let ResponseHead { response, mut decoder, .. } = loop {
        receive(&mut received)?;
        if let Some(head) = take_response_head(&mut received, method).ok()? {
            break head;
        }
    };
    while decoder != BodyDecoder::Done {
        if let Some(frame) = decoder.take_frame(&mut received).ok()? {
            frames.push(io::Result::Ok(frame));
        } else if decoder != BodyDecoder::Done && receive(&mut received).is_none() {
            decoder.end_at_close().ok()?;
        }
    }
    while receive(&mut received).is_some() {}
    Some((Message::of_response(response.map(|()| StreamBody::new(stream::iter(frames)))).await?, received))
}

/// Returns what is written to a stream that accepts `capacity` bytes at a time, and whether the write succeeded.
async fn written(
    mut writer: MessageWriter,
    body: impl Body<Data = Bytes> + Unpin,
    capacity: usize,
) -> (Vec<u8>, bool) {
    let ((mut near, mut far), mut bytes) = (tokio::io::duplex(capacity), Vec::new());
    let mut body = body.map_err(|_| io::Error::other("broken"));
    let writing = poll_fn(move |context| writer.poll_write(&mut body, &mut near, context));
    let (result, _) = tokio::join!(writing, far.read_to_end(&mut bytes));
    (bytes, result.is_ok())
}

/// The balancer reads the first `arrived` bytes, and leaves the rest to hyper. Returns the number of simple requests.
pub(crate) async fn compare_requests(sent: &Bytes, arrived: usize) -> u64 {
    let (mut received, mut requests, mut forwarded) = (sent.slice(..arrived), Vec::new(), Vec::new());
    let (mut is_open, mut simple) = (true, 0);
    while is_open && let Some(request) = take_simple_request(&mut received) {
        is_open = !asks_to_close(request.headers());
        let request = request.map(Full::new);
        let writer = MessageWriter::request(&request, request.body());
        forwarded.extend(written(writer, request.body().clone(), 64).await.0);
        requests.extend(Message::of_request(request).await);
        simple += 1;
    }
    assert_eq!(requests_by_hyper(&forwarded).await, requests, "{arrived} bytes of {sent:?}");
    if is_open {
        requests.extend(requests_by_hyper(&[&received, &sent[arrived..]].concat()).await);
    }
    assert_eq!(requests, requests_by_hyper(sent).await, "{arrived} bytes of {sent:?}");
    simple
}

#[tokio::test]
async fn pipelined_requests_are_split_and_forwarded_as_hyper_reads_them() {
    let mut simple = 0;
    for seed in 0..SEEDS {
        let mut random = SplitMix64::new(seed);
        let sent: Bytes = (0..3).flat_map(|_| generate(&mut random, REQUEST_LINES).0).collect();
        let arrived = sent.len().min(random.index(2 * sent.len()));
        simple += compare_requests(&sent, arrived).await;
    }
    assert!(simple > SEEDS / 10, "only {simple} simple requests");
}

#[tokio::test]
async fn responses_end_where_hyper_ends_them() {
    let mut accepted = 0;
    for seed in 0..SEEDS {
        let mut random = SplitMix64::new(seed);
        let (sent, is_mutated) = generate(&mut random, STATUS_LINES);
        let mut sent = Bytes::from([&sent[..], b"next"].concat());
        sent.truncate(random.index(8 * sent.len()));
        let method = if random.below(8) == 0 { Method::HEAD } else { Method::GET };
        let ours = response_by_balancer(&sent, &method, 1 + random.index(40)).await;
        // Rejecting a corrupt response that hyper tolerates is safe.
        if ours.is_some() || !is_mutated {
            assert_eq!(ours, response_by_hyper(&sent, &method).await, "seed {seed}: {sent:?}");
        }
        accepted += u64::from(ours.is_some());
    }
    assert!(accepted > SEEDS / 3, "only {accepted} responses");
}

fn fields(names: &[&'static str], value: &str) -> HeaderMap {
    names.iter().map(|name| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

#[tokio::test]
async fn hyper_reads_streamed_bodies_whatever_the_head_declared() {
    for seed in 0..200 {
        let mut random = SplitMix64::new(seed);
        let sizes = [0, 1, 100, COPIED_BYTES - 1, COPIED_BYTES, 2 * COPIED_BYTES];
        let pieces: Vec<Bytes> =
            (0..4).map(|byte| vec![byte; sizes[random.index(sizes.len())]].into()).collect();
        let body = || {
            let trailers = Frame::trailers(fields(&["x-sum", "host", "x-unannounced"], "1"));
            let frames = pieces.iter().cloned().map(Frame::data).chain([trailers]);
            StreamBody::new(stream::iter(frames.map(io::Result::Ok)))
        };
        let capacity = [300, COPIED_BYTES + 7, 1 << 20][random.index(3)];
        let head =
            Request::post("/").header(CONTENT_LENGTH, 3).header("trailer", "X-Sum, host").body(()).unwrap();
        let (bytes, _) = written(MessageWriter::request(&head, &body()), body(), capacity).await;
        let requests = requests_by_hyper(&bytes.repeat(2)).await;
        assert!(requests.len() == 2 && requests[1].body == pieces.concat(), "seed {seed}");
        assert_eq!(requests[1].trailers, Some(fields(&["x-sum"], "1")));

        let (method, status) =
            [(Method::GET, 200), (Method::HEAD, 200), (Method::GET, 304)][random.index(3)].clone();
        let response = Response::builder().status(status).header(CONTENT_LENGTH, 3).body(body()).unwrap();
        let (bytes, _) =
            written(MessageWriter::response(&response, method == Method::HEAD), body(), capacity).await;
        let (read, rest) = response_by_hyper(&bytes, &method).await.unwrap();
        let has_body = method == Method::GET && response.status() == StatusCode::OK;
        let expected = if has_body { pieces.concat() } else { Vec::new() };
        assert!(read.body == expected && rest.is_empty() && read.headers.contains_key("date"), "seed {seed}");
    }
}

#[tokio::test]
async fn failed_body_never_looks_complete() {
    let head = Request::post("/").body(()).unwrap();
    for body in ["four", "sixsix"] {
        let writer = MessageWriter::request(&head, &Full::<Bytes>::from("hello"));
        let (bytes, is_ok) = written(writer, Full::from(body), 1024).await;
        assert_eq!((is_ok, requests_by_hyper(&bytes).await), (false, Vec::new()));
    }
    let broken = StreamBody::new(stream::iter([Ok(Frame::data(Bytes::from("a"))), Err(())]));
    let (bytes, is_ok) = written(MessageWriter::request(&head, &broken), broken, 1024).await;
    assert_eq!((is_ok, requests_by_hyper(&bytes).await), (false, Vec::new()));
}

#[test]
fn endless_heads_and_framing_are_rejected() {
    let endless = |start: &str| Bytes::from(start.to_owned() + &"a".repeat(MAX_HEAD_BYTES as usize));
    assert!(take_response_head(&mut endless("HTTP/1.1 200 OK\r\nx: "), &Method::GET).is_err());
    for start in ["1;", "0\r\nx: "] {
        assert!(BodyDecoder::ChunkSize.take_frame(&mut endless(start)).is_err());
    }
}
