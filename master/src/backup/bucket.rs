//! Reads and writes backups under a prefix in an S3 bucket.
//!
//! See `skein-s3` for requests, timeouts and retries, and `stored.rs` for which backups are deleted.

mod error;
mod settings;

use std::{fmt, thread, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_master_backup::file::read_header;
use skein_proto::v1::S3Access;
use skein_s3::{Credentials, DEFAULT_REGION, S3Client, S3Config, S3Error, S3Location};
use tokio::sync::oneshot;

pub use self::{
    error::BucketError,
    settings::{BucketSettings, bucket_url},
};
use super::stored::{StoredBackup, newest_first};

/// Length of the leading bytes of a backup that contain its header; enough for about 100 masters.
const HEADER_BYTES: u64 = 16 * 1024;
/// Maximum number of headers that are read concurrently.
const HEADERS_AT_ONCE: usize = 16;

/// A prefix in a bucket, written as `s3://BUCKET/PREFIX`.
#[derive(Debug, Clone)]
pub struct BucketPrefix(S3Client);

impl fmt::Display for BucketPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.location().fmt(f)
    }
}

impl BucketPrefix {
    /// `url`: `s3://BUCKET/PREFIX`.
    ///
    /// # Errors
    /// Lists the invalid settings by name.
    pub fn new(url: &str, settings: &BucketSettings) -> Result<Self, Vec<String>> {
        settings::check(url, settings, |name| std::env::var(name).ok()).map(Self)
    }

    /// A prefix in the location of volume backups. It retries only briefly, because a user may be waiting.
    ///
    /// # Errors
    /// The URL or the endpoint is invalid.
    pub fn with_access(url: &str, access: S3Access) -> Result<Self, String> {
        let S3Access { endpoint, region, access_key_id, secret_access_key, session_token } = access;
        let config = S3Config {
            location: S3Location::parse(url).ok_or("expected s3://BUCKET/PREFIX")?,
            endpoint: Some(endpoint).filter(|url| !url.is_empty()),
            region: if region.is_empty() { DEFAULT_REGION.to_owned() } else { region },
            credentials: match session_token.is_empty() {
                true => Credentials::new(access_key_id, secret_access_key),
                false => Credentials::new_with_token(access_key_id, secret_access_key, session_token),
            },
        };
        let client = S3Client::new(config, |name| std::env::var(name).ok())?;
        Ok(Self(client.with_retry_delays(&[Duration::from_secs(1)])))
    }

    /// Sets the delays between retries of a failed call.
    #[must_use]
    pub fn with_retry_delays(self, delays: &[Duration]) -> Self {
        Self(self.0.with_retry_delays(delays))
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
        self.call(move |client| match client.get_range(&file, 0..bytes.min(HEADER_BYTES)) {
            Ok(start) => Ok(read_header(&*start).ok().map(|header| StoredBackup { file, bytes, header })),
            Err(error) if error.is_missing_object() => Ok(None),
            Err(error) => Err(error),
        })
        .await
    }

    /// Returns the names and sizes of the files directly under the prefix, excluding nested prefixes.
    async fn objects(&self) -> Result<Vec<(String, u64)>, BucketError> {
        let objects = self.call(|client| client.list("", Some("/"))).await?.into_iter();
        let is_file = |name: &str| !["", ".", ".."].contains(&name) && !name.contains('/');
        Ok(objects.filter(|object| is_file(&object.key)).map(|object| (object.key, object.size)).collect())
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
        let file = file.to_owned();
        self.call(move |client| client.get(&file, bytes)).await.map(Bytes::from)
    }

    /// Writes a file atomically.
    pub(super) async fn write(&self, file: &str, content: Bytes) -> Result<(), BucketError> {
        let file = file.to_owned();
        self.call(move |client| client.put(&file, &content)).await
    }

    /// Deletes a file, if it exists.
    pub(super) async fn delete(&self, file: &str) -> Result<(), BucketError> {
        let file = file.to_owned();
        self.call(move |client| client.delete(&file)).await
    }

    /// Runs a request on a detached thread. With `spawn_blocking`, an unresponsive server would delay the shutdown.
    async fn call<T: Send + 'static>(
        &self,
        request: impl FnOnce(&S3Client) -> Result<T, S3Error> + Send + 'static,
    ) -> Result<T, BucketError> {
        let (client, (sender, result)) = (self.0.clone(), oneshot::channel());
        // If the thread does not start, the sender is dropped.
        let _ =
            thread::Builder::new().name("s3".to_owned()).spawn(move || drop(sender.send(request(&client))));
        let result = result.await.map_err(|_| BucketError::no_thread(self))?;
        result.map_err(|error| BucketError::failed(self, &error))
    }
}
