//! Raises the process's open file limit. Each connection needs a file descriptor.

use std::{error::Error, io};

use rustix::{
    io::Errno,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};

/// Called once by `main`. The soft limit is 1,024 on almost all systems, for compatibility with `select`. The hard
/// limit is the most that the machine allows.
pub fn raise_limit() {
    let limits = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limits.maximum, ..limits }) {
        tracing::warn!(error = &error as &dyn Error, "failed to raise the open file limit");
    }
}

/// Whether a connection failed because this machine has run out of file descriptors or ports. Such an error implies
/// nothing about the peer.
#[must_use]
pub fn are_exhausted(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::ADDRNOTAVAIL))
}
