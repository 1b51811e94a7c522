//! File system work that backups, copies and restores share.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::host::{blocking, if_present};

/// The staging directory of an existing volume, next to its content. It is used for nothing else, so the leftovers of
/// an interrupted restore can be deleted.
pub(super) const STAGING: &str = "restoring";
/// The subdirectory of an unfinished copy or restore that becomes the volume's content.
pub(super) const CONTENT: &str = "content";

pub(super) fn remove(directory: &Path) -> io::Result<()> {
    if_present(fs::remove_dir_all(directory)).map(drop)
}

pub(super) async fn discard(staging: PathBuf) {
    let directory = staging.display().to_string();
    if let Err(error) = blocking(move || remove(&staging)).await {
        tracing::warn!(directory, %error, "failed to remove an incomplete restore's temporary directory");
    }
}
