//! Why an agent does not start or stops on its own, and the exit codes.

use std::io;

use super::duplicate::DuplicateNode;
use crate::{credentials::OpenCredentialsError, identity::OpenIdentityError};

/// `EX_IOERR`: the agent's data is unusable.
const EXIT_DATA: u8 = 74;
const EXIT_USAGE: u8 = 64;
/// `EX_SOFTWARE`: an internal invariant was violated.
const EXIT_INTERNAL: u8 = 70;

/// Why an agent failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartAgentError {
    #[error(transparent)]
    Identity(#[from] OpenIdentityError),
    #[error(transparent)]
    Credentials(#[from] OpenCredentialsError),
    #[error("failed to read the checkpoint")]
    Checkpoint(#[source] io::Error),
    #[error("failed to open the access log")]
    AccessLog(#[source] io::Error),
    #[error(transparent)]
    Duplicate(DuplicateNode),
}

impl StartAgentError {
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            // A restart would not help.
            Self::Identity(OpenIdentityError::InUse(_)) | Self::AccessLog(_) | Self::Duplicate(_) => {
                EXIT_USAGE
            }
            Self::Identity(_) | Self::Credentials(_) | Self::Checkpoint(_) => EXIT_DATA,
        }
    }
}

/// Why a running agent stopped on its own.
#[derive(Debug, thiserror::Error)]
pub enum AgentFailure {
    #[error("an agent task exited unexpectedly; see the log for the panic")]
    TaskDied,
    /// The cluster rejected the token, so the agent cannot join.
    #[error("{0}")]
    TokenRefused(String),
    #[error(transparent)]
    Duplicate(DuplicateNode),
}

impl AgentFailure {
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::TaskDied => EXIT_INTERNAL,
            Self::TokenRefused(_) | Self::Duplicate(_) => EXIT_USAGE,
        }
    }
}
