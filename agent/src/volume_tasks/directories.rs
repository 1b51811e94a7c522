//! File system work that backups, copies and restores share.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use tokio::task;

/// The staging directory of an existing volume, next to its content. It is used for nothing else, so the leftovers of
/// an interrupted restore can be deleted.
pub(super) const STAGING: &str = "restoring";
/// The subdirectory of an unfinished copy or restore that becomes the volume's content.
pub(super) const CONTENT: &str = "content";

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    task::spawn_blocking(work).await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}

pub(super) fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

pub(super) async fn discard(staging: PathBuf) {
    let directory = staging.display().to_string();
    if let Err(error) = blocking(move || remove(&staging)).await {
        let error = &error as &dyn std::error::Error;
        tracing::warn!(directory, error, "failed to remove an incomplete restore's temporary directory");
    }
}
