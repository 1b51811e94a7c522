//! Removes containers on this node's engine that belong to removed nodes.
//!
//! An agent that has lost its data directory starts as a new node. The containers of the old node keep running, but no
//! agent manages them. The Hello lists every node that has containers in the engine. The leader responds with the nodes
//! among them that it has removed, and this module removes their containers.
//!
//! Invariant: only containers of this cluster are removed, and only if the leader listed their node. If a session
//! closes before all of them are gone, the next Hello lists the rest. Volumes are kept, and the session accepts no
//! assignments in the meantime, because a replacement would write to the volumes of a running container.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use skein_common::{ClusterId, NodeId, service::DEFAULT_STOP_GRACE};
use tokio::time::sleep;

use crate::runtime::{ContainerRuntime, Owner, RuntimeError};

const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Stops and removes all containers of these nodes. Returns only when none of them runs.
pub(super) async fn remove(runtime: Arc<dyn ContainerRuntime>, cluster: ClusterId, nodes: Vec<NodeId>) {
    for node in nodes {
        while let Err(error) = remove_of(&*runtime, Owner { cluster, node }).await {
            tracing::warn!(%node, %error, "failed to stop a previous node's containers; retrying");
            sleep(RETRY_AFTER).await;
        }
    }
}

async fn remove_of(runtime: &dyn ContainerRuntime, owner: Owner) -> Result<(), RuntimeError> {
    let containers = runtime.list(owner, None).await?;
    let stops = containers.iter().map(|one| runtime.stop(&one.id, DEFAULT_STOP_GRACE));
    join_all(stops).await.into_iter().collect::<Result<(), _>>()?;
    for container in &containers {
        let (node, id) = (owner.node, &container.id);
        match runtime.remove(id).await {
            Ok(()) => tracing::info!(%node, ?id, "removed a container left by a previous node identity"),
            Err(error) => {
                tracing::warn!(%node, ?id, %error, "failed to remove a stopped container");
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skein_common::{
        InstanceId, ServiceId,
        service::{ContainerSpec, Generation, ResourceRequirements},
    };

    use super::*;
    use crate::runtime::{ContainerConfig, ContainerIdentity, fake::FakeRuntime};

    #[tokio::test(start_paused = true)]
    async fn only_containers_of_removed_nodes_are_deleted() {
        let runtime = FakeRuntime::new();
        let cluster = ClusterId::from_random(1);
        let owner = |node| Owner { cluster, node: NodeId::from_random(node) };
        for node in [1, 2, 3] {
            let config = ContainerConfig {
                stack: String::new(),
                identity: ContainerIdentity {
                    instance: InstanceId::from_random(node),
                    attempt: 1,
                    service: ServiceId::from_random(1),
                    service_name: "web".to_owned(),
                    slot: 1,
                    generation: Generation(1),
                },
                image: String::new(),
                container: ContainerSpec::new("web:1"),
                resources: ResourceRequirements::default(),
                ports: Vec::new(),
                network: Default::default(),
                exposed: None,
                devices: Vec::new(),
                files: Vec::new(),
                anonymous_volumes: [].into(),
                declared_ports: Vec::new(),
            };
            let id = runtime.create(owner(node), &config).await.unwrap();
            runtime.start(&id).await.unwrap();
        }
        assert_eq!(runtime.owners().await.unwrap().len(), 3);
        remove(Arc::new(runtime.clone()), cluster, vec![owner(2).node, owner(9).node]).await;
        assert_eq!(runtime.owners().await.unwrap(), [owner(1), owner(3)]);
        assert_eq!(runtime.running(), 2);
    }
}
