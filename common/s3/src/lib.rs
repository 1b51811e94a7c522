//! The blocking S3 client for state backups and volume backups.
//!
//! Invariant: requests are signed with the given credentials. No other source, such as a cloud metadata service, is
//! queried, and redirects are not followed. Every request has a timeout, and is idempotent and unconditional: it can be
//! retried after a lost response, and works on servers that reject or ignore `If-None-Match`.

mod error;
mod listing;
mod location;
mod transport;

use std::{collections::HashSet, ops::Range, thread, time::Duration};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
pub use rusty_s3::Credentials;
use rusty_s3::{Bucket, S3Action as _, UrlStyle};
use ureq::{
    Agent,
    http::{Request, request::Builder},
};

use crate::listing::ListingPage;
pub use crate::{
    error::{S3Error, SettingNames},
    listing::ListedObject,
    location::{S3Location, SCHEME},
    transport::proxy_url,
};

pub const DEFAULT_REGION: &str = "us-east-1";
/// Lifetime of a signed request. Servers tolerate this much clock skew.
const VALID_FOR: Duration = Duration::from_mins(15);
/// A request times out if no byte is transferred for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum throughput in bytes per second; a slower transfer times out.
const SLOWEST: u64 = 128 * 1024;
/// How much of an upload Linux may still have to send after the last write has returned (`tcp_wmem`).
const SEND_BUFFER_BYTES: u64 = 4 * 1024 * 1024;
/// The backoff before each retry. A backup that takes hours must survive a server restart.
const RETRY_SECONDS: [u64; 5] = [1, 2, 5, 10, 30];
/// One page of a listing has up to 1,000 keys of up to 1,024 bytes each.
const PAGE_BYTES: u64 = 8 * 1024 * 1024;
/// Large enough for any error response.
const ERROR_BYTES: u64 = 64 * 1024;

/// A prefix in a bucket, and how to reach it.
#[derive(Debug, Clone)]
pub struct S3Config {
    pub location: S3Location,
    /// The server's URL; `None` = AWS.
    pub endpoint: Option<String>,
    pub region: String,
    pub credentials: Credentials,
}

/// Reads and writes objects, whose keys are relative to the prefix. Clones share their connections.
#[derive(Debug, Clone)]
pub struct S3Client {
    location: S3Location,
    bucket: Bucket,
    credentials: Credentials,
    http: Agent,
    retry_delays: Vec<Duration>,
    idle_timeout: Duration,
}

impl S3Client {
    /// `environment` returns the value of a variable, such as `HTTPS_PROXY`.
    ///
    /// # Errors
    /// When the URL of the server or the proxy is invalid.
    pub fn new(config: S3Config, environment: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let S3Config { location, endpoint, region, credentials } = config;
        let endpoint = match endpoint {
            Some(url) => format!("{}/", url.trim_end_matches('/')),
            None => format!("https://s3.{region}.amazonaws.com/"),
        };
        // Use path-style URLs rather than virtual-hosted ones, because all servers support them.
        let bucket = |url| Bucket::new(url, UrlStyle::Path, location.bucket.clone(), region).ok();
        let bucket = endpoint.parse().ok().and_then(bucket);
        let bucket = bucket.ok_or_else(|| format!("{endpoint:?} is not a valid server URL"))?;
        let http = transport::agent(bucket.base_url(), environment)?;
        let retry_delays = RETRY_SECONDS.map(Duration::from_secs).to_vec();
        Ok(Self { location, bucket, credentials, http, retry_delays, idle_timeout: IDLE_TIMEOUT })
    }

    /// Sets the delays before the retries of a failed request.
    #[must_use]
    pub fn with_retry_delays(self, delays: &[Duration]) -> Self {
        Self { retry_delays: delays.to_vec(), ..self }
    }

    #[must_use]
    pub const fn location(&self) -> &S3Location {
        &self.location
    }

    #[must_use]
    pub fn bucket_url(&self) -> &str {
        self.bucket.base_url().as_str()
    }

    /// Reads an object of at most `max_bytes`.
    pub fn get(&self, key: &str, max_bytes: u64) -> Result<Vec<u8>, S3Error> {
        self.call(|| self.get_request(key), &[], max_bytes)
    }

    /// Reads exactly these bytes of an object.
    pub fn get_range(&self, key: &str, range: Range<u64>) -> Result<Vec<u8>, S3Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let (header, length) = (format!("bytes={}-{}", range.start, range.end - 1), range.end - range.start);
        let part = self.call(|| self.get_request(key).header("range", &header), &[], length)?;
        if part.len() as u64 == length { Ok(part) } else { Err(S3Error::WrongLength { key: key.to_owned() }) }
    }

    fn get_request(&self, key: &str) -> Builder {
        let key = self.location.key(key);
        Request::get(self.bucket.get_object(Some(&self.credentials), &key).sign(VALID_FOR).as_str())
    }

    /// Writes an object atomically.
    pub fn put(&self, key: &str, content: &[u8]) -> Result<(), S3Error> {
        // The server verifies the upload with this checksum. Buckets with Object Lock require it.
        let checksum = BASE64_STANDARD.encode(Md5::digest(content));
        let key = self.location.key(key);
        let mut put = self.bucket.put_object(Some(&self.credentials), &key);
        put.headers_mut().insert("content-md5", checksum.as_str());
        let request = || Request::put(put.sign(VALID_FOR).as_str()).header("content-md5", &checksum);
        self.call(request, content, 0).map(drop)
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, key: &str) -> Result<(), S3Error> {
        let key = self.location.key(key);
        let delete = self.bucket.delete_object(Some(&self.credentials), &key);
        match self.call(|| Request::delete(delete.sign(VALID_FOR).as_str()), &[], 0) {
            Err(error) if !error.is_missing_object() => Err(error),
            _ => Ok(()),
        }
    }

    /// Lists all objects whose key starts with `start`, except those with a `delimiter` after that. A listing is never
    /// partial, because callers delete data that nothing in it refers to.
    pub fn list(&self, start: &str, delimiter: Option<&str>) -> Result<Vec<ListedObject>, S3Error> {
        let (mut found, mut token, mut used_tokens) = (Vec::new(), None::<String>, HashSet::new());
        loop {
            // A list request is a GET on the bucket itself.
            let mut list = self.bucket.get_object(Some(&self.credentials), "");
            let query = list.query_mut();
            query.insert("list-type", "2");
            query.insert("prefix", self.location.key(start));
            if let Some(delimiter) = delimiter {
                query.insert("delimiter", delimiter);
            }
            if let Some(token) = token {
                query.insert("continuation-token", token);
            }
            let body = self.call(|| Request::get(list.sign(VALID_FOR).as_str()), &[], PAGE_BYTES)?;
            let page = ListingPage::parse(&body).ok_or(S3Error::InvalidListing)?;
            found.extend(page.contents.into_iter().filter_map(|ListedObject { key, size }| {
                Some(ListedObject { key: key.strip_prefix(&self.location.prefix)?.to_owned(), size })
            }));
            match page.next_continuation_token {
                None => return Ok(found),
                Some(next) if used_tokens.insert(next.clone()) => token = Some(next),
                Some(_) => return Err(S3Error::InvalidListing),
            }
        }
    }

    /// Sends a request, and retries transient failures with backoff. `request` signs each attempt again.
    fn call(&self, request: impl Fn() -> Builder, body: &[u8], max_bytes: u64) -> Result<Vec<u8>, S3Error> {
        let mut delays = self.retry_delays.iter();
        loop {
            let result = self.send(request(), body, max_bytes).unwrap_or_else(|error| {
                Err(S3Error::no_response(self.bucket.base_url(), self.http.config().proxy(), &error))
            });
            match (result, delays.next()) {
                (Err(error), Some(delay)) if error.is_transient() => thread::sleep(*delay),
                (result, _) => return result,
            }
        }
    }

    /// The outer error means that there was no complete response.
    fn send(
        &self,
        request: Builder,
        body: &[u8],
        max_bytes: u64,
    ) -> Result<Result<Vec<u8>, S3Error>, ureq::Error> {
        let (upload, idle) = (body.len() as u64, Some(self.idle_timeout));
        let request = self
            .http
            .configure_request(request.body(body)?)
            .timeout_resolve(idle)
            .timeout_connect(idle)
            .timeout_per_write(idle)
            .timeout_per_read(Some(self.timeout(upload.min(SEND_BUFFER_BYTES))))
            .timeout_global(Some(self.timeout(upload.max(max_bytes))));
        let mut response = self.http.run(request.build())?;
        let status = response.status();
        // ureq rejects a body that is exactly as long as the limit.
        let limit = max_bytes.max(ERROR_BYTES).saturating_add(1);
        let body = response.body_mut().with_config().limit(limit).read_to_vec();
        Ok(if status.is_success() {
            Ok(body?)
        } else {
            Err(S3Error::rejected(status.as_u16(), &body.unwrap_or_default()))
        })
    }

    fn timeout(&self, bytes: u64) -> Duration {
        self.idle_timeout + Duration::from_secs(bytes / SLOWEST)
    }
}

#[cfg(test)]
mod tests;
