//! A repository under a prefix of an S3 bucket.
//!
//! See `skein-s3` for requests, timeouts and retries.

use std::{io, time::Duration};

use bytes::Bytes;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use skein_s3::{Credentials, DEFAULT_REGION, S3Client, S3Config, S3Error, S3Location, SettingNames};
use skein_volumes_protocol::S3Access;

const SETTINGS: SettingNames = SettingNames {
    location: "volume_backups.location",
    endpoint: "volume_backups.s3_endpoint",
    region: "volume_backups.s3_region",
    access_key: "the secret with the bucket's credentials",
    secret_key: "the secret with the bucket's credentials",
    machine: "node",
};

pub(crate) struct S3Backend(S3Client);

impl S3Backend {
    pub(crate) fn new(url: &str, access: Option<S3Access>, is_awaited: bool) -> Result<Self, String> {
        let invalid = |reason: &str| format!("repository {url}: {reason}");
        let location = S3Location::parse(url).ok_or_else(|| invalid("expected s3://BUCKET/PREFIX"))?;
        let access = access.filter(|access| !access.access_key_id.is_empty());
        let S3Access { endpoint, region, access_key_id, secret_access_key, session_token } =
            access.ok_or_else(|| invalid("an access key is required for an S3 bucket"))?;
        let if_set = |value: String| (!value.is_empty()).then_some(value);
        let credentials = match if_set(session_token) {
            Some(token) => Credentials::new_with_token(access_key_id, secret_access_key, token),
            None => Credentials::new(access_key_id, secret_access_key),
        };
        let region = if_set(region).unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let config = S3Config { location, endpoint: if_set(endpoint), region, credentials };
        let client =
            S3Client::new(config, |name| std::env::var(name).ok()).map_err(|reason| invalid(&reason))?;
        Ok(Self(if is_awaited { client.with_retry_delays(&[1, 2].map(Duration::from_secs)) } else { client }))
    }

    /// Writes an empty file that is not part of restic's format.
    pub(crate) fn touch(&self, name: &str) -> RusticResult<()> {
        self.0.put(name, &[]).map_err(failed)
    }
}

pub(crate) fn key(kind: FileType, id: &Id) -> String {
    let (directory, id) = (kind.dirname(), id.to_hex());
    match kind {
        FileType::Config => directory.to_owned(),
        FileType::Pack => format!("{directory}/{}/{}", &id.as_str()[..2], id.as_str()),
        _ => format!("{directory}/{}", id.as_str()),
    }
}

/// Returns `None` for a path that is not a file of this kind.
pub(crate) fn listed_file(kind: FileType, path: &str, size: u64) -> Option<(Id, u32)> {
    let id = match kind {
        FileType::Config => Id::default(),
        _ => path.rsplit('/').next()?.parse().ok()?,
    };
    (path == key(kind, &id)).then(|| (id, u32::try_from(size).unwrap_or(u32::MAX)))
}

pub(crate) fn concatenate(bytes: BytesList) -> Vec<u8> {
    // Each part is freed once it is copied, so that a pack is not held twice during its upload.
    let mut body = Vec::with_capacity(bytes.size());
    for part in bytes.into_vec() {
        body.extend_from_slice(&part);
    }
    body
}

fn failed(error: S3Error) -> Box<RusticError> {
    let advice = error.advice(&SETTINGS);
    let cause = match &error {
        _ if error.is_missing_object() => io::Error::new(io::ErrorKind::NotFound, error),
        S3Error::Rejected { status, code, .. } if !code.is_empty() => {
            io::Error::other(format!("the server responded with {status} {error}; {advice}"))
        }
        _ => io::Error::other(format!("{error}; {advice}")),
    };
    RusticError::with_source(ErrorKind::Backend, "an S3 request failed", cause)
}

impl ReadBackend for S3Backend {
    fn location(&self) -> String {
        self.0.location().to_string()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let objects = self.0.list(kind.dirname(), None).map_err(failed)?;
        Ok(objects.iter().filter_map(|object| listed_file(kind, &object.key, object.size)).collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.0.get(&key(kind, id), u32::MAX.into()).map(Bytes::from).map_err(failed)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let range = u64::from(offset)..u64::from(offset) + u64::from(length);
        self.0.get_range(&key(kind, id), range).map(Bytes::from).map_err(failed)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        key(kind, id)
    }
}

impl WriteBackend for S3Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _cacheable: bool, bytes: BytesList) -> RusticResult<()> {
        self.0.put(&key(kind, id), &concatenate(bytes)).map_err(failed)
    }

    fn remove(&self, kind: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        self.0.delete(&key(kind, id)).map_err(failed)
    }
}
