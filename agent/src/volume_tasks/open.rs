//! Opens the repository before a backup or a copy.
//!
//! Invariant: a node does not create a repository where it last found one. The location may have lost its mount or its
//! content, which successful backups would hide.

use std::fs;

use skein_os::durable_file;
use skein_volumes_protocol::{RepositoryConfig, RepositoryOperation};

use super::VolumeTaskContext;
use crate::host::blocking;

/// In the agent's data directory: identifies the outside repository that the node has opened last.
const FILE: &str = "backup-repository";

pub(super) async fn open(node: &VolumeTaskContext, repository: RepositoryConfig) -> Result<(), String> {
    let endpoint = repository.s3.as_ref().map_or("", |s3| s3.endpoint.as_str());
    let identity = format!("{} {} {endpoint}\n", node.owner()?.cluster, repository.location);
    // The masters track the repository in the cluster, and start a new one once all its copies are gone.
    let directory = node.data_dir.clone().filter(|_| repository.relay.is_none());
    let is_known = match directory.as_ref().map(|directory| directory.join(FILE)) {
        Some(path) => blocking(move || fs::read_to_string(path)).await.is_ok_and(|last| last == identity),
        None => false,
    };
    let work = if is_known { RepositoryOperation::Reopen } else { RepositoryOperation::Open };
    node.run(repository, work).await?;
    if let Some(directory) = directory.filter(|_| !is_known)
        && let Err(error) =
            blocking(move || durable_file::replace(&directory, FILE, identity.as_bytes())).await
    {
        // A full disk must not prevent a backup.
        tracing::warn!(%error, "failed to record the backup repository");
    }
    Ok(())
}
