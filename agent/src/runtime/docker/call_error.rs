//! Classifies failed engine calls and maps them to step errors.
//!
//! Invariant: a missing response, or a response from an engine that is shutting down, is `Unavailable` for every kind
//! of call, and implies nothing about the container.
//!
//! See `agent/core` for how the agent reacts.

use std::time::Duration;

use bollard::errors::Error as BollardError;
use serde::Deserialize;
use skein_common::cause::{EngineCause, RegistryRefusal};

use super::super::RuntimeError;

/// Longer messages are truncated, because they become part of reports that are replicated through the log.
const LONGEST_MESSAGE: usize = 512;

/// A failed call, before its meaning for the caller is known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum CallError {
    /// The connection was refused, reset or closed early, or the call timed out.
    #[error("{0}")]
    NoAnswer(String),
    /// The engine responded with an error.
    #[error("{message}")]
    Refused { status: u16, message: String },
    /// The response does not have the format that the API specifies.
    #[error("invalid response: {0}")]
    Unreadable(String),
}

impl CallError {
    pub(super) fn late(limit: Duration) -> Self {
        Self::NoAnswer(format!("no response within {limit:?}"))
    }

    pub(super) fn is(&self, wanted: u16) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == wanted)
    }

    /// Classifies the error of a read-only call. An engine that fails such a call is unhealthy.
    pub(super) fn on_read(self, id: &str) -> RuntimeError {
        match self {
            Self::Refused { status: 404, .. } => RuntimeError::NotFound(id.to_owned()),
            Self::Refused { status: 500.., message } => RuntimeError::Unavailable(message),
            other => other.classify_by_message(),
        }
    }

    pub(super) fn on_create(self, image: &str) -> RuntimeError {
        match self {
            Self::Refused { status: 404, message } if EngineCause::AboutImage.matches(&message) => {
                RuntimeError::Image { image: image.to_owned(), reason: message }
            }
            // If the engine rejects a parameter or cannot find what it refers to (a driver, a network), a retry would
            // not help.
            Self::Refused { status: 400 | 404, message } => RuntimeError::Rejected(message),
            other => other.classify_by_message(),
        }
    }

    /// Classifies the error of a start, stop or remove call.
    pub(super) fn on_change(self, id: &str) -> RuntimeError {
        match self {
            Self::Refused { status: 404, message } if EngineCause::NoSuchContainer.matches(&message) => {
                RuntimeError::NotFound(id.to_owned())
            }
            other => other.classify_by_message(),
        }
    }

    pub(super) fn on_pull(self, image: &str) -> RuntimeError {
        match self {
            Self::NoAnswer(reason) => RuntimeError::Unavailable(reason),
            Self::Refused { status: 502..=504, message } => RuntimeError::Unavailable(message),
            other => RuntimeError::Image { image: image.to_owned(), reason: other.of_registry() },
        }
    }

    /// Describes the error of a call that has asked a registry.
    pub(super) fn of_registry(self) -> String {
        match self {
            Self::Refused { status, message } => RegistryRefusal::with_status(status, message),
            Self::NoAnswer(reason) | Self::Unreadable(reason) => reason,
        }
    }

    fn classify_by_message(self) -> RuntimeError {
        match self {
            Self::NoAnswer(reason) => RuntimeError::Unavailable(reason),
            Self::Refused { status, message } => {
                let of_node = [EngineCause::PortTaken, EngineCause::BadMount, EngineCause::DiskFull];
                if of_node.iter().any(|cause| cause.matches(&message)) {
                    RuntimeError::Rejected(without_endpoint(&message).to_owned())
                } else if matches!(status, 502..=504)
                    || (status >= 500 && EngineCause::GoingDown.matches(&message))
                {
                    RuntimeError::Unavailable(message)
                } else {
                    RuntimeError::Failed(message)
                }
            }
            Self::Unreadable(_) => RuntimeError::Failed(self.to_string()),
        }
    }
}

/// `None` = the engine does not have the object.
pub(super) fn if_found<T>(answer: Result<T, CallError>) -> Result<Option<T>, CallError> {
    answer.map(Some).or_else(|error| if error.is(404) { Ok(None) } else { Err(error) })
}

/// Strips the uninformative prefix from `driver failed programming external connectivity on endpoint skein-web-1-…
/// (59f4…): Bind for 0.0.0.0:80 failed: port is already allocated`.
fn without_endpoint(message: &str) -> &str {
    match message.split_once("): ") {
        Some((before, after)) if before.contains("on endpoint") => after,
        _ => message,
    }
}

impl From<BollardError> for CallError {
    fn from(error: BollardError) -> Self {
        match error {
            BollardError::DockerResponseServerError { status_code, message } => {
                Self::Refused { status: status_code, message: shortened(message) }
            }
            // Only a pull can respond with 200 and fail later in the stream.
            BollardError::DockerStreamError { error } => {
                Self::Refused { status: 500, message: shortened(error) }
            }
            BollardError::JsonDataError { .. }
            | BollardError::JsonSerdeError { .. }
            | BollardError::StrParseError { .. }
            | BollardError::APIVersionParseError {} => Self::Unreadable(shortened(error.to_string())),
            _ => Self::NoAnswer(shortened(root(&error))),
        }
    }
}

/// Returns the root cause (`Connection refused`) without the client's wrapper errors.
fn root(error: &dyn std::error::Error) -> String {
    std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error).to_string()
}

/// Extracts the message from the body of an error response.
pub(super) fn message(body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct EngineErrorBody {
        message: String,
    }
    let text = String::from_utf8_lossy(body);
    let start = text.find('{').unwrap_or(0);
    // Parse only the first value, because the terminator of a chunked body may follow it.
    let parsed = serde_json::Deserializer::from_str(&text[start..]).into_iter::<EngineErrorBody>().next();
    shortened(parsed.and_then(Result::ok).map_or_else(|| text.trim().to_owned(), |refusal| refusal.message))
}

pub(super) fn shortened(mut message: String) -> String {
    if message.len() > LONGEST_MESSAGE {
        message.truncate(message.floor_char_boundary(LONGEST_MESSAGE));
        message.push('…');
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(status: u16, message: &str) -> CallError {
        CallError::Refused { status, message: message.to_owned() }
    }

    #[test]
    fn start_is_rejected_only_for_port_and_mount_errors() {
        let bind = "Bind for 0.0.0.0:80 failed: port is already allocated";
        let endpoint =
            format!("driver failed programming external connectivity on endpoint skein-web-1 (59f4): {bind}");
        let listen = "Error starting userland proxy: listen tcp4 0.0.0.0:80: bind: address already in use";
        let mount = "OCI runtime create failed: error mounting \"/etc\" to rootfs: not a directory: unknown";
        let program = "OCI runtime create failed: exec: \"/nope\": no such file or directory: unknown";
        let containerd = "connection error: desc = \"transport: error while dialing: dial unix: refused\"";
        for (status, message, expected) in [
            (500, endpoint.as_str(), RuntimeError::Rejected(bind.to_owned())),
            (500, listen, RuntimeError::Rejected(listen.to_owned())),
            (400, mount, RuntimeError::Rejected(mount.to_owned())),
            (400, program, RuntimeError::Failed(program.to_owned())),
            (500, containerd, RuntimeError::Unavailable(containerd.to_owned())),
            (503, "busy", RuntimeError::Unavailable("busy".to_owned())),
            (404, "No such container: x", RuntimeError::NotFound("x".to_owned())),
            (
                409,
                "container is marked for removal",
                RuntimeError::Failed("container is marked for removal".to_owned()),
            ),
        ] {
            assert_eq!(refused(status, message).on_change("x"), expected);
        }
    }

    #[test]
    fn create_distinguishes_missing_image_from_invalid_parameter() {
        let missing = "No such image: web:1";
        let image = RuntimeError::Image { image: "web:1".to_owned(), reason: missing.to_owned() };
        assert_eq!(refused(404, missing).on_create("web:1"), image);
        let mount = "invalid mount config for type \"bind\": bind source path does not exist: /x";
        assert_eq!(refused(400, mount).on_create("web:1"), RuntimeError::Rejected(mount.to_owned()));
        let full = RuntimeError::Rejected("no space left on device".to_owned());
        assert_eq!(refused(500, "no space left on device").on_create("web:1"), full);
        assert_eq!(refused(500, "boom").on_create("web:1"), RuntimeError::Failed("boom".to_owned()));
    }

    #[test]
    fn failed_read_means_the_engine_is_unavailable() {
        assert_eq!(refused(500, "boom").on_read("x"), RuntimeError::Unavailable("boom".to_owned()));
        assert_eq!(refused(404, "gone").on_read("x"), RuntimeError::NotFound("x".to_owned()));
        let reset = CallError::NoAnswer("reset".to_owned());
        assert_eq!(reset.clone().on_read("x"), RuntimeError::Unavailable("reset".to_owned()));
        assert_eq!(reset.on_pull("x"), RuntimeError::Unavailable("reset".to_owned()));
    }

    #[test]
    fn long_messages_are_truncated_at_a_char_boundary() {
        let cut = shortened("ä".repeat(LONGEST_MESSAGE));
        assert!(cut.ends_with("ä…") && cut.len() <= LONGEST_MESSAGE + '…'.len_utf8());
    }
}
