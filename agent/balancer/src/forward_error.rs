//! Why a request did not get a response from an instance, and the consequences: the status returned to the client, and
//! the outcome recorded for the instance.
//!
//! Failures caused by the client or by this node never count against the instance.

use std::{io, time::Duration};

use hyper::StatusCode;
use skein_agent_core::balance::{AttemptResult, NoEndpoint};
use skein_os::open_files;

// Status codes of gRPC.
const GRPC_DEADLINE_EXCEEDED: &str = "4";
const GRPC_RESOURCE_EXHAUSTED: &str = "8";
pub(crate) const GRPC_UNAVAILABLE: &str = "14";

/// Why a request got no response from an instance.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForwardError {
    #[error(transparent)]
    NoEndpoint(#[from] NoEndpoint),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the instance did not respond within {0:?}")]
    Late(Duration),
    #[error("the instance closed the connection before it responded")]
    Broken(#[source] io::Error),
    #[error(
        "the instance's response is invalid or has too many headers; check `port` and `upstream`, which must be https if the port expects TLS"
    )]
    Invalid(#[source] io::Error),
    #[error("the instance refused the request on this connection")]
    Refused(#[source] io::Error),
    #[error(transparent)]
    Client(#[from] UploadError),
}

impl ForwardError {
    /// Whether an instance may have processed the request.
    pub(crate) const fn was_sent(&self) -> bool {
        matches!(self, Self::Late(_) | Self::Broken(_) | Self::Invalid(_))
    }

    pub(crate) fn ending(&self) -> AttemptResult {
        match self {
            Self::Connect(ConnectError::Failed(error)) if open_files::are_exhausted(error) => {
                AttemptResult::Abandoned
            }
            // An alert may concern only the server name, which the client chose.
            Self::Connect(ConnectError::Tls(error)) if is_tls_alert(error) => AttemptResult::Abandoned,
            Self::NoEndpoint(_) | Self::Connect(_) | Self::Refused(_) => AttemptResult::Unreachable,
            Self::Late(_) => AttemptResult::Late,
            Self::Broken(_) | Self::Invalid(_) => AttemptResult::Broken,
            Self::Client(_) => AttemptResult::Abandoned,
        }
    }

    pub(crate) const fn status(&self) -> StatusCode {
        match self {
            Self::NoEndpoint(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Connect(_) | Self::Broken(_) | Self::Invalid(_) | Self::Refused(_) => {
                StatusCode::BAD_GATEWAY
            }
            Self::Late(_) => StatusCode::GATEWAY_TIMEOUT,
            Self::Client(UploadError::TooLarge(_)) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Client(UploadError::LengthRequired) => StatusCode::LENGTH_REQUIRED,
            Self::Client(UploadError::TooSlow) => StatusCode::REQUEST_TIMEOUT,
            Self::Client(UploadError::Broken) => StatusCode::BAD_REQUEST,
        }
    }

    pub(crate) const fn grpc_status(&self) -> &'static str {
        match self {
            Self::NoEndpoint(_)
            | Self::Connect(_)
            | Self::Broken(_)
            | Self::Invalid(_)
            | Self::Refused(_) => GRPC_UNAVAILABLE,
            Self::Late(_) | Self::Client(UploadError::TooSlow | UploadError::Broken) => {
                GRPC_DEADLINE_EXCEEDED
            }
            Self::Client(UploadError::TooLarge(_) | UploadError::LengthRequired) => GRPC_RESOURCE_EXHAUSTED,
        }
    }
}

fn is_tls_alert(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|cause| cause.downcast_ref()), Some(rustls::Error::AlertReceived(_)))
}

/// Why no connection to an instance could be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("timed out after {0:?} connecting to the instance")]
    Late(Duration),
    #[error("the connection to the instance failed; check that it listens on the configured port")]
    Failed(#[source] io::Error),
    #[error("the TLS handshake with the instance failed; check `port` and `upstream`")]
    Tls(#[source] io::Error),
    #[error("the instance closed the new connection immediately")]
    Handshake(#[source] hyper::Error),
}

/// Why the client's request body was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UploadError {
    #[error("the request body exceeds this service's limit of {0} bytes")]
    TooLarge(u64),
    #[error("a GET or HEAD request with a body of this size needs a Content-Length header")]
    LengthRequired,
    #[error("the client sent the request body too slowly")]
    TooSlow,
    #[error("the client closed the connection before the end of the request")]
    Broken,
}

impl From<UploadError> for io::Error {
    fn from(error: UploadError) -> Self {
        Self::other(error)
    }
}
