//! The errors of the masters' HTTP client.

use std::{error::Error, io, iter, time::Duration};

/// Why a call failed. `Display` contains neither the URL nor credentials: the caller knows the URL, which may hold a
/// token.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("invalid address: {reason}")]
    Url { reason: String },
    #[error("header {name:?} cannot be sent")]
    Header { name: String },
    #[error("{reason}; correct it in the master's environment")]
    Proxy { reason: String },
    #[error("cannot connect to {peer}")]
    Connect { peer: String, source: RootCause },
    #[error("no trusted certificates were found on this machine")]
    NoRoots,
    #[error("TLS handshake with {peer} failed")]
    Tls { peer: String, source: RootCause },
    #[error("{peer} does not speak HTTP")]
    Exchange { peer: String, source: RootCause },
    #[error("{peer}: the response exceeds {limit} bytes")]
    TooLong { peer: String, limit: usize },
    #[error("{peer}: the response was interrupted")]
    BrokenOff { peer: String, source: RootCause },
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
            Self::Url { .. } | Self::Header { .. } | Self::Proxy { .. } | Self::Redirect { .. } => false,
            Self::Status { status, .. } => matches!(*status, 408 | 429 | 500..),
            _ => true,
        }
    }
}

/// The innermost cause of a library's error. The outer ones add nothing that a user can act on, and may quote the URL.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct RootCause {
    message: String,
    pub(super) is_tls: bool,
}

impl RootCause {
    pub(super) fn of(error: &(dyn Error + 'static)) -> Self {
        let causes = iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
            // `source` would skip the error that this one wraps.
            Some(wrapper) => wrapper.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => error.source(),
        });
        let root = causes.last().unwrap_or(error);
        Self { message: root.to_string(), is_tls: root.is::<rustls::Error>() }
    }
}
