//! Recognizes the errors of Docker, containerd and runc, which have no codes.

use super::RegistryRefusal;
use crate::instance::InstanceCause;

/// What an error message of the container engine can mean. A message can match several causes, so the caller tests for
/// those that its call can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineCause {
    /// The engine is shutting down. Every call fails then, so the error is not specific to this one.
    GoingDown,
    /// The client's API version is too new or too old.
    ApiVersion,
    /// Another process or container is using a host port.
    PortTaken,
    /// A mount cannot be set up on this node.
    BadMount,
    /// The source of a bind mount does not exist.
    MissingPath,
    /// The engine's disk is full. Another node may have space.
    DiskFull,
    /// The object that a call did not find is the image.
    AboutImage,
    /// The containerd store has loaded an image that it cannot use.
    UnpackFailed,
    NoSuchContainer,
    RemovalInProgress,
    /// Docker rejects an exec, because it considers the container paused.
    Paused,
    /// A pause was rejected, because the container is paused.
    AlreadyPaused,
    /// Docker does not consider the container paused.
    NotPaused,
    /// Docker considers the container paused, but runc finds its cgroup thawed.
    NotFrozen,
    /// runc rejects an exec, because it finds the cgroup frozen.
    Frozen,
}

impl EngineCause {
    #[must_use]
    pub fn matches(self, message: &str) -> bool {
        let message = message.to_lowercase();
        self.phrases().iter().any(|phrase| message.contains(phrase))
    }

    const fn phrases(self) -> &'static [&'static str] {
        match self {
            Self::GoingDown => &[
                "shutting down",
                "transport is closing",
                "error while dialing",
                "connection error",
                "connection refused",
                "connection reset",
                "ttrpc: closed",
                "context canceled",
                "context deadline exceeded",
                ": unavailable",
                "code = unavailable",
            ],
            Self::ApiVersion => &["supported api version"],
            Self::PortTaken => {
                &["port is already allocated", "address already in use", "ports are not available"]
            }
            Self::BadMount => &[
                "invalid mount config",
                "bind source path does not exist",
                "error mounting",
                "failed to mount",
                "error while mounting volume",
                "mount source path",
                "trying to mount a directory onto a file",
            ],
            Self::MissingPath => &["bind source path does not exist"],
            Self::DiskFull => &["no space left on device", "disk quota exceeded"],
            Self::AboutImage => &["image"],
            Self::UnpackFailed => &["error unpacking"],
            Self::NoSuchContainer => &["no such container"],
            Self::RemovalInProgress => &["already in progress"],
            Self::Paused => &["is paused, unpause"],
            Self::AlreadyPaused => &["is already paused"],
            Self::NotPaused => &["is not paused"],
            Self::NotFrozen => &["container not paused"],
            Self::Frozen => &["cannot exec in a paused container"],
        }
    }
}

impl InstanceCause {
    /// Classifies the engine's error for an instance that could not be created.
    #[must_use]
    pub fn of_rejection(message: &str) -> Self {
        if EngineCause::MissingPath.matches(message) {
            Self::MissingPath
        } else if RegistryRefusal::is_final(message) {
            Self::UnknownImage
        } else {
            Self::Other
        }
    }
}
