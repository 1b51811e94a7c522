//! Connects containers to the routed network or to the node's own.
//!
//! Invariant: a routed container is created only when the kernel has the rules for its instance.
//!
//! See `bind_addresses` for containers with host ports, and `agent/network` for the driver.

pub(super) mod resolv_conf;

use std::{
    collections::HashMap,
    net::Ipv4Addr,
    sync::{Arc, OnceLock},
};

use bollard::{
    models::{ContainerCreateBody, EndpointSettings, Ipam, NetworkCreateRequest, NetworkingConfig},
    query_parameters::ListNetworksOptions,
};
use skein_agent_network::{
    NetworkHandle,
    driver::{EndpointOptions, NAME},
    is_port_taken,
};
use tokio::sync::Mutex;

use super::{
    super::{ContainerConfig, RuntimeError},
    connection::EngineConnection,
};

pub(super) const HOST: &str = "host";
/// These versions crash when a container leaves the network of a plugin.
const BROKEN_ENGINES: [&str; 3] = ["29.0.0", "29.0.1", "29.0.2"];

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct RoutedNetwork {
    pub(super) data_path: Arc<OnceLock<NetworkHandle>>,
    /// Before version 25, Docker lets concurrent calls create several networks with the same name.
    creating: Arc<Mutex<()>>,
}

impl RoutedNetwork {
    /// Returns the container's endpoint once the node is ready for it. `node` is the advertised address.
    pub(super) async fn prepare(
        &self,
        connection: &EngineConnection,
        node: &str,
        config: &ContainerConfig,
        address: Ipv4Addr,
    ) -> Result<EndpointOptions, RuntimeError> {
        let unsupported = || RuntimeError::Rejected("this agent does not support routed networks".to_owned());
        let (data_path, instance) = (self.data_path.get().ok_or_else(unsupported)?, config.identity.instance);
        if let Some(port) =
            config.ports.iter().find(|port| is_port_taken(node, port.protocol, port.host_port))
        {
            let reason = format!(
                "failed to publish port {}/{}: address already in use",
                port.host_port, port.protocol
            );
            return Err(RuntimeError::Rejected(reason));
        }
        let settings = data_path.admit(instance, address).await.map_err(RuntimeError::NetworkPending)?;
        // Checked each time, because `docker system prune` removes an unused network.
        Box::pin(self.create_if_missing(connection)).await?;
        let has_host_ports = !config.ports.is_empty();
        Ok(EndpointOptions {
            instance,
            address,
            gateway: settings.gateway,
            mtu: settings.mtu,
            has_host_ports,
        })
    }

    async fn create_if_missing(&self, connection: &EngineConnection) -> Result<(), RuntimeError> {
        let _turn = self.creating.lock().await;
        let options = ListNetworksOptions {
            filters: Some(HashMap::from([("name".to_owned(), vec![NAME.to_owned()])])),
        };
        let read = connection.limits.read;
        let listed =
            connection.call(read, |docker| async move { docker.list_networks(Some(options)).await }).await;
        let listed = listed.map_err(|error| error.on_read("networks"))?;
        match listed.iter().find(|network| network.name.as_deref() == Some(NAME)) {
            Some(network) if network.driver.as_deref() == Some(NAME) => return Ok(()),
            Some(_) => {
                let reason =
                    format!("the Docker network {NAME} has another driver; run docker network rm {NAME}");
                return Err(RuntimeError::Rejected(reason));
            }
            None => {}
        }
        let engine = connection.call(read, |docker| async move { docker.version().await }).await;
        let version = engine.map_err(|error| error.on_read("version"))?.version.unwrap_or_default();
        if BROKEN_ENGINES.contains(&version.as_str()) {
            return Err(RuntimeError::Rejected(format!(
                "Docker {version} crashes with network plugins; upgrade Docker"
            )));
        }
        let request = NetworkCreateRequest {
            name: NAME.to_owned(),
            driver: Some(NAME.to_owned()),
            ipam: Some(Ipam { driver: Some("null".to_owned()), ..Ipam::default() }),
            ..NetworkCreateRequest::default()
        };
        let created = connection
            .call(connection.limits.change, |docker| async move { docker.create_network(request).await });
        created.await.map(drop).map_err(|error| error.on_change(NAME))
    }
}

pub(super) fn join_routed(body: &mut ContainerCreateBody, endpoint: &EndpointOptions) {
    body.host_config.get_or_insert_default().network_mode = Some(NAME.to_owned());
    let settings =
        EndpointSettings { driver_opts: Some(endpoint.to_driver_options()), ..EndpointSettings::default() };
    body.networking_config =
        Some(NetworkingConfig { endpoints_config: Some([(NAME.to_owned(), settings)].into()) });
}

/// The container has the node's host name unless its spec sets one, as in Swarm.
pub(super) fn join_host(body: &mut ContainerCreateBody, config: &ContainerConfig) {
    body.host_config.get_or_insert_default().network_mode = Some(HOST.to_owned());
    body.hostname.take_if(|_| config.container.hostname.is_empty());
}
