//! Takes a machine out of service that the masters have rejected as a copy of a running node.
//!
//! Invariant: the tunnel and the containers are stopped, but no data is deleted. The rejection outlasts a reboot, so the
//! copy neither restarts them from its checkpoint nor takes the node over while the original is disconnected.

use std::{
    error::Error,
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::join_all;
use skein_common::{ClusterId, NodeId, service::DEFAULT_STOP_GRACE};
use skein_os::durable_file;
use tokio::task::spawn_blocking;

use crate::{
    runtime::{ContainerRuntime, Owner, RuntimeError},
    worker::checkpoint,
};

const MARKER: &str = "duplicate";

#[derive(Debug, thiserror::Error)]
#[error(
    "another machine runs this node with a copy of this agent's data directory, as after cloning a VM: run skein \
     leave --force, then skein join. If this is the original, shut the copy down, delete {}, and start the agent",
    marker.display()
)]
pub struct DuplicateNode {
    marker: PathBuf,
}

pub(super) struct DuplicateFence {
    pub(super) node: NodeId,
    pub(super) directory: Option<PathBuf>,
    pub(super) runtime: Arc<dyn ContainerRuntime>,
}

impl fmt::Debug for DuplicateFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DuplicateFence").field("node", &self.node).finish_non_exhaustive()
    }
}

impl DuplicateFence {
    pub(super) fn was_engaged(&self) -> bool {
        self.directory.as_ref().is_some_and(|directory| directory.join(MARKER).exists())
    }

    /// Idempotent. No other task of the agent may be running.
    pub(super) async fn engage(&self, cluster: Option<ClusterId>) -> DuplicateNode {
        let directory = self.directory.as_deref();
        if let Some(Err(error)) = directory.map(|directory| durable_file::replace(directory, MARKER, b"")) {
            tracing::warn!(error = &error as &dyn Error, "failed to record that this node is a duplicate");
        }
        if let Err(error) = self.remove_tunnel().await {
            tracing::error!(
                error = &error as &dyn Error,
                "failed to remove the tunnel of this duplicate node"
            );
        }
        if let Some(cluster) = cluster
            && let Err(error) = self.stop_containers(Owner { cluster, node: self.node }).await
        {
            tracing::error!(
                error = &error as &dyn Error,
                "failed to stop the containers of this duplicate node"
            );
        }
        DuplicateNode { marker: directory.unwrap_or(Path::new("")).join(MARKER) }
    }

    /// The tunnel has the original's key. Each packet, even a keepalive, would divert the original's traffic to the copy.
    async fn remove_tunnel(&self) -> io::Result<()> {
        let (Some(directory), node) = (self.directory.clone(), self.node) else { return Ok(()) };
        spawn_blocking(move || skein_agent_network::disconnect(&directory, node)).await?
    }

    async fn stop_containers(&self, owner: Owner) -> Result<(), RuntimeError> {
        let containers = self.runtime.list(owner, None).await?;
        tracing::info!(containers = containers.len(), "stopping the containers of this duplicate node");
        let running: Vec<_> =
            containers.iter().filter(|one| one.status.is_running()).map(|one| one.id.as_str()).collect();
        if let Some(directory) = self.directory.as_ref().filter(|_| !running.is_empty())
            && let Err(error) = checkpoint::note_disconnection(directory, &running)
        {
            tracing::warn!(error = &error as &dyn Error, "failed to record why the containers stop");
        }
        let stops = containers.iter().map(|one| self.runtime.stop(&one.id, DEFAULT_STOP_GRACE));
        join_all(stops).await.into_iter().collect()
    }
}
