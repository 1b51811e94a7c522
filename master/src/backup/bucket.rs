//! Reads and writes backups under a prefix in an S3 bucket.
//!
//! Invariant: requests are signed with the configured credentials. Credentials are never fetched from another service,
//! such as a cloud's metadata endpoint. Every call has a timeout derived from its size.
//!
//! See `http_client.rs` for connections and `stored.rs` for which backups are deleted.

mod error;
mod settings;

use std::{fmt, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rusty_s3::{Bucket, Credentials, S3Action as _};
use serde::Deserialize;
use skein_master_backup::file::read_header;
use tokio::time::sleep;

pub use self::{
    error::BucketError,
    settings::{BucketSettings, bucket_url},
};
use super::stored::{StoredBackup, newest_first};
use crate::http_client::{self, HttpCall, HttpLimits, HttpReply};

/// Lifetime of a signed request. Servers tolerate this much clock skew.
const VALID_FOR: Duration = Duration::from_mins(15);
/// Timeout for a request that transfers no data.
const LATENCY: Duration = Duration::from_secs(20);
/// Minimum throughput in bytes per second; a slower transfer times out.
const SLOWEST: u64 = 128 * 1024;
/// Delays before each retry of a failed request.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
/// Length of the leading bytes of a backup that contain its header; enough for about 100 masters.
const HEADER_BYTES: u64 = 16 * 1024;
/// Maximum number of headers that are read concurrently.
const HEADERS_AT_ONCE: usize = 16;
/// One page of a listing has up to 1,000 keys of up to 1,024 bytes each.
const PAGE_BYTES: u64 = 8 * 1024 * 1024;
/// Maximum number of pages in a listing. Otherwise a server that repeats a page would be queried forever.
const MOST_PAGES: usize = 100;

/// A prefix in a bucket, written as `s3://BUCKET/PREFIX`.
#[derive(Debug, Clone)]
pub struct BucketPrefix {
    bucket: Bucket,
    credentials: Credentials,
    /// The key prefix of its files: either empty or ending in `/`.
    prefix: String,
    pauses: Vec<Duration>,
}

/// A page of `ListObjectsV2`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListObjectsPage {
    #[serde(default)]
    contents: Vec<ListedObject>,
    next_continuation_token: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedObject {
    key: String,
    size: u64,
}

impl ListObjectsPage {
    /// Returns `None` if the body is not a listing, for example an HTML page from a web server.
    fn read(body: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(body).ok().filter(|text| text.contains("<ListBucketResult"))?;
        quick_xml::de::from_str(text).ok()
    }
}

impl fmt::Display for BucketPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = format!("{}/{}", self.bucket.name(), self.prefix);
        write!(f, "s3://{}", path.trim_end_matches('/'))
    }
}

impl BucketPrefix {
    /// `url`: `s3://BUCKET/PREFIX`.
    ///
    /// # Errors
    /// Lists the invalid settings by name.
    pub fn new(url: &str, settings: &BucketSettings) -> Result<Self, Vec<String>> {
        let environment = |name: &str| std::env::var(name).ok();
        let settings::ValidatedBucket { bucket, credentials, prefix } =
            settings::check(url, settings, environment)?;
        Ok(Self { bucket, credentials, prefix, pauses: PAUSES.to_vec() })
    }

    /// Sets the delays between retries of a failed call.
    #[must_use]
    pub fn with_retry_delays(mut self, pauses: &[Duration]) -> Self {
        self.pauses = pauses.to_vec();
        self
    }

    /// Returns all backups, newest first. Only their headers are read.
    ///
    /// # Errors
    /// When the bucket does not respond as expected.
    pub async fn list(&self) -> Result<Vec<StoredBackup>, BucketError> {
        // Skip the empty object that represents the directory itself.
        let objects = self.objects().await?.into_iter().filter(|(_, bytes)| *bytes > 0);
        let reading: Vec<_> = objects.map(|(file, bytes)| self.read_header(file, bytes)).collect();
        let found = stream::iter(reading).buffered(HEADERS_AT_ONCE).try_collect::<Vec<_>>().await?;
        Ok(newest_first(found.into_iter().flatten().collect()))
    }

    /// Returns `None` if the object is not a backup, or has just been deleted.
    async fn read_header(&self, file: String, bytes: u64) -> Result<Option<StoredBackup>, BucketError> {
        let range = format!("bytes=0-{}", bytes.min(HEADER_BYTES) - 1);
        let beginning = self.call(|| self.get(&file, HEADER_BYTES).with_header("range", &range)).await;
        match beginning {
            Ok(answer) => {
                let header = read_header(&*answer.body).ok();
                Ok(header.map(|header| StoredBackup { file, bytes, header }))
            }
            Err(error) if error.is_missing_object() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the names and sizes of the files directly under the prefix, excluding nested prefixes.
    async fn objects(&self) -> Result<Vec<(String, u64)>, BucketError> {
        let (mut found, mut next) = (Vec::new(), None);
        for _ in 0..MOST_PAGES {
            let answer = self.call(|| self.list_call(next.as_deref())).await?;
            let page = ListObjectsPage::read(&answer.body).ok_or_else(|| BucketError::no_list(self))?;
            let names = page.contents.into_iter().filter_map(|object| {
                let name = object.key.strip_prefix(&self.prefix)?;
                let is_file = !["", ".", ".."].contains(&name) && !name.contains('/');
                is_file.then(|| (name.to_owned(), object.size))
            });
            found.extend(names);
            next = page.next_continuation_token.filter(|token| !token.is_empty());
            if next.is_none() {
                break;
            }
        }
        Ok(found)
    }

    /// Reads a file.
    ///
    /// # Errors
    /// When it does not exist, or did not arrive in full.
    pub async fn read(&self, file: &str) -> Result<Bytes, BucketError> {
        let mut objects = self.objects().await?;
        let Some((_, bytes)) = objects.iter().find(|(name, _)| name == file) else {
            objects.sort();
            return Err(BucketError::missing(self, file, objects.into_iter().map(|(name, _)| name)));
        };
        self.read_all(file, *bytes).await
    }

    pub(super) async fn read_all(&self, file: &str, bytes: u64) -> Result<Bytes, BucketError> {
        Ok(self.call(|| self.get(file, bytes)).await?.body)
    }

    /// Writes a file atomically.
    pub(super) async fn write(&self, file: &str, content: Bytes) -> Result<(), BucketError> {
        let (name, bounds) = (self.name(file), bounds(content.len() as u64));
        let put = || {
            let url = self.bucket.put_object(Some(&self.credentials), &name).sign(VALID_FOR);
            HttpCall::put(url, content.clone()).with_bounds(bounds)
        };
        self.call(put).await.map(drop)
    }

    /// Deletes a file, if it exists.
    pub(super) async fn delete(&self, file: &str) -> Result<(), BucketError> {
        let name = self.name(file);
        let delete = || {
            let url = self.bucket.delete_object(Some(&self.credentials), &name).sign(VALID_FOR);
            HttpCall::delete(url).with_bounds(bounds(0))
        };
        self.call(delete).await.map(drop)
    }

    fn name(&self, file: &str) -> String {
        format!("{}{file}", self.prefix)
    }

    fn get(&self, file: &str, bytes: u64) -> HttpCall {
        let name = self.name(file);
        let url = self.bucket.get_object(Some(&self.credentials), &name).sign(VALID_FOR);
        HttpCall::get(url).with_bounds(bounds(bytes))
    }

    /// A list request is a GET on the bucket itself.
    fn list_call(&self, next: Option<&str>) -> HttpCall {
        let mut list = self.bucket.get_object(Some(&self.credentials), "");
        let query = list.query_mut();
        for (name, value) in [("list-type", "2"), ("delimiter", "/"), ("prefix", self.prefix.as_str())] {
            query.insert(name, value);
        }
        if let Some(next) = next {
            query.insert("continuation-token", next);
        }
        HttpCall::get(list.sign(VALID_FOR)).with_bounds(bounds(PAGE_BYTES))
    }

    /// Sends a request, and retries transient failures after a delay. `request` signs each attempt again.
    async fn call(&self, request: impl Fn() -> HttpCall) -> Result<HttpReply, BucketError> {
        let mut pauses = self.pauses.iter();
        loop {
            // Boxed, because this future is large and many headers are read concurrently.
            let error = match Box::pin(http_client::send_any_status(request())).await {
                Ok(answer) if answer.is_success() => return Ok(answer),
                Ok(answer) => BucketError::refused(self, &answer),
                Err(error) => BucketError::failed(self, &error),
            };
            match pauses.next().filter(|_| error.is_retryable()) {
                Some(pause) => sleep(*pause).await,
                None => return Err(error),
            }
        }
    }
}

/// The limits for a request that transfers up to `bytes`. The body limit always fits an error message.
fn bounds(bytes: u64) -> HttpLimits {
    let within = LATENCY + Duration::from_secs(bytes / SLOWEST);
    HttpLimits { within, body_bytes: usize::try_from(bytes.max(HEADER_BYTES)).unwrap_or(usize::MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_pages_parse_with_and_without_optional_fields() {
        let page = ListObjectsPage::read(
            br#"<?xml version="1.0" encoding="UTF-8"?>
            <ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>shop</Name>
            <Contents><Key>a &amp; b</Key><LastModified>2026-11-06T03:00:00.000Z</LastModified>
            <ETag>"e"</ETag><Size>7</Size><Owner><ID>1</ID></Owner></Contents>
            <CommonPrefixes><Prefix>masters/old/</Prefix></CommonPrefixes>
            <Contents><Size>8</Size><Key>c</Key></Contents>
            <NextContinuationToken>t</NextContinuationToken></ListBucketResult>"#,
        )
        .unwrap();
        let objects: Vec<_> = page.contents.iter().map(|object| (object.key.as_str(), object.size)).collect();
        assert_eq!(objects, [("a & b", 7), ("c", 8)]);
        assert_eq!(page.next_continuation_token.as_deref(), Some("t"));
        let empty =
            ListObjectsPage::read(b"<ListBucketResult><KeyCount>0</KeyCount></ListBucketResult>").unwrap();
        assert!(empty.contents.is_empty() && empty.next_continuation_token.is_none());
        assert!(ListObjectsPage::read(b"<html></html>").is_none());
    }

    #[test]
    fn the_timeout_grows_with_the_transfer_size() {
        assert_eq!(bounds(0).within, LATENCY);
        assert_eq!(bounds(600 * SLOWEST).within, LATENCY + Duration::from_mins(10));
    }
}
