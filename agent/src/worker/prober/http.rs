//! An HTTP probe: a GET request for which only the status code matters.
//!
//! Invariant: reads at most [`MAX_RESPONSE_BYTES`], regardless of what the server sends.

use std::{collections::BTreeMap, fmt::Write as _, net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time,
};

/// The maximum number of response bytes to read, including the headers.
const MAX_RESPONSE_BYTES: usize = 16 * 1024;
/// How long to keep reading after the status line, so that the server can finish and a failure can include its reason.
const BODY_LIMIT: Duration = Duration::from_millis(100);

/// A status from 200 to 399 means healthy. Anything else is an error with the reason.
pub(super) async fn get(
    mut stream: TcpStream,
    target: SocketAddr,
    path: &str,
    headers: &BTreeMap<String, String>,
) -> Result<(), String> {
    let broken = |error: std::io::Error| format!("{target}: {error}");
    stream.write_all(request(target, path, headers).as_bytes()).await.map_err(broken)?;
    let mut answer = Vec::new();
    while !answer.contains(&b'\n') && answer.len() < MAX_RESPONSE_BYTES {
        if stream.read_buf(&mut answer).await.map_err(broken)? == 0 {
            break;
        }
    }
    let status = status(&answer).ok_or_else(|| format!("{target} did not send an HTTP response"))?;
    let _enough = time::timeout(BODY_LIMIT, rest(&mut stream, &mut answer)).await;
    match status {
        200..=399 => Ok(()),
        _ => Err(format!("HTTP status {status}{}", body_excerpt(&answer))),
    }
}

fn request(target: SocketAddr, path: &str, headers: &BTreeMap<String, String>) -> String {
    let given = |name: &str| headers.keys().any(|given| given.eq_ignore_ascii_case(name));
    let mut request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n");
    for (name, usual) in [("Host", target.to_string()), ("User-Agent", "skein-probe".to_owned())] {
        if !given(name) {
            let _ = write!(request, "{name}: {usual}\r\n");
        }
    }
    for (name, value) in headers {
        let _ = write!(request, "{name}: {value}\r\n");
    }
    request + "\r\n"
}

async fn rest(stream: &mut TcpStream, answer: &mut Vec<u8>) {
    while answer.len() < MAX_RESPONSE_BYTES && stream.read_buf(answer).await.is_ok_and(|read| read > 0) {}
}

/// `HTTP/1.1 503 Service Unavailable` → 503.
fn status(answer: &[u8]) -> Option<u16> {
    let line = answer.split(|byte| *byte == b'\n').next()?;
    let mut words = std::str::from_utf8(line).ok()?.split_ascii_whitespace();
    words.next().filter(|version| version.starts_with("HTTP/"))?;
    words.next()?.parse().ok()
}

/// Returns the first line of the body, as a suffix for an error message.
fn body_excerpt(answer: &[u8]) -> String {
    let text = String::from_utf8_lossy(answer);
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    match body.lines().next().map(str::trim) {
        Some(line) if !line.is_empty() => format!(": {line}"),
        _ => String::new(),
    }
}
