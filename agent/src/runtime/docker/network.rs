//! Connects containers to the routed network or to the node's own.
//!
//! Invariant: a routed container is created only when the kernel has the rules for its instance.
//!
//! See `bind_addresses` for containers with host ports, and `agent/network` for the driver.

pub(super) mod guest_networks;
pub(super) mod resolv_conf;
pub(super) mod stack_bridges;
pub(super) mod stack_networks;

use std::{
    net::Ipv4Addr,
    sync::{Arc, OnceLock},
};

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, EndpointSettings, NetworkingConfig};
use skein_agent_network::{
    NetworkHandle,
    driver::{EndpointOptions, has_interface},
    is_port_taken,
};
use tokio::task;

use self::stack_networks::StackNetworks;
use super::{
    super::{ContainerConfig, ContainerHealth, ContainerStatus, ContainerView, RuntimeError},
    DockerRuntime,
    connection::EngineConnection,
};

pub(super) const HOST: &str = "host";

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct RoutedNetwork {
    pub(super) data_path: Arc<OnceLock<NetworkHandle>>,
    networks: Arc<StackNetworks>,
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
        Box::pin(self.networks.create_if_missing(connection, &config.stack)).await?;
        let has_host_ports = !config.ports.is_empty();
        let view = Arc::clone(&data_path.view().borrow());
        let asking = view.members.get(&address).filter(|own| own.ipv6);
        let ipv6 = asking.is_some_and(|own| view.reaches_over_ipv6(own.node, own));
        if asking.is_some() && !ipv6 {
            tracing::warn!(%instance, "this node cannot provide IPv6; see docs/reference/networks.md");
        }
        Ok(EndpointOptions {
            instance,
            replica: config.container.is_kept().then_some((config.identity.service, config.identity.slot)),
            address,
            gateway: settings.gateway,
            mtu: settings.mtu,
            has_host_ports,
            ipv6,
        })
    }
}

impl DockerRuntime {
    /// Marks a routed container whose interface is gone. `docker start` of an earlier container with the same address
    /// takes the interface, and a health check on localhost does not notice.
    pub(super) async fn check_interface(
        &self,
        view: &mut ContainerView,
        address: Option<Ipv4Addr>,
    ) -> Result<(), RuntimeError> {
        let address = address.filter(|_| self.routed.data_path.get().is_some());
        let (Some(address), ContainerStatus::Running { health, .. }) = (address, &mut view.status) else {
            return Ok(());
        };
        // The second inspection rules out a container that has exited in the meantime.
        if matches!(task::spawn_blocking(move || has_interface(address)).await, Ok(Ok(false)))
            && self.inspect_raw(&view.id).await?.and_then(|found| found.state?.running) == Some(true)
        {
            *health = ContainerHealth::Detached;
        }
        Ok(())
    }
}

/// The address that Skein's driver has given a running container.
pub(super) fn routed_address(container: &ContainerInspectResponse) -> Option<Ipv4Addr> {
    let name = container.host_config.as_ref()?.network_mode.as_ref();
    let name = name.filter(|name| stack_networks::is_routed(name))?;
    container.network_settings.as_ref()?.networks.as_ref()?.get(name)?.ip_address.as_ref()?.parse().ok()
}

pub(super) fn join_routed(body: &mut ContainerCreateBody, stack: &str, endpoint: &EndpointOptions) {
    let name = stack_networks::name(stack);
    body.host_config.get_or_insert_default().network_mode = Some(name.clone());
    let settings = EndpointSettings {
        driver_opts: Some(endpoint.to_driver_options()),
        // Keeps the default route after `docker network connect`. Docker ignores this before version 28.
        gw_priority: Some(1),
        ..EndpointSettings::default()
    };
    body.networking_config = Some(NetworkingConfig { endpoints_config: Some([(name, settings)].into()) });
}

/// The container has the node's host name unless its spec sets one, as in Swarm.
pub(super) fn join_host(body: &mut ContainerCreateBody, config: &ContainerConfig) {
    body.host_config.get_or_insert_default().network_mode = Some(HOST.to_owned());
    body.hostname.take_if(|_| config.container.hostname.is_empty());
}
