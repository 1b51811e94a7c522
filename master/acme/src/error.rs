//! Why an attempt failed, classified by when it should be retried.

use std::{fmt, time::Duration};

use instant_acme::{Error, Problem};
use skein_master_state::certificates::FailureKind;

const MAX_MESSAGE_CHARS: usize = 500;

#[derive(Debug)]
pub(crate) struct AttemptError {
    pub(crate) kind: FailureKind,
    pub(crate) message: String,
    pub(crate) retry_after: Option<Duration>,
    /// The server responded with 404, which Let's Encrypt also does while a database replica lags.
    pub(crate) is_not_found: bool,
}

impl AttemptError {
    /// The message may come from another server, and ends up in the state and on terminals.
    pub(crate) fn new(kind: FailureKind, message: impl fmt::Display) -> Self {
        let message =
            message.to_string().replace(char::is_control, " ").chars().take(MAX_MESSAGE_CHARS).collect();
        Self { kind, message, retry_after: None, is_not_found: false }
    }

    pub(crate) fn unavailable(message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Unavailable, message)
    }

    pub(crate) fn rejected(message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Rejected, message)
    }
}

impl fmt::Display for AttemptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for AttemptError {}

impl From<&Problem> for AttemptError {
    fn from(problem: &Problem) -> Self {
        let name = problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or("error");
        let kind = match name {
            "rateLimited" => FailureKind::RateLimited,
            // The next attempt registers the account again and reloads the order.
            "serverInternal" | "badNonce" | "accountDoesNotExist" | "orderNotReady" => {
                FailureKind::Unavailable
            }
            _ => FailureKind::Rejected,
        };
        Self::new(kind, format!("{name}: {}", problem.detail.as_deref().unwrap_or("no details")))
    }
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) => (&problem).into(),
            Error::Other(other) => other.downcast::<Self>().map_or_else(Self::rejected, |own| *own),
            Error::Json(error) => Self::unavailable(format!(
                "invalid response from the ACME server ({error}); check acme.directory"
            )),
            Error::Unsupported(_) => Self::rejected(error),
            _ => Self::unavailable(error),
        }
    }
}
