//! The GET request of a container's HTTP probe and of the balancer's active check. The callers judge the status.
//!
//! Invariant: reads at most [`MAX_RESPONSE_BYTES`], regardless of what the server sends. It is as lenient as hyper can
//! be, because a health endpoint is often a shell loop around `nc`, and a failed probe restarts the container.

use std::{io, pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, Empty};
use hyper::{
    Request,
    body::Incoming,
    client::conn::http1,
    header::{HeaderName, HeaderValue},
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite},
    task, time,
};
use tokio_util::io::StreamReader;

/// Including the headers. Both limits are those for proxied responses.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;
const MAX_HEADERS: usize = 1000;
/// How long to keep reading after the headers, so that the server can finish and a failure can include its reason.
const BODY_LIMIT: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct ProbeResponse {
    /// The final status, after any interim responses.
    pub status: u16,
    /// The first line of the body, as far as it arrived in time.
    pub first_line: String,
}

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("cannot be sent this request: {0}")]
    Request(#[from] hyper::http::Error),
    #[error("did not send an HTTP response: {0}")]
    Response(#[from] hyper::Error),
}

/// Sends the request. A header replaces an earlier one with the same name. The caller sets the timeout.
///
/// # Errors
/// The request is invalid, or the server did not send an HTTP/1 response.
pub async fn get(
    stream: impl AsyncRead + AsyncWrite,
    path: &str,
    headers: &[(&str, &str)],
) -> Result<ProbeResponse, ProbeError> {
    let request = request(path, headers)?;
    let (reader, writer) = tokio::io::split(stream);
    // hyper rejects a response that arrives before it has written the request, which it does when it is first polled.
    let pause = StreamReader::new(stream::once(task::yield_now().map(|()| io::Result::Ok(Bytes::new()))));
    // The blank line completes a response that ends within its headers.
    let reader = pin!(pause.chain(reader.take(MAX_RESPONSE_BYTES)).chain(&b"\r\n\r\n"[..]));
    let mut builder = http1::Builder::new();
    builder.title_case_headers(true).ignore_invalid_headers_in_responses(true).max_headers(MAX_HEADERS);
    let (mut sender, connection) = builder.handshake(TokioIo::new(tokio::io::join(reader, writer))).await?;
    let response = sender.send_request(request);
    let mut response = pin!(async {
        let (head, body) = response.await?.into_parts();
        Ok(ProbeResponse { status: head.status.as_u16(), first_line: first_line(body).await })
    });
    tokio::select! {
        response = &mut response => response,
        // The response still has to consume the data that the connection has read. It also reports its errors.
        _ = connection => response.await,
    }
}

fn request(path: &str, headers: &[(&str, &str)]) -> Result<Request<Empty<Bytes>>, hyper::http::Error> {
    // A spec may contain these characters, but a URI may not.
    let path = path.replace('"', "%22").replace('<', "%3C").replace('>', "%3E").replace('`', "%60");
    let mut request = Request::get(path).header("connection", "close").body(Empty::new())?;
    for (name, value) in headers {
        request.headers_mut().insert(HeaderName::try_from(*name)?, HeaderValue::try_from(*value)?);
    }
    Ok(request)
}

async fn first_line(mut body: Incoming) -> String {
    let mut bytes = Vec::new();
    let read = async {
        while let Some(Ok(frame)) = body.frame().await {
            bytes.extend(frame.into_data().unwrap_or_default());
        }
    };
    let _enough = time::timeout(BODY_LIMIT, read).await;
    String::from_utf8_lossy(&bytes).lines().next().unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    /// Probes a server that has responded before the request arrives. Also returns the request.
    async fn probe(path: &str, response: &str) -> (Option<(u16, String)>, String) {
        let (client, mut server) = duplex(1 << 20);
        server.write_all(response.as_bytes()).await.unwrap();
        server.shutdown().await.unwrap();
        let headers = [("host", "default"), ("X-Key", "k"), ("HOST", "shop")];
        let (response, mut request) = (get(client, path, &headers).await.ok(), String::new());
        server.read_to_string(&mut request).await.unwrap();
        (response.map(|response| (response.status, response.first_line)), request)
    }

    #[tokio::test]
    async fn the_final_status_is_read_even_from_a_sloppy_server() {
        let many_headers = format!("HTTP/1.1 200 OK\r\n{}\r\n", "a: b\r\n".repeat(500));
        let long_header = format!("HTTP/1.1 200 OK\r\na: {}\r\n\r\nunread", "b".repeat(500_000));
        for (response, expected) in [
            ("HTTP/1.1 200 OK\n", Some((200, ""))),
            ("HTTP/1.0 200 OK", Some((200, ""))),
            ("HTTP/1.1 200 OK\nnot a header\nName : value\n\nok", Some((200, "ok"))),
            ("HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\nshort", Some((200, "short"))),
            ("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 500 Error\r\n\r\n", Some((500, ""))),
            (
                "HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbusy\r\n0\r\n\r\n",
                Some((503, "busy")),
            ),
            (many_headers.as_str(), Some((200, ""))),
            (long_header.as_str(), Some((200, ""))),
            ("SSH-2.0-OpenSSH_9\r\n", None),
            ("", None),
        ] {
            let expected = expected.map(|(status, line)| (status, line.to_owned()));
            assert_eq!(probe("/", response).await.0, expected, "{response:.80}");
        }
    }

    #[tokio::test]
    async fn every_valid_path_is_sent_with_the_last_value_of_each_header() {
        let graphic: String = ('!'..='~').filter(|c| !"?#".contains(*c)).collect();
        assert!(probe(&format!("/{graphic}?{graphic}"), "HTTP/1.1 200 OK\r\n\r\n").await.0.is_some());
        assert_eq!(
            probe("/a?b=<c>", "HTTP/1.1 200 OK\r\n\r\n").await.1,
            "GET /a?b=%3Cc%3E HTTP/1.1\r\nConnection: close\r\nHost: shop\r\nX-Key: k\r\n\r\n"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_never_ends_does_not_fail_the_probe() {
        let (client, mut server) = duplex(1024);
        server.write_all(b"HTTP/1.1 200 OK\r\n\r\nevent").await.unwrap();
        assert_eq!(get(client, "/", &[]).await.unwrap().first_line, "event");
    }
}
