//! Image errors and their status codes.

use tonic::Code;

use super::ErrorParts;

/// Why a task on a node's images failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    #[error("node {node} is not responding")]
    Unreachable { node: String },
    #[error("node {node}: {reason}")]
    Failed { node: String, reason: String },
    #[error("no node is ready to store the image: see skein node ls")]
    NoNode,
    #[error("no ready node stores the image: deploy again with --build, or send it with skein image push")]
    NoHolder,
}

pub(super) fn parts() -> ErrorParts {
    ErrorParts::new(Code::FailedPrecondition, "IMAGE_TRANSFER_FAILED")
}
