//! Describes a failed request: its cause, whether a retry may help, and what the user can do.
//!
//! Invariant: a message never contains a presigned URL, because anyone who read it could use it.

use serde::Deserialize;
use ureq::Proxy;
use url::{Position, Url};

#[derive(Debug, thiserror::Error)]
pub enum S3Error {
    /// `code` is the S3 error code, such as `NoSuchBucket`, or empty.
    #[error("{}", rejection(*status, code, message))]
    Rejected { status: u16, code: String, message: String },
    #[error("{server}: {cause}")]
    NoResponse { server: String, cause: String },
    #[error("{server}: {cause}")]
    Untrusted { server: String, cause: String },
    #[error("the response is not a valid S3 response")]
    InvalidListing,
    #[error("the server did not send the requested range of {key}")]
    WrongLength { key: String },
}

/// What the user's settings are called, for [`S3Error::advice`].
#[derive(Debug)]
pub struct SettingNames {
    pub location: &'static str,
    pub endpoint: &'static str,
    pub region: &'static str,
    pub access_key: &'static str,
    pub secret_key: &'static str,
    /// The kind of machine that sends the requests.
    pub machine: &'static str,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ErrorBody {
    code: String,
    message: String,
}

fn rejection(status: u16, code: &str, message: &str) -> String {
    match (code, message.trim_end_matches('.')) {
        ("", _) => format!("HTTP status {status}"),
        (code, "") => code.to_owned(),
        (code, message) => format!("{code}: {message}"),
    }
}

impl S3Error {
    pub(crate) fn rejected(status: u16, body: &[u8]) -> Self {
        let ErrorBody { code, message } =
            quick_xml::de::from_str(&String::from_utf8_lossy(body)).unwrap_or_default();
        Self::Rejected { status, code, message }
    }

    pub(crate) fn no_response(url: &Url, proxy: Option<&Proxy>, error: &ureq::Error) -> Self {
        let via = proxy.map(|proxy| format!(" (through proxy {})", proxy.host())).unwrap_or_default();
        let server = format!("{}{via}", &url[Position::BeforeHost..Position::AfterPort]);
        let (cause, tls) = match error {
            ureq::Error::Io(error) => {
                (error.to_string(), error.get_ref().and_then(|inner| inner.downcast_ref()))
            }
            ureq::Error::Rustls(error) => (error.to_string(), Some(error)),
            ureq::Error::Timeout(_) => ("the request timed out".to_owned(), None),
            ureq::Error::BadUri(_) => ("the URL is invalid".to_owned(), None),
            error => (error.to_string(), None),
        };
        match tls {
            Some(rustls::Error::InvalidCertificate(_)) => Self::Untrusted { server, cause },
            _ => Self::NoResponse { server, cause },
        }
    }

    /// Whether a retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Rejected { status, code, .. } => {
                matches!(status, 408 | 429 | 500 | 502..)
                    || ["RequestTimeout", "BadDigest", "OperationAborted"].contains(&code.as_str())
            }
            Self::NoResponse { .. } => true,
            Self::Untrusted { .. } | Self::InvalidListing | Self::WrongLength { .. } => false,
        }
    }

    #[must_use]
    pub fn is_missing_object(&self) -> bool {
        matches!(self, Self::Rejected { code, .. } if code == "NoSuchKey")
    }

    /// What the user can do about the error.
    #[must_use]
    pub fn advice(&self, names: &SettingNames) -> String {
        let SettingNames { endpoint, machine, .. } = names;
        match self {
            Self::Rejected { status, code, message } => rejection_advice(*status, code, message, names),
            Self::NoResponse { .. } => {
                format!("check {endpoint}, and the network between this {machine} and the server")
            }
            Self::Untrusted { .. } => format!(
                "check {endpoint}; for a private CA, install its certificate on this {machine} or set SSL_CERT_FILE"
            ),
            Self::InvalidListing => format!("correct {endpoint}"),
            Self::WrongLength { .. } => "check whether the object is truncated".to_owned(),
        }
    }
}

fn rejection_advice(status: u16, code: &str, message: &str, names: &SettingNames) -> String {
    let SettingNames { location, endpoint, region, access_key, secret_key, machine } = names;
    let clock =
        || format!("clock skew between the server and this {machine} is too large: synchronize their clocks");
    match (status, code) {
        (_, "NoSuchBucket") => format!("create the bucket, or correct {location}"),
        (_, "InvalidAccessKeyId" | "NotSignedUp") => {
            format!("the server does not recognize the access key: correct {access_key}")
        }
        (_, "SignatureDoesNotMatch") => {
            format!("the secret key does not match the access key: correct {secret_key}")
        }
        (_, "ExpiredToken") => "renew the session token, or use non-expiring credentials".to_owned(),
        (_, "RequestTimeTooSkewed" | "RequestExpired") => clock(),
        // A signed URL that is expired or not yet valid is rejected with a generic code.
        (_, "AccessDenied") if message.contains("expired") || message.contains("not yet valid") => clock(),
        (_, "AccessDenied") => {
            "allow this access key to list the bucket, and to read, write and delete its objects".to_owned()
        }
        (300..400, _) | (_, "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError") => {
            format!("the bucket is in another region: set {region}")
        }
        (..500, "") => format!("check that {endpoint} is the URL of an S3 server"),
        _ => "check the S3 server's log".to_owned(),
    }
}
