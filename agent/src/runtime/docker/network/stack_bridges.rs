//! Service names for an agent without root: each stack gets a bridge network, in which Docker resolves them.
//!
//! Invariant: a network belongs to one node, because agents that share an engine could otherwise create it twice.

use std::collections::HashMap;

use bollard::{
    models::{ContainerCreateBody, EndpointSettings, HostConfig, NetworkCreateRequest, NetworkingConfig},
    query_parameters::ListNetworksOptions,
};
use skein_common::service::service_key;
use tokio::{sync::Mutex, time::Instant};

use super::stack_networks::{RESERVED_FOR, remove_if_unused};
use crate::runtime::{
    ContainerConfig, Owner, RuntimeError,
    docker::{call_error::CallError, connection::EngineConnection, labels},
};

/// Routed networks have a hyphen instead.
const PREFIX: &str = "skein_";

#[derive(Debug, Default)]
pub(crate) struct StackBridges {
    /// When each network was last requested. The lock also serializes their creation and removal.
    requested: Mutex<HashMap<String, Instant>>,
}

impl StackBridges {
    /// Puts the container into its stack's network. Docker has addresses for only about 30 networks by default, so a
    /// container whose network is rejected runs on the default bridge.
    pub(in crate::runtime::docker) async fn join(
        &self,
        connection: &EngineConnection,
        owner: Owner,
        config: &ContainerConfig,
        body: &mut ContainerCreateBody,
    ) -> Result<(), RuntimeError> {
        let name = format!("{PREFIX}{}_{}", owner.node, config.stack);
        match self.create_if_missing(connection, owner, &name).await {
            Ok(()) => {
                let aliases = Some(aliases(&config.stack, &config.identity.service_name));
                let settings = EndpointSettings { aliases, ..EndpointSettings::default() };
                body.host_config.get_or_insert_default().network_mode = Some(name.clone());
                body.networking_config =
                    Some(NetworkingConfig { endpoints_config: Some([(name, settings)].into()) });
            }
            Err(error @ CallError::Refused { .. }) => {
                tracing::warn!(%error, network = name, "failed to create a Docker network; the container has no service names");
            }
            Err(error) => return Err(error.on_change(&name)),
        }
        Ok(())
    }

    /// A new network replaces the node's unused ones, so that they do not accumulate.
    async fn create_if_missing(
        &self,
        connection: &EngineConnection,
        owner: Owner,
        name: &str,
    ) -> Result<(), CallError> {
        let mut requested = self.requested.lock().await;
        requested.retain(|_, at| at.elapsed() < RESERVED_FOR);
        requested.insert(name.to_owned(), Instant::now());
        let options =
            ListNetworksOptions { filters: Some([("label".to_owned(), labels::filter(owner, None))].into()) };
        let listed = connection.query(|docker| async move { docker.list_networks(Some(options)).await });
        let mut own: Vec<String> = listed.await?.into_iter().filter_map(|network| network.name).collect();
        if own.iter().any(|network| network == name) {
            return Ok(());
        }
        own.retain(|network| !requested.contains_key(network));
        for network in own {
            let _retried_with_the_next = remove_if_unused(connection, &network).await;
        }
        let mut request = NetworkCreateRequest { name: name.to_owned(), ..NetworkCreateRequest::default() };
        labels::write_owner(request.labels.get_or_insert_default(), owner);
        let created = connection
            .call(connection.limits.change, |docker| async move { docker.create_network(request).await });
        created.await.map(drop)
    }
}

/// Docker adds the container's name and hostname.
fn aliases(stack: &str, service: &str) -> Vec<String> {
    if stack.is_empty() {
        return vec![service.to_owned()];
    }
    let key = service_key(stack, service);
    vec![service.to_owned(), key.to_owned(), format!("{key}.{stack}")]
}

pub(crate) fn has_stack_bridge(host: &HostConfig) -> bool {
    host.network_mode.as_ref().is_some_and(|name| name.starts_with(PREFIX))
}
