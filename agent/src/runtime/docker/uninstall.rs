//! Ends Docker's dependence on Skein's network driver. Once the driver is gone, Docker waits for it whenever it touches
//! one of its networks or their containers.

use std::time::Duration;

use bollard::{
    Docker,
    query_parameters::{ListContainersOptions, ListNetworksOptions},
};
use futures_util::future::try_join_all;
use skein_agent_network::driver::NAME;

use super::{super::RuntimeError, DockerRuntime, connection::filters};

/// Docker applies each container's own grace period.
const TIMEOUT: Duration = Duration::from_mins(10);

impl DockerRuntime {
    /// Stops the routed containers and removes their networks. `on_stop` first gets the ID and the name of each.
    ///
    /// # Errors
    /// The engine is unavailable or rejects a step.
    pub async fn remove_routed_networks(&self, on_stop: &dyn Fn(&str, &str)) -> Result<(), RuntimeError> {
        let removal = self.connection.call(TIMEOUT, |docker| async move {
            let networks = docker
                .list_networks(Some(ListNetworksOptions { filters: filters([("driver", NAME)]) }))
                .await?;
            let ids = networks.iter().filter_map(|network| network.id.as_deref());
            try_join_all(ids.map(|id| remove(&docker, id, on_stop))).await
        });
        removal.await.map(drop).map_err(|error| error.on_change(NAME))
    }
}

async fn remove(
    docker: &Docker,
    network: &str,
    on_stop: &dyn Fn(&str, &str),
) -> Result<(), bollard::errors::Error> {
    let options = ListContainersOptions {
        filters: filters([("network", network)]),
        ..ListContainersOptions::default()
    };
    let running = docker.list_containers(Some(options)).await?;
    let stops = running.iter().filter_map(|one| {
        let id = one.id.as_deref()?;
        on_stop(id, one.names.as_ref()?.first()?.strip_prefix('/')?);
        Some(docker.stop_container(id, None))
    });
    try_join_all(stops).await?;
    docker.remove_network(network).await
}
