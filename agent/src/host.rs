//! The machine that the agent runs on: its clock, kernel statistics, resolver settings and file labels.

pub mod clock;
pub mod kernel_stats;
pub(crate) mod resolver_settings;
pub(crate) mod selinux;
pub mod system;

use std::io;

/// Runs blocking I/O on a thread of its own.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

/// `None` = the file does not exist.
pub(crate) fn if_present<T>(done: io::Result<T>) -> io::Result<Option<T>> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        done => done.map(Some),
    }
}
