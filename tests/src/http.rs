//! A minimal HTTP client for requests to the sample service.
//!
//! Invariant: each request uses its own connection and has a timeout.
//! It supports only the HTTP features that the sample service uses.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

pub const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the body of a response with status 200.
///
/// # Errors
/// When there is no connection, no response in time, or another status.
pub async fn get(address: &str, path: &str) -> Result<String> {
    get_with(address, path, "").await
}

/// Like [`get`], with additional header lines. Each must include its line end.
///
/// # Errors
/// When the status is not 200.
pub async fn get_with(address: &str, path: &str, head: &str) -> Result<String> {
    request(address, "GET", path, &format!("{head}\r\n")).await
}

/// Like [`get`], but sends a body.
///
/// # Errors
/// When the status is not 200.
pub async fn post(address: &str, path: &str, body: &str) -> Result<String> {
    request(address, "POST", path, &format!("Content-Length: {}\r\n\r\n{body}", body.len())).await
}

async fn request(address: &str, method: &str, path: &str, rest: &str) -> Result<String> {
    timeout(TIMEOUT, ask(address, method, path, rest))
        .await
        .with_context(|| format!("http://{address}{path}: no answer"))?
}

async fn ask(address: &str, method: &str, path: &str, rest: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await.with_context(|| format!("connect to {address}"))?;
    let request = format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{rest}");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").with_context(|| format!("{address}: {answer:?}"))?;
    let status = head.lines().next().unwrap_or_default();
    if !status.contains(" 200 ") {
        bail!("{address}{path}: {status}");
    }
    Ok(body.to_owned())
}
