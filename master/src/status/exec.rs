//! Exec errors and their status codes.

use tonic::Code;

use super::ErrorParts;

/// Why a command does not run, or stopped running.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExecError {
    #[error("{name} is not running: it is {phase}")]
    NotRunning { name: String, phase: String },
    #[error("{name} has no running instance")]
    NoneRunning { name: String },
    #[error("{node}, which runs {name}, {why}")]
    Unreachable { name: String, node: String, why: String },
    #[error("{0}")]
    Refused(String),
    #[error("the connection to {peer} was lost; the command may still be running")]
    Lost { peer: String },
}

pub(super) fn parts(error: &ExecError) -> ErrorParts {
    let (code, reason) = match error {
        ExecError::NotRunning { .. } | ExecError::NoneRunning { .. } => {
            (Code::FailedPrecondition, "NOT_RUNNING")
        }
        ExecError::Unreachable { .. } => (Code::Unavailable, "NODE_UNREACHABLE"),
        ExecError::Refused(_) => (Code::FailedPrecondition, "EXEC_REFUSED"),
        ExecError::Lost { .. } => (Code::Unavailable, "EXEC_LOST"),
    };
    ErrorParts::new(code, reason)
}
