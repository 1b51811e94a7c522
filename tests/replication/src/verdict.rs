//! Why a run did not pass.

use std::{fmt, io};

#[derive(Debug)]
pub enum Failure {
    /// The engine broke its promise.
    Violation(String),
    /// The rig or its host failed, which says nothing about the engine.
    Inconclusive(String),
}

pub type Outcome<T = ()> = Result<T, Failure>;

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Inconclusive(error.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violation(reason) => write!(formatter, "FAILED: {reason}"),
            Self::Inconclusive(reason) => write!(formatter, "inconclusive: {reason}"),
        }
    }
}
