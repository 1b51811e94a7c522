//! The connection to the engine: opened lazily, with a negotiated API version and a timeout for each call.
//!
//! Invariant: no call exceeds its timeout, regardless of what the engine does. The engine does not have to be running
//! when the agent starts.
//!
//! Connections are not pooled: opening one over a Unix socket takes about 50 µs, and a pooled connection would fail the
//! first call after an engine restart. See `call_error` for how failures are classified.

mod bridge;

use std::{
    collections::HashMap,
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use bollard::{
    API_DEFAULT_VERSION, BollardRequest, Docker, errors::Error as BollardError,
    models::ContainerInspectResponse,
};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::{
    Request,
    client::conn::http1,
    header::{HOST, HeaderValue},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use skein_common::{Timestamp, cause::EngineCause};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
    time,
};

use super::call_error::{CallError, if_found, message};
use crate::runtime::RuntimeError;

/// The API version of Docker 20.10.
const OLDEST_API: (usize, usize) = (1, 41);
const CREDENTIALS: &str = "x-registry-auth";
/// Far longer than our own timeouts, which also cover the response body.
const BOLLARD_TIMEOUT_SECONDS: u64 = 7 * 24 * 3600;

/// `--docker-host` is not a supported engine address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid Docker host: use unix:///path/to/docker.sock or tcp://host:port")]
pub struct InvalidHost(pub String);

/// The timeouts of engine calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineTimeouts {
    /// For read-only calls.
    pub read: Duration,
    /// For create and remove. A stop gets this much time in addition to its grace period.
    pub change: Duration,
    /// For start, the most expensive call: 2 s each when two busy cores start eight containers concurrently. Also for
    /// inspecting a container, because the engine responds only after that container has started.
    pub start: Duration,
    /// A pull fails if it makes no progress for this long.
    pub pull_idle: Duration,
    /// The interval between pings to the engine while waiting for events.
    pub ping_every: Duration,
    /// The maximum delay between two attempts to reach an unresponsive engine.
    pub reconnect: Duration,
}

impl Default for EngineTimeouts {
    fn default() -> Self {
        Self {
            read: Duration::from_secs(10),
            change: Duration::from_secs(15),
            start: Duration::from_secs(30),
            pull_idle: Duration::from_secs(60),
            ping_every: Duration::from_secs(10),
            reconnect: Duration::from_secs(5),
        }
    }
}

/// A bidirectional byte stream.
pub(super) type RawEngineStream = Box<dyn Duplex>;

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

#[derive(Debug, Clone)]
enum DockerEndpoint {
    /// Path of the socket.
    Unix(String),
    /// `host:port`.
    Tcp(String),
}

/// Cheap to clone; clones share the negotiated version.
#[derive(Debug, Clone)]
pub(super) struct EngineConnection {
    host: DockerEndpoint,
    pub limits: EngineTimeouts,
    agreed: Arc<Mutex<Option<Docker>>>,
    /// Incremented whenever the engine may have been replaced.
    generation: Arc<AtomicU64>,
}

impl EngineConnection {
    pub fn new(host: &str, limits: EngineTimeouts) -> Result<Self, InvalidHost> {
        let invalid = || InvalidHost(host.to_owned());
        let (scheme, address) = host.split_once("://").ok_or_else(invalid)?;
        let host = match scheme {
            "unix" if address.starts_with('/') => DockerEndpoint::Unix(address.to_owned()),
            "tcp" | "http" if !address.is_empty() && !address.contains(['/', '@', '?', '#']) => {
                DockerEndpoint::Tcp(address.to_owned())
            }
            _ => return Err(invalid()),
        };
        Ok(Self { host, limits, agreed: Arc::default(), generation: Arc::default() })
    }

    /// Makes one call. `limit` covers the entire call, including the response body.
    pub async fn call<T, F>(&self, limit: Duration, request: impl FnOnce(Docker) -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, BollardError>>,
    {
        let whole = async {
            let docker = self.docker().await?;
            request(docker).await.map_err(CallError::from)
        };
        match time::timeout(limit, whole).await.unwrap_or_else(|_| Err(CallError::late(limit))) {
            Err(CallError::Refused { status: 400, message }) if EngineCause::ApiVersion.matches(&message) => {
                self.reset_negotiated_version();
                Err(CallError::NoAnswer(message))
            }
            answer => answer,
        }
    }

    /// Makes a call that the engine responds to immediately.
    pub async fn query<T, F>(&self, request: impl FnOnce(Docker) -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, BollardError>>,
    {
        self.call(self.limits.read, request).await
    }

    /// Makes a call that reads `what`.
    pub async fn read<T, F>(&self, what: &str, request: impl FnOnce(Docker) -> F) -> Result<T, RuntimeError>
    where
        F: Future<Output = Result<T, BollardError>>,
    {
        self.query(request).await.map_err(|error| error.on_read(what))
    }

    /// Makes a call that changes `what`.
    pub async fn change<T, F>(&self, what: &str, request: impl FnOnce(Docker) -> F) -> Result<T, RuntimeError>
    where
        F: Future<Output = Result<T, BollardError>>,
    {
        self.call(self.limits.change, request).await.map_err(|error| error.on_change(what))
    }

    /// Makes a call that removes `what`, which may be missing.
    pub async fn remove<T, F>(
        &self,
        what: &str,
        request: impl FnOnce(Docker) -> F,
    ) -> Result<(), RuntimeError>
    where
        F: Future<Output = Result<T, BollardError>>,
    {
        if_found(self.call(self.limits.change, request).await)
            .map(drop)
            .map_err(|error| error.on_change(what))
    }

    pub async fn inspect(&self, id: &str) -> Result<ContainerInspectResponse, CallError> {
        self.call(self.limits.start, |docker| async move { docker.inspect_container(id, None).await }).await
    }

    /// Reads a resource into a type that has only the fields that the agent needs. bollard's types require fields that
    /// some engines omit, such as an image's `RootFS.Type` with the containerd image store.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        self.query(|docker| async move {
            let request = Request::get(format!("/v{}/{path}", docker.client_version()));
            let request = request.header(HOST, "docker").body(Empty::<Bytes>::new())?;
            let (mut sender, connection) =
                http1::handshake(TokioIo::new(self.open_raw_stream().await?)).await?;
            // The connection closes when this drops the sender.
            let exchange = async move {
                let response = sender.send_request(request).await?;
                Ok::<_, hyper::Error>((response.status(), response.collect().await?.to_bytes()))
            };
            let (status, body) = tokio::join!(exchange, connection).0?;
            if !status.is_success() {
                let (status_code, message) = (status.as_u16(), message(&body));
                return Err(BollardError::DockerResponseServerError { status_code, message });
            }
            Ok(serde_json::from_slice(&body)?)
        })
        .await
    }

    /// Returns the client, after negotiating an API version with the currently running engine.
    pub async fn docker(&self) -> Result<Docker, CallError> {
        if let Some(docker) = self.agreed.lock().as_ref() {
            return Ok(docker.clone());
        }
        let docker = self.dial()?.negotiate_version().await?;
        let api = docker.client_version();
        if (api.major_version, api.minor_version) < OLDEST_API {
            tracing::warn!(%api, next = "upgrade to Docker 20.10 or later", "the container engine is too old");
        }
        let version = api.to_string();
        let docker = docker
            .with_request_modifier(move |request| with_url_safe_credentials(versioned(request, &version)));
        if matches!(self.host, DockerEndpoint::Unix(_)) {
            bridge::check();
        }
        *self.agreed.lock() = Some(docker.clone());
        Ok(docker)
    }

    /// The engine may have been replaced by another version, so the next call negotiates again.
    pub fn reset_negotiated_version(&self) {
        *self.agreed.lock() = None;
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Identifies the currently running engine. Cached facts about the engine are valid while this number is unchanged.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Opens a separate connection, for protocols that an HTTP client cannot carry.
    pub async fn open_raw_stream(&self) -> io::Result<RawEngineStream> {
        Ok(match &self.host {
            DockerEndpoint::Unix(path) => Box::new(UnixStream::connect(path).await?),
            DockerEndpoint::Tcp(address) => Box::new(TcpStream::connect(address).await?),
        })
    }

    /// Returns the boot time of the engine's machine, if the engine is local.
    pub fn machine_started_at(&self) -> Option<Timestamp> {
        let DockerEndpoint::Unix(_) = self.host else { return None };
        sysinfo::System::boot_time().ok().map(|seconds| Timestamp::default() + Duration::from_secs(seconds))
    }

    /// Returns when a local engine wrote its PID file, which is next to its socket by default.
    pub fn daemon_started_at(&self) -> Option<Timestamp> {
        let DockerEndpoint::Unix(socket) = &self.host else { return None };
        let written = fs::metadata(Path::new(socket).with_extension("pid")).ok()?.modified().ok()?;
        Some(Timestamp::default() + written.duration_since(UNIX_EPOCH).ok()?)
    }

    fn dial(&self) -> Result<Docker, CallError> {
        let docker = match &self.host {
            DockerEndpoint::Unix(path) => {
                Docker::connect_with_unix(path, BOLLARD_TIMEOUT_SECONDS, API_DEFAULT_VERSION)
            }
            DockerEndpoint::Tcp(address) => {
                Docker::connect_with_http(address, BOLLARD_TIMEOUT_SECONDS, API_DEFAULT_VERSION)
            }
        };
        docker.map_err(CallError::from)
    }
}

/// The filters of a listing, with one value each.
pub(super) fn filters<const N: usize>(all: [(&str, &str); N]) -> Option<HashMap<String, Vec<String>>> {
    Some(all.map(|(key, value)| (key.to_owned(), vec![value.to_owned()])).into())
}

/// Adds the API version to the request path. bollard negotiates a version but omits it from requests, which selects the
/// daemon's latest. A daemon newer than bollard would respond in formats that bollard cannot parse.
fn versioned(mut request: BollardRequest, version: &str) -> BollardRequest {
    let mut parts = request.uri().clone().into_parts();
    let path = parts.path_and_query.as_ref().map_or("/", |path| path.as_str());
    parts.path_and_query = format!("/v{version}{path}").parse().ok();
    // Both conversions succeed for every path that bollard generates. If not, the request is sent unchanged.
    if let Ok(uri) = parts.try_into() {
        *request.uri_mut() = uri;
    }
    request
}

/// Re-encodes the credentials: bollard uses the standard base64 alphabet, but the engine expects the URL-safe one. It
/// would ignore credentials whose password has a `?` in certain positions.
fn with_url_safe_credentials(mut request: BollardRequest) -> BollardRequest {
    if let Some(credentials) = request.headers_mut().get_mut(CREDENTIALS) {
        let for_urls = credentials.as_bytes().iter().map(|byte| match byte {
            b'+' => b'-',
            b'/' => b'_',
            other => *other,
        });
        if let Ok(mut value) = HeaderValue::from_bytes(&for_urls.collect::<Vec<u8>>()) {
            value.set_sensitive(true);
            *credentials = value;
        }
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_docker_hosts_are_rejected() {
        for (host, valid) in [
            ("unix:///var/run/docker.sock", true),
            ("tcp://127.0.0.1:2375", true),
            ("http://[::1]:2375", true),
            ("unix://docker.sock", false),
            ("https://127.0.0.1:2376", false),
            ("ssh://somewhere", false),
            ("tcp://", false),
            ("tcp://host/path", false),
            ("/var/run/docker.sock", false),
            ("", false),
        ] {
            assert_eq!(EngineConnection::new(host, EngineTimeouts::default()).is_ok(), valid, "{host}");
        }
    }

    #[test]
    fn the_pid_file_shows_when_the_daemon_started() {
        let directory = tempfile::tempdir().unwrap();
        let host = format!("unix://{}/docker.sock", directory.path().display());
        let connection = EngineConnection::new(&host, EngineTimeouts::default()).unwrap();
        assert_eq!(connection.daemon_started_at(), None);
        let file = fs::File::create(directory.path().join("docker.pid")).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(5)).unwrap();
        assert_eq!(connection.daemon_started_at(), Some(Timestamp::from_unix_ms(5_000)));
    }
}
