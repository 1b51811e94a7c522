//! The masters' HTTP client for metric sources, alert receivers, ACME servers and cloud APIs.
//!
//! Invariant: a call completes or fails within its [`HttpLimits`], regardless of what the server does. It uses one
//! connection for one request, and limits the body size. Redirects are not followed, so a master contacts only the
//! configured server.
//!
//! Connections are not pooled, because calls are seconds apart. Callers handle retries and interpret responses.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::{
    Method, Request, Response, StatusCode, Uri, Version,
    body::{Body as _, Incoming},
    client::conn::http1,
    header::{self, HeaderName, HeaderValue},
};
use hyper_util::rt::TokioIo;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
};
use skein_master_acme::parse_retry_after;
use skein_os::clock::now;
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

/// Maximum length of the server's error text that is included in an error.
const SAID_BYTES: usize = 200;

/// The limits of one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HttpLimits {
    /// The timeout, measured from the DNS lookup to the end of the body.
    pub within: Duration,
    /// Maximum size of the response body.
    pub body_bytes: usize,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self { within: Duration::from_secs(5), body_bytes: 1024 * 1024 }
    }
}

/// An HTTP request. The constructors are named after the method, such as [`HttpCall::get`].
#[derive(Debug, Clone)]
pub struct HttpCall {
    method: Method,
    url: String,
    headers: Vec<(String, String)>,
    body: Bytes,
    bounds: HttpLimits,
    /// `None` = the authorities that this machine trusts.
    trust: Option<Arc<ClientConfig>>,
}

impl HttpCall {
    #[must_use]
    pub fn get(url: impl Into<String>) -> Self {
        let (headers, body, bounds) = (Vec::new(), Bytes::new(), HttpLimits::default());
        Self { method: Method::GET, url: url.into(), headers, body, bounds, trust: None }
    }

    /// `content_type` is a media type such as `application/json`.
    #[must_use]
    pub fn post(url: impl Into<String>, content_type: &str, body: impl Into<Bytes>) -> Self {
        let call = Self { method: Method::POST, body: body.into(), ..Self::get(url) };
        call.with_header("content-type", content_type)
    }

    #[must_use]
    pub fn of_request(request: Request<Bytes>) -> Self {
        let (head, body) = request.into_parts();
        let headers = head
            .headers
            .iter()
            .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
        Self { method: head.method, headers: headers.collect(), body, ..Self::get(head.uri.to_string()) }
    }

    /// Trusts only the authorities in this PEM file. `None` if it has none.
    #[must_use]
    pub fn trusting(self, pem: &[u8]) -> Option<Self> {
        let trust = trust_in(CertificateDer::pem_slice_iter(pem).map_while(Result::ok).collect())?;
        Some(Self { trust: Some(trust), ..self })
    }

    /// Accepts any certificate. Only for requests that could as well use plain HTTP.
    #[must_use]
    pub fn unverified(self) -> Self {
        Self { trust: skein_security::unverified_tls::client(&[]).ok(), ..self }
    }

    #[must_use]
    pub fn with_method(self, method: Method) -> Self {
        Self { method, ..self }
    }

    /// Adds a header, and replaces an earlier one with the same name.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    #[must_use]
    pub const fn with_bounds(mut self, bounds: HttpLimits) -> Self {
        self.bounds = bounds;
        self
    }
}

/// A server's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpReply {
    pub status: u16,
    /// Empty if the server sends none.
    pub content_type: String,
    pub body: Bytes,
}

impl HttpReply {
    #[must_use]
    pub const fn is_success(&self) -> bool {
        matches!(self.status, 200..=299)
    }
}

/// Why a call failed. `Display` contains neither the URL nor credentials: the caller knows the URL, which may hold a
/// token.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("invalid address: {reason}")]
    Url { reason: String },
    #[error("header {name:?} cannot be sent")]
    Header { name: String },
    #[error("cannot connect to {authority}")]
    Connect { authority: String, source: io::Error },
    #[error("no trusted certificates were found on this machine")]
    NoRoots,
    #[error("TLS handshake with {authority} failed")]
    Tls { authority: String, source: io::Error },
    #[error("{authority} does not speak HTTP")]
    Exchange { authority: String, source: hyper::Error },
    #[error("{authority}: the response exceeds {limit} bytes")]
    TooLong { authority: String, limit: usize },
    #[error("{authority}: the response was interrupted")]
    BrokenOff { authority: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("no response within {within:?}")]
    Late { within: Duration },
    #[error("HTTP status {status}: redirects are not followed{}", .to.as_ref().map(|to| format!(" (it points to {to})")).unwrap_or_default())]
    Redirect { status: u16, to: Option<String> },
    #[error("HTTP status {status}{}", if .said.is_empty() { String::new() } else { format!(": {}", .said) })]
    Status {
        status: u16,
        /// The first line of the body, shortened.
        said: String,
        retry_after: Option<Duration>,
    },
}

impl HttpError {
    /// Whether a retry of the same call may succeed. A 4xx response other than 408 and 429 is final.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Url { .. } | Self::Header { .. } | Self::Redirect { .. } => false,
            Self::Status { status, .. } => matches!(*status, 408 | 429 | 500..),
            _ => true,
        }
    }
}

/// The parts of a URL that are needed to connect.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ParsedUrl {
    is_tls: bool,
    host: String,
    port: u16,
    authority: String,
    path: String,
}

/// Validates a URL. Returns the problem, or `None` if the URL is usable.
#[must_use]
pub fn url_problem(url: &str) -> Option<String> {
    target(url).err()
}

/// The host and port of a valid URL.
#[must_use]
pub fn host_and_port(url: &str) -> Option<(String, u16)> {
    target(url).ok().map(|url| (url.host, url.port))
}

fn target(url: &str) -> Result<ParsedUrl, String> {
    if !url.contains("://") {
        return Err("http:// or https:// is missing".to_owned());
    }
    let uri: Uri = url.parse().map_err(|error| format!("{error}"))?;
    let is_tls = match uri.scheme_str() {
        Some("http") => false,
        Some("https") => true,
        Some(other) => return Err(format!("the scheme must be http or https, not {other}")),
        None => return Err("the scheme is missing".to_owned()),
    };
    let Some(authority) = uri.authority() else { return Err("the host is missing".to_owned()) };
    if authority.as_str().contains('@') {
        return Err("credentials belong in a header, not in the URL".to_owned());
    }
    let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
    if host.is_empty() {
        return Err("the host is missing".to_owned());
    }
    let usual = if is_tls { 443 } else { 80 };
    let port = match authority.as_str().strip_prefix(authority.host()) {
        Some("") => usual,
        _ => authority.port_u16().filter(|port| *port != 0).ok_or("the port must be from 1 to 65535")?,
    };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    Ok(ParsedUrl { is_tls, host, port, authority: authority.as_str().to_owned(), path })
}

/// Sends the request.
///
/// # Errors
/// Any result other than a 2xx response within the limits.
pub async fn send(call: HttpCall) -> Result<HttpReply, HttpError> {
    send_over(None, call).await
}

/// Like [`send`], but over this connection to the URL's host, if there is one.
///
/// # Errors
/// Any result other than a 2xx response within the limits.
pub async fn send_over(tunnel: Option<DuplexStream>, call: HttpCall) -> Result<HttpReply, HttpError> {
    let (head, body) = exchange_in_time(tunnel, call).await?.into_parts();
    let content_type = head.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let answer = HttpReply {
        status: head.status.as_u16(),
        content_type: content_type.unwrap_or_default().to_owned(),
        body,
    };
    if answer.is_success() {
        return Ok(answer);
    }
    let retry_after = head
        .headers
        .get(header::RETRY_AFTER)
        .and_then(|value| parse_retry_after(value.to_str().ok()?, now()));
    Err(HttpError::Status { status: answer.status, said: first_line(&answer.body), retry_after })
}

/// Like [`send`], but returns all headers, and also 4xx and 5xx responses.
///
/// # Errors
/// There is no response within the limits, or it is a redirect.
pub async fn send_for_any_status(call: HttpCall) -> Result<Response<Bytes>, HttpError> {
    exchange_in_time(None, call).await
}

async fn exchange_in_time(
    tunnel: Option<DuplexStream>,
    call: HttpCall,
) -> Result<Response<Bytes>, HttpError> {
    let within = call.bounds.within;
    timeout(within, exchange(tunnel, call)).await.unwrap_or(Err(HttpError::Late { within }))
}

async fn exchange(tunnel: Option<DuplexStream>, call: HttpCall) -> Result<Response<Bytes>, HttpError> {
    let target = target(&call.url).map_err(|reason| HttpError::Url { reason })?;
    let (bounds, own_trust) = (call.bounds, call.trust.clone());
    let request = request(call, &target)?;
    let authority = target.authority.clone();
    let failed = |source| HttpError::Connect { authority: authority.clone(), source };
    let stream = if let Some(tunnel) = tunnel {
        Either::Left(tunnel)
    } else {
        let stream = TcpStream::connect((target.host.as_str(), target.port)).await.map_err(failed)?;
        let _ = stream.set_nodelay(true);
        Either::Right(stream)
    };
    if !target.is_tls {
        return exchange_on_stream(stream, request, &target, bounds).await;
    }
    let failed = |source| HttpError::Tls { authority: authority.clone(), source };
    let name = ServerName::try_from(target.host.clone())
        .map_err(|error| failed(io::Error::new(io::ErrorKind::InvalidInput, error)))?;
    let stream =
        TlsConnector::from(own_trust.map_or_else(trust, Ok)?).connect(name, stream).await.map_err(failed)?;
    exchange_on_stream(stream, request, &target, bounds).await
}

fn request(call: HttpCall, target: &ParsedUrl) -> Result<Request<Full<Bytes>>, HttpError> {
    let wrong_path = |_| HttpError::Url { reason: "the path is not a valid request path".to_owned() };
    let mut request = Request::new(Full::new(call.body));
    *request.method_mut() = call.method;
    *request.uri_mut() = target.path.parse().map_err(wrong_path)?;
    *request.version_mut() = Version::HTTP_11;
    let usual = [
        ("host", target.authority.as_str()),
        ("user-agent", concat!("skein/", env!("CARGO_PKG_VERSION"))),
        ("accept", "*/*"),
        ("connection", "close"),
    ];
    let given = call.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    for (name, value) in usual.into_iter().chain(given) {
        let refused = || HttpError::Header { name: name.to_owned() };
        let key = HeaderName::from_bytes(name.as_bytes()).map_err(|_| refused())?;
        let mut value = HeaderValue::from_str(value).map_err(|_| refused())?;
        value.set_sensitive(key == header::AUTHORIZATION);
        request.headers_mut().insert(key, value);
    }
    Ok(request)
}

async fn exchange_on_stream(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
    target: &ParsedUrl,
    bounds: HttpLimits,
) -> Result<Response<Bytes>, HttpError> {
    let authority = || target.authority.clone();
    let failed = |source| HttpError::Exchange { authority: authority(), source };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    // This task drives the connection alongside the exchange, so that nothing outlives the call.
    let mut connection = std::pin::pin!(connection);
    let mut exchanged = std::pin::pin!(async move {
        let answer = sender.send_request(request).await.map_err(failed)?;
        read(answer, bounds.body_bytes, authority).await
    });
    tokio::select! {
        answer = &mut exchanged => answer,
        // The exchange still has to consume the data that the connection has read. It also reports connection errors.
        _ = &mut connection => exchanged.await,
    }
}

async fn read(
    answer: Response<Incoming>,
    limit: usize,
    authority: impl Fn() -> String,
) -> Result<Response<Bytes>, HttpError> {
    let status = answer.status();
    let header = |name| answer.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    if status.is_redirection() && status != StatusCode::NOT_MODIFIED {
        return Err(HttpError::Redirect { status: status.as_u16(), to: header(header::LOCATION) });
    }
    let (head, body) = answer.into_parts();
    let body = collect(body, limit, authority).await;
    // For an error response, the status is sufficient; an unreadable body is ignored.
    let body = if status.is_success() { body? } else { body.unwrap_or_default() };
    Ok(Response::from_parts(head, body))
}

async fn collect(body: Incoming, limit: usize, authority: impl Fn() -> String) -> Result<Bytes, HttpError> {
    // Reject a body whose declared length is too large without reading it.
    if usize::try_from(body.size_hint().lower()).is_ok_and(|announced| announced <= limit) {
        let collected = Limited::new(body, limit).collect().await;
        return collected.map(|body| body.to_bytes()).map_err(|source| {
            if source.is::<LengthLimitError>() {
                HttpError::TooLong { authority: authority(), limit }
            } else {
                HttpError::BrokenOff { authority: authority(), source }
            }
        });
    }
    Err(HttpError::TooLong { authority: authority(), limit })
}

fn first_line(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(SAID_BYTES)]);
    let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    line.chars().filter(|c| !c.is_control()).collect()
}

/// The certificate authorities that this machine trusts, read at the first use. `SSL_CERT_FILE` and `SSL_CERT_DIR` are
/// respected.
fn trust() -> Result<Arc<ClientConfig>, HttpError> {
    static TRUST: OnceLock<Option<Arc<ClientConfig>>> = OnceLock::new();
    TRUST
        .get_or_init(|| trust_in(rustls_native_certs::load_native_certs().certs))
        .clone()
        .ok_or(HttpError::NoRoots)
}

fn trust_in(authorities: Vec<CertificateDer<'static>>) -> Option<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    if roots.is_empty() {
        return None;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().ok()?;
    Some(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
}

#[cfg(test)]
mod tests;
