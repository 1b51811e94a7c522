//! A repository under a prefix of an S3 bucket.
//!
//! Invariant: requests are signed with the task's keys. No other credential source, such as a cloud metadata service,
//! is queried, and redirects are not followed. Every call has a timeout that depends on its size.

use std::{
    io::{self, ErrorKind as Kind},
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use rusty_s3::{Bucket as Address, Credentials, S3Action as _, UrlStyle};
use serde::Deserialize;
use skein_volumes_protocol::S3Access;
use ureq::{
    Agent,
    http::{Method, Request, StatusCode},
    tls::{Certificate, RootCerts, TlsConfig},
};

pub(crate) const SCHEME: &str = "s3://";
const REGION: &str = "us-east-1";
/// How long a signed request is valid. Servers tolerate the same amount of clock skew.
const VALID_FOR: Duration = Duration::from_secs(15 * 60);
/// The timeout for a call that transfers no data.
const LATENCY: Duration = Duration::from_secs(20);
/// The minimum transfer rate in bytes per second. Slower transfers time out.
const SLOWEST: u64 = 128 * 1024;
/// The backoff before each retry. A backup that takes hours must survive a server restart.
const PAUSES: [Duration; 5] = [
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(5),
    Duration::from_secs(10),
    Duration::from_secs(30),
];
/// The size limit for one page of a listing, which has up to 1,000 keys.
const PAGE_BYTES: u64 = 8 * 1024 * 1024;
/// Large enough for any error response.
const SMALL: u64 = 64 * 1024;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct S3Backend(Arc<S3BackendClient>);

struct S3BackendClient {
    location: String,
    address: Address,
    credentials: Credentials,
    /// The key prefix of the repository's files: either empty or ending with `/`.
    prefix: String,
    http: Agent,
    /// The key of a repository that this process creates.
    new_key: Mutex<Option<Id>>,
}

/// A page of `ListObjectsV2`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    #[serde(default)]
    contents: Vec<Object>,
    next_continuation_token: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
    size: u64,
}

/// The parts of a request other than its method and URL.
#[derive(Default)]
struct S3RequestOptions<'a> {
    header: Option<(&'a str, String)>,
    body: Bytes,
    /// The maximum expected response size.
    answer: u64,
}

impl S3Backend {
    pub(crate) fn new(location: &str, access: Option<S3Access>) -> Result<Self, String> {
        let wrong = |reason: &str| format!("repository {location}: {reason}");
        let path = location.strip_prefix(SCHEME).unwrap_or_default().trim_end_matches('/');
        let (name, folder) = path.split_once('/').unwrap_or((path, ""));
        if name.is_empty()
            || folder.split('/').any(|part| part == ".." || (part.is_empty() && !folder.is_empty()))
        {
            return Err(wrong("expected s3://BUCKET/PREFIX"));
        }
        let access = access.filter(|access| !access.access_key_id.is_empty());
        let access = access.ok_or_else(|| wrong("an access key is required for an S3 bucket"))?;
        let region = if access.region.is_empty() { REGION.to_owned() } else { access.region };
        let endpoint = match access.endpoint.trim_end_matches('/') {
            "" => format!("https://s3.{region}.amazonaws.com/"),
            endpoint => format!("{endpoint}/"),
        };
        // Use path-style URLs, because all servers support them.
        let address = endpoint.parse().ok().filter(|url: &url::Url| url.has_host());
        let address = address.and_then(|url| Address::new(url, UrlStyle::Path, name.to_owned(), region).ok());
        Ok(Self(Arc::new(S3BackendClient {
            address: address.ok_or_else(|| wrong(&format!("{endpoint} is not a valid server URL")))?,
            credentials: Credentials::new(access.access_key_id, access.secret_access_key),
            prefix: if folder.is_empty() { String::new() } else { format!("{folder}/") },
            http: http(),
            location: location.to_owned(),
            new_key: Mutex::default(),
        })))
    }
}

fn http() -> Agent {
    let trusted = rustls_native_certs::load_native_certs().certs;
    let trusted: Vec<_> = trusted.iter().map(|one| Certificate::from_der(one).to_owned()).collect();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&trusted))
        .unversioned_rustls_crypto_provider(provider);
    let config = Agent::config_builder().tls_config(tls.build()).http_status_as_error(false);
    config.max_redirects(0).max_redirects_will_error(false).proxy(None).build().into()
}

impl S3BackendClient {
    fn name(&self, kind: FileType, id: &Id) -> String {
        let (folder, id) = (format!("{}{}", self.prefix, kind.dirname()), id.to_hex());
        match kind {
            FileType::Config => folder,
            FileType::Pack => format!("{folder}/{}/{}", &id.as_str()[..2], id.as_str()),
            _ => format!("{folder}/{}", id.as_str()),
        }
    }

    fn get(&self, name: &str, range: Option<(u32, u32)>, answer: u64) -> io::Result<Bytes> {
        let url = || self.address.get_object(Some(&self.credentials), name).sign(VALID_FOR);
        let header = range.map(|(offset, length)| {
            let last = u64::from(offset) + u64::from(length).saturating_sub(1);
            ("range", format!("bytes={offset}-{last}"))
        });
        self.call(&Method::GET, url, &S3RequestOptions { header, answer, ..S3RequestOptions::default() })
    }

    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        let size = |object: &Object| u32::try_from(object.size).unwrap_or(u32::MAX);
        let prefix = format!("{}{}", self.prefix, kind.dirname());
        let (mut found, mut next) = (Vec::new(), None::<String>);
        loop {
            let url = || {
                // A listing is a GET request for the bucket itself.
                let mut list = self.address.get_object(Some(&self.credentials), "");
                let query = list.query_mut();
                query.insert("list-type", "2");
                query.insert("prefix", prefix.as_str());
                if let Some(next) = &next {
                    query.insert("continuation-token", next.as_str());
                }
                list.sign(VALID_FOR)
            };
            let answer = self.call(
                &Method::GET,
                url,
                &S3RequestOptions { answer: PAGE_BYTES, ..S3RequestOptions::default() },
            )?;
            let page =
                Page::read(&answer).ok_or_else(|| io::Error::other("the endpoint is not an S3 server"))?;
            found.extend(page.contents.iter().filter_map(|object| match kind {
                FileType::Config => (object.key == prefix).then(|| (Id::default(), size(object))),
                _ => Some((object.key.rsplit('/').next()?.parse().ok()?, size(object))),
            }));
            next = page.next_continuation_token.filter(|token| !token.is_empty());
            if next.is_none() {
                return Ok(found);
            }
        }
    }

    fn write(&self, kind: FileType, id: &Id, body: Bytes) -> io::Result<()> {
        let name = self.name(kind, id);
        let url = || self.address.put_object(Some(&self.credentials), &name).sign(VALID_FOR);
        // If several nodes create a repository concurrently, the first one wins.
        let header = (kind == FileType::Config).then(|| ("if-none-match", "*".to_owned()));
        let written =
            self.call(&Method::PUT, url, &S3RequestOptions { header, body, answer: SMALL }).map(drop);
        let mut new_key = self.new_key.lock();
        match (kind, &written) {
            (FileType::Key, Ok(())) => *new_key = Some(*id),
            (FileType::Config, Err(_)) => {
                if let Some(key) = new_key.take() {
                    self.remove(FileType::Key, &key)?;
                }
            }
            _ => {}
        }
        written
    }

    fn remove(&self, kind: FileType, id: &Id) -> io::Result<()> {
        let name = self.name(kind, id);
        let url = || self.address.delete_object(Some(&self.credentials), &name).sign(VALID_FOR);
        match self.call(&Method::DELETE, url, &S3RequestOptions::default()) {
            Err(error) if error.kind() != Kind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Sends a request, and retries transient failures with backoff. `url` signs the request again for each attempt.
    fn call(
        &self,
        method: &Method,
        url: impl Fn() -> url::Url,
        extra: &S3RequestOptions<'_>,
    ) -> io::Result<Bytes> {
        let mut pauses = PAUSES.iter();
        loop {
            match self.send(method, &url(), extra) {
                Err((error, true)) => match pauses.next() {
                    Some(pause) => thread::sleep(*pause),
                    None => return Err(error),
                },
                done => return done.map_err(|(error, _)| error),
            }
        }
    }

    /// Returns the response body, or an error and whether it is transient.
    fn send(
        &self,
        method: &Method,
        url: &url::Url,
        extra: &S3RequestOptions<'_>,
    ) -> Result<Bytes, (io::Error, bool)> {
        let failed = |error: ureq::Error| (io::Error::other(error.to_string()), true);
        let mut request = Request::builder().method(method).uri(url.as_str());
        if let Some((name, value)) = &extra.header {
            request = request.header(*name, value);
        }
        let size = extra.answer.max(extra.body.len() as u64);
        let within = Some(LATENCY + Duration::from_secs(size / SLOWEST));
        let request = request.body(extra.body.as_ref()).map_err(|error| (io::Error::other(error), false))?;
        let request = self.http.configure_request(request).timeout_global(within).build();
        let mut answer = self.http.run(request).map_err(failed)?;
        let body =
            answer.body_mut().with_config().limit(extra.answer.max(SMALL)).read_to_vec().map_err(failed)?;
        let status = answer.status();
        if status.is_success() {
            return Ok(body.into());
        }
        let said = String::from_utf8_lossy(&body);
        let code = said.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
        let text = format!("the server responded with {status}: {}", code.map_or("", |(code, _)| code));
        let kind = match status {
            StatusCode::NOT_FOUND => Kind::NotFound,
            StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT => Kind::AlreadyExists,
            _ => Kind::Other,
        };
        let may_pass = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        Err((io::Error::new(kind, text), may_pass))
    }
}

impl Page {
    /// Returns `None` if the body is not a bucket listing, such as a web page.
    fn read(body: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(body).ok().filter(|text| text.contains("<ListBucketResult"))?;
        quick_xml::de::from_str(text).ok()
    }
}

fn failed(what: &str, name: &str) -> impl FnOnce(io::Error) -> Box<RusticError> {
    let message = format!("{what} {name} failed");
    move |error| RusticError::with_source(ErrorKind::Backend, message, error)
}

impl ReadBackend for S3Backend {
    fn location(&self) -> String {
        self.0.location.clone()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.0.list(kind).map_err(failed("listing", kind.dirname()))
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let name = self.0.name(kind, id);
        self.0.get(&name, None, u32::MAX.into()).map_err(failed("reading", &name))
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let name = self.0.name(kind, id);
        let part = self.0.get(&name, Some((offset, length)), length.into());
        part.map_err(failed("reading", &name))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        self.0.name(kind, id)
    }
}

impl WriteBackend for S3Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _cacheable: bool, bytes: Bytes) -> RusticResult<()> {
        self.0.write(kind, id, bytes).map_err(failed("writing", &self.0.name(kind, id)))
    }

    fn remove(&self, kind: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        self.0.remove(kind, id).map_err(failed("removing", &self.0.name(kind, id)))
    }
}
