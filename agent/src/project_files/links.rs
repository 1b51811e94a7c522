//! Gives a kept container a stable path to each read-only copy, so that a restart can bring another version.
//!
//! The engine cannot change a container's mounts, but follows a link at each start. No container can reach these links.

use std::{
    io,
    path::{Path, PathBuf},
};

use skein_agent_core::balance;
use skein_common::InstanceId;
use tokio::fs;

const DIRECTORY: &str = "links";

/// Points the link for this mount target at `source`, and returns it. It need not be durable: every start repeats this.
pub(super) async fn point(
    base: &Path,
    lineage: InstanceId,
    target: &str,
    source: &Path,
) -> io::Result<PathBuf> {
    let directory = base.join(DIRECTORY).join(lineage.to_string());
    let link = directory.join(format!("{:016x}", balance::key(target.as_bytes())));
    match fs::read_link(&link).await {
        Ok(present) if present == source => return Ok(link),
        Ok(_) => fs::remove_file(&link).await?,
        Err(_) => fs::create_dir_all(&directory).await?,
    }
    fs::symlink(source, &link).await.map(|()| link)
}

pub(super) async fn remove_unused(base: &Path, is_used: impl Fn(InstanceId) -> bool) -> io::Result<()> {
    let mut lineages = fs::read_dir(base.join(DIRECTORY)).await?;
    while let Some(entry) = lineages.next_entry().await? {
        if !entry.file_name().to_string_lossy().parse().is_ok_and(&is_used) {
            fs::remove_dir_all(entry.path()).await?;
        }
    }
    Ok(())
}
