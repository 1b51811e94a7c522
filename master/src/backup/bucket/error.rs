//! Describes a failed bucket operation: the bucket, the cause, and what the user can do.
//!
//! Invariant: a message never contains a presigned URL, because anyone who read it could use it.

use serde::Deserialize;
use skein_os::settings::with_causes;

use super::BucketPrefix;
use crate::http_client::{HttpError, HttpReply};

const OTHER_REGION: &str = "the bucket is in another region: set backup-region";
const CLOCK: &str = "clock skew between the server and this master is too large: synchronize their clocks";
const SERVER: &str = "check the S3 server's log";
const ENDPOINT: &str = "check backup-endpoint, and the network between this master and the server";
/// Number of existing files that the error for a missing file lists.
const NAMED_FILES: usize = 3;

/// Why a call to a bucket failed.
#[derive(Debug, thiserror::Error)]
#[error("{folder}: {cause}; {advice}")]
pub struct BucketError {
    folder: String,
    /// The S3 error code, such as `NoSuchBucket`.
    code: String,
    cause: String,
    advice: String,
    may_pass: bool,
}

/// The body of an error response.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct S3ErrorBody {
    code: String,
    message: String,
}

impl BucketError {
    /// Whether the error is transient, so that a retry may succeed.
    pub(super) const fn is_retryable(&self) -> bool {
        self.may_pass
    }

    pub(super) fn is_missing_object(&self) -> bool {
        self.code == "NoSuchKey"
    }

    /// The server responded with an error status.
    pub(super) fn refused(folder: &BucketPrefix, answer: &HttpReply) -> Self {
        let S3ErrorBody { code, message } =
            quick_xml::de::from_str(&String::from_utf8_lossy(&answer.body)).unwrap_or_default();
        let status = format!("HTTP status {}", answer.status);
        let parts = [if code.is_empty() { &status } else { &code }, message.trim_end_matches('.')];
        let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        Self {
            folder: folder.to_string(),
            cause: parts.join(": "),
            advice: advice(answer.status, &code, &message).to_owned(),
            may_pass: matches!(answer.status, 408 | 429 | 500..) || code == "RequestTimeout",
            code,
        }
    }

    /// No complete response was received.
    pub(super) fn failed(folder: &BucketPrefix, error: &HttpError) -> Self {
        let is_redirect = matches!(error, HttpError::Redirect { .. });
        Self {
            advice: if is_redirect { OTHER_REGION } else { ENDPOINT }.to_owned(),
            may_pass: error.is_retryable(),
            ..Self::new(folder, with_causes(error))
        }
    }

    /// The response to a list request is not a listing.
    pub(super) fn no_list(folder: &BucketPrefix) -> Self {
        let cause = "the response is not a valid S3 response".to_owned();
        Self { advice: "correct backup-endpoint".to_owned(), ..Self::new(folder, cause) }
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
        Self { advice, ..Self::new(folder, format!("there is no file {file:?}")) }
    }

    fn new(folder: &BucketPrefix, cause: String) -> Self {
        let (code, advice) = (String::new(), String::new());
        Self { folder: folder.to_string(), code, cause, advice, may_pass: false }
    }
}

/// What the user can do about an error.
fn advice(status: u16, code: &str, message: &str) -> &'static str {
    match code {
        "NoSuchBucket" => "create the bucket, or correct backup-dir",
        "InvalidAccessKeyId" | "NotSignedUp" => {
            "the server does not recognize the access key: correct AWS_ACCESS_KEY_ID"
        }
        "SignatureDoesNotMatch" => {
            "the secret key does not match the access key: correct AWS_SECRET_ACCESS_KEY"
        }
        "ExpiredToken" => "use non-expiring credentials",
        "RequestTimeTooSkewed" | "RequestExpired" => CLOCK,
        // A signed URL that is expired or not yet valid is rejected with a generic code.
        "AccessDenied" if message.contains("expired") || message.contains("not yet valid") => CLOCK,
        "AccessDenied" => {
            "allow this access key to list the bucket, and to read, write and delete its objects"
        }
        "PermanentRedirect" | "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError" => {
            OTHER_REGION
        }
        _ if status < 500 && code.is_empty() => "check that backup-endpoint is the URL of an S3 server",
        _ => SERVER,
    }
}
