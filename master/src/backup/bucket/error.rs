//! Describes a failed bucket operation: the bucket, the cause, and what the user can do.

use skein_s3::{S3Error, SettingNames};

use super::BucketPrefix;

const SETTINGS: SettingNames = SettingNames {
    location: "backup-dir",
    endpoint: "backup-endpoint",
    region: "backup-region",
    access_key: "AWS_ACCESS_KEY_ID",
    secret_key: "AWS_SECRET_ACCESS_KEY",
    machine: "master",
};
/// Number of existing files that the error for a missing file lists.
const NAMED_FILES: usize = 3;

/// Why a call to a bucket failed.
#[derive(Debug, thiserror::Error)]
#[error("{folder}: {cause}; {advice}")]
pub struct BucketError {
    folder: String,
    cause: String,
    advice: String,
}

impl BucketError {
    pub(super) fn failed(folder: &BucketPrefix, error: &S3Error) -> Self {
        Self { folder: folder.to_string(), cause: error.to_string(), advice: error.advice(&SETTINGS) }
    }

    pub(super) fn no_thread(folder: &BucketPrefix) -> Self {
        let (cause, advice) =
            ("the thread for the request failed", "check the master's log and its task limit");
        Self { folder: folder.to_string(), cause: cause.to_owned(), advice: advice.to_owned() }
    }

    /// `files` are the existing files, sorted by name.
    pub(super) fn missing(
        folder: &BucketPrefix,
        file: &str,
        files: impl DoubleEndedIterator<Item = String>,
    ) -> Self {
        let newest: Vec<String> = files.rev().take(NAMED_FILES).collect();
        let advice = match newest.as_slice() {
            [] => "the location is empty".to_owned(),
            newest => format!("the location contains {}", newest.join(", ")),
        };
        Self { folder: folder.to_string(), cause: format!("there is no file {file:?}"), advice }
    }
}
