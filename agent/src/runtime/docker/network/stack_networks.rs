//! The Docker networks of routed containers: one for each stack.
//!
//! They do not affect traffic. Docker's resolver at 127.0.0.11 answers the hostnames of all containers in the client's
//! Docker network before it asks the agent, so a network for the whole node would resolve names to other stacks.
//!
//! Invariant: a network is removed only if no container refers to it, and none is about to be created in it.

use std::{collections::HashMap, time::Duration};

use bollard::{
    models::{Ipam, Network, NetworkCreateRequest},
    query_parameters::{ListContainersOptions, ListNetworksOptions},
};
use skein_agent_network::driver::NAME as DRIVER;
use skein_common::routed::BROKEN_DOCKER_VERSIONS;
use tokio::{sync::Mutex, time::Instant};

use crate::runtime::{
    RuntimeError,
    docker::{
        call_error::CallError,
        connection::{EngineConnection, filters},
    },
};

/// Longer than the creation of a container can take.
pub(super) const RESERVED_FOR: Duration = Duration::from_mins(10);

pub(super) fn name(stack: &str) -> String {
    if stack.is_empty() { DRIVER.to_owned() } else { format!("{DRIVER}-{stack}") }
}

pub(crate) fn is_routed(network: &str) -> bool {
    network.split('-').next() == Some(DRIVER)
}

#[derive(Debug, Default)]
pub(super) struct StackNetworks {
    /// When each network was last requested. The lock also serializes the calls, because Docker before version 25 lets
    /// concurrent ones create several networks with the same name.
    requested: Mutex<HashMap<String, Instant>>,
}

impl StackNetworks {
    /// A new network replaces the unused ones, so that they do not accumulate.
    pub(super) async fn create_if_missing(
        &self,
        connection: &EngineConnection,
        stack: &str,
    ) -> Result<(), RuntimeError> {
        let (name, mut requested) = (name(stack), self.requested.lock().await);
        requested.retain(|_, at| at.elapsed() < RESERVED_FOR);
        requested.insert(name.clone(), Instant::now());
        let options = ListNetworksOptions { filters: filters([("name", DRIVER)]) };
        let listed = connection
            .read("networks", |docker| async move { docker.list_networks(Some(options)).await })
            .await?;
        let is_ours = |network: &Network| network.driver.as_deref() == Some(DRIVER);
        match listed.iter().find(|network| network.name.as_ref() == Some(&name)) {
            Some(network) if is_ours(network) => return Ok(()),
            Some(_) => {
                let reason =
                    format!("the Docker network {name} has another driver; run docker network rm {name}");
                return Err(RuntimeError::Rejected(reason));
            }
            None => {}
        }
        for network in listed.into_iter().filter(is_ours).filter_map(|network| network.name) {
            if is_routed(&network)
                && !requested.contains_key(&network)
                && let Err(error) = remove_if_unused(connection, &network).await
            {
                tracing::debug!(network, %error, "failed to remove an unused Docker network");
            }
        }
        create(connection, &name, None).await.map(drop)
    }
}

/// Returns the network's ID.
pub(super) async fn create(
    connection: &EngineConnection,
    name: &str,
    label: Option<&str>,
) -> Result<String, RuntimeError> {
    let engine = connection.read("version", |docker| async move { docker.version().await }).await?;
    let version = engine.version.unwrap_or_default();
    if BROKEN_DOCKER_VERSIONS.contains(&version.as_str()) {
        return Err(RuntimeError::Rejected(format!(
            "Docker {version} crashes with network plugins; upgrade Docker"
        )));
    }
    let request = NetworkCreateRequest {
        name: name.to_owned(),
        driver: Some(DRIVER.to_owned()),
        labels: label.map(|label| [(label.to_owned(), String::new())].into()),
        ipam: Some(Ipam { driver: Some("null".to_owned()), ..Ipam::default() }),
        ..NetworkCreateRequest::default()
    };
    Ok(connection.change(name, |docker| async move { docker.create_network(request).await }).await?.id)
}

/// Docker itself protects only the networks of running containers.
pub(super) async fn remove_if_unused(connection: &EngineConnection, name: &str) -> Result<(), CallError> {
    let options =
        ListContainersOptions { all: true, filters: filters([("network", name)]), ..Default::default() };
    let removed = connection.call(connection.limits.change, |docker| async move {
        if docker.list_containers(Some(options)).await?.is_empty() {
            docker.remove_network(name).await?;
        }
        Ok(())
    });
    removed.await
}
