//! One line of the access log, collected while its request or connection is open.
//!
//! Invariant: the line is written when the record is dropped, regardless of the outcome of the request. Its length is
//! bounded for any client input.

use std::{
    cell::Cell,
    net::{IpAddr, SocketAddr},
    rc::Rc,
    time::Instant,
};

use hyper::{HeaderMap, Version, header};
use serde::Serialize;
use skein_common::{InstanceId, Timestamp};
use skein_os::clock::now;

use super::AccessLog;
use crate::{headers, request_body::RequestUpload};

/// Maximum length of a field. Paths and user agents can be as long as a whole request head.
const FIELD_MAX: usize = 2048;
const TRACE_PARENT: &str = "traceparent";
const REQUEST_ID: &str = "x-request-id";

/// The log entry of a request, a TCP connection or a UDP session.
#[derive(Debug)]
pub(crate) struct AccessLogRecord {
    log: AccessLog,
    at: Timestamp,
    began: Instant,
    service: String,
    protocol: &'static str,
    client: SocketAddr,
    /// `None` = it is not an HTTP request.
    pub(crate) request: Option<LoggedRequest>,
    pub(crate) status: Option<u16>,
    pub(crate) upstream: Option<(InstanceId, SocketAddr)>,
    /// Attempts after the first.
    pub(crate) retries: usize,
    pub(crate) received: Cell<u64>,
    pub(crate) sent: Cell<u64>,
    /// Why it failed; `None` = it succeeded.
    pub(crate) error: Option<String>,
}

/// The part that only HTTP requests have.
#[derive(Debug)]
pub(crate) struct LoggedRequest {
    tls: bool,
    version: Version,
    method: String,
    host: Option<String>,
    path: String,
    user_agent: Option<String>,
    referer: Option<String>,
    trace: Option<String>,
    id: Option<String>,
    /// The client's address, if a trusted proxy reported it.
    forwarded_for: Option<IpAddr>,
    /// Its body, which counts the bytes received.
    pub(crate) upload: Option<Rc<RequestUpload>>,
}

/// The line as it is serialized.
#[derive(Debug, Serialize)]
struct AccessLogLine<'a> {
    /// When the request began.
    time: String,
    service: &'a str,
    protocol: &'a str,
    client: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    forwarded_for: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    /// In bytes: the bodies of a request, or everything on a connection.
    received: u64,
    sent: u64,
    duration_ms: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    instance: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upstream: Option<String>,
    retries: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_agent: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    referer: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<&'a str>,
}

impl LoggedRequest {
    pub(crate) fn of<B>(request: &hyper::Request<B>, tls: bool, forwarded_for: Option<IpAddr>) -> Self {
        let headers = request.headers();
        let named = headers::host(request).ok().flatten();
        Self {
            tls,
            version: request.version(),
            method: truncate_field(request.method().as_str()),
            host: named.map(truncate_field),
            path: truncate_field(request.uri().path_and_query().map_or("/", |path| path.as_str())),
            user_agent: header_field(headers, header::USER_AGENT.as_str()),
            referer: header_field(headers, header::REFERER.as_str()),
            trace: headers.get(TRACE_PARENT).and_then(|value| parse_trace_id(value.to_str().ok()?)),
            id: header_field(headers, REQUEST_ID),
            forwarded_for,
            upload: None,
        }
    }
}

/// Returns the trace id, the second field of a W3C `traceparent` header.
fn parse_trace_id(parent: &str) -> Option<String> {
    let id = parent.split('-').nth(1)?;
    (id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| id.to_owned())
}

fn header_field(headers: &HeaderMap, name: &str) -> Option<String> {
    Some(truncate_field(&String::from_utf8_lossy(headers.get(name)?.as_bytes())))
}

fn truncate_field(text: &str) -> String {
    text[..text.floor_char_boundary(FIELD_MAX)].to_owned()
}

impl AccessLogRecord {
    pub(crate) fn begin(
        log: &AccessLog,
        service: &str,
        protocol: &'static str,
        client: SocketAddr,
    ) -> Box<Self> {
        Box::new(Self {
            log: log.clone(),
            at: now(),
            began: Instant::now(),
            service: service.to_owned(),
            protocol,
            client,
            request: None,
            status: None,
            upstream: None,
            retries: 0,
            received: Cell::new(0),
            sent: Cell::new(0),
            error: None,
        })
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.received.set(self.received.get() + bytes as u64);
    }

    pub(crate) fn sent(&self, bytes: usize) {
        self.sent.set(self.sent.get() + bytes as u64);
    }

    fn line(&self) -> AccessLogLine<'_> {
        let request = self.request.as_ref();
        let body = request.and_then(|request| request.upload.as_ref()).map_or(0, |upload| upload.bytes());
        AccessLogLine {
            time: self.at.to_string(),
            service: &self.service,
            protocol: request.map_or(self.protocol, |request| version(request.version)),
            client: SocketAddr::new(self.client.ip().to_canonical(), self.client.port()).to_string(),
            forwarded_for: request.and_then(|request| request.forwarded_for),
            tls: request.map(|request| request.tls),
            method: request.map(|request| request.method.as_str()),
            host: request.and_then(|request| request.host.as_deref()),
            path: request.map(|request| request.path.as_str()),
            status: self.status,
            received: self.received.get() + body,
            sent: self.sent.get(),
            duration_ms: self.began.elapsed().as_micros() as f64 / 1e3,
            instance: self.upstream.map(|(instance, _)| instance.to_string()),
            upstream: self.upstream.map(|(_, address)| address.to_string()),
            retries: self.retries,
            error: self.error.as_deref(),
            user_agent: request.and_then(|request| request.user_agent.as_deref()),
            referer: request.and_then(|request| request.referer.as_deref()),
            trace: request.and_then(|request| request.trace.as_deref()),
            request_id: request.and_then(|request| request.id.as_deref()),
        }
    }
}

const fn version(version: Version) -> &'static str {
    match version {
        Version::HTTP_2 => "HTTP/2",
        Version::HTTP_10 => "HTTP/1.0",
        _ => "HTTP/1.1",
    }
}

impl Drop for AccessLogRecord {
    fn drop(&mut self) {
        // The line contains only strings and numbers, so serialization cannot fail.
        if let Ok(line) = serde_json::to_vec(&self.line()) {
            self.log.write(line);
        }
    }
}
