//! Prepares an existing container for another attempt, so that it keeps its files and its log.
//!
//! Invariant: the request for a new container is built and validated first, so a reused container passes the same checks.
//!
//! The masters compare definitions. This module compares only what depends on the node, such as the sources of mounts.

mod ledger;

use std::{collections::BTreeSet, sync::Arc};

use bollard::{
    Docker,
    models::{
        ContainerCreateBody, ContainerInspectResponse, ContainerStateStatusEnum as Status,
        ContainerUpdateBody, HostConfig, MountType, NetworkConnectRequest, NetworkDisconnectRequest,
    },
    query_parameters::CreateContainerOptions,
};
use tokio::task;

pub(super) use self::ledger::RunLedger;
use super::{DockerRuntime, labels, migrate, network::routed_address, sidecars::process_owner, view};
use crate::runtime::{ContainerConfig, Owner, RuntimeError};

impl DockerRuntime {
    pub(super) async fn reuse_container(
        &self,
        owner: Owner,
        id: &str,
        mut config: ContainerConfig,
    ) -> Result<bool, RuntimeError> {
        let Some(kept) = self.inspect_raw(id).await?.filter(|_| self.runs.is_durable()) else {
            return Ok(false);
        };
        let original = kept.config.as_ref().and_then(|config| config.labels.as_ref());
        let creator = original.filter(|all| labels::belongs_to(all, owner)).and_then(labels::read);
        let Some((creator, present)) = creator.zip(kept.host_config.as_ref()) else { return Ok(false) };
        if view::is_running(&kept)
            && routed_address(&kept).is_some_and(|own| Some(own) != config.network.address())
        {
            return Err(RuntimeError::NetworkPending(
                "the container must stop to change its address".to_owned(),
            ));
        }
        config.image = kept.image.clone().unwrap_or_default();
        let volumes = present.mounts.iter().flatten().filter(|mount| mount.typ == Some(MountType::VOLUME));
        for (target, name) in volumes.filter_map(|mount| mount.target.clone().zip(mount.source.clone())) {
            config.anonymous_volumes.entry(target).or_insert(name);
        }
        migrate::bypass_links(&mut config, &mounts(present)).await;
        let (mut body, _) = Box::pin(self.request_body(owner, &config, &creator)).await?;
        migrate::keep_default_bridge(&mut body, present);
        let (wanted, labels) =
            (body.host_config.clone().unwrap_or_default(), body.labels.clone().unwrap_or_default());
        let is_dead = matches!(
            kept.state.as_ref().and_then(|state| state.status),
            Some(Status::DEAD | Status::REMOVING)
        );
        let (obstacle, mut history) =
            (difference(present, &wanted).or(is_dead.then_some("state")), self.runs.history(id));
        if let Some(changed) = obstacle {
            tracing::info!(container = id, changed, "replacing a container that no longer fits its node");
            history.cancel(&labels);
        } else {
            Box::pin(self.validate(&kept, body.clone(), &config.container.image)).await?;
            Box::pin(self.reconnect(id, &kept, &body)).await?;
            Box::pin(self.restore_memory_limit(id, present, &wanted)).await?;
            self.ends.forget(id);
            history.begin(&kept, &labels);
        }
        let (ledger, container) = (Arc::clone(&self.runs), id.to_owned());
        let stored = task::spawn_blocking(move || ledger.store(container, history)).await;
        stored.unwrap_or_else(|panicked| Err(panicked.into())).map_err(|error| {
            RuntimeError::Rejected(format!(
                "failed to record the restart in the agent's data directory: {error}"
            ))
        })?;
        Ok(obstacle.is_none())
    }

    /// Has the engine check that the sources of the mounts exist, because a start would create some as empty directories.
    /// It validates a request before it reserves the name, so a name conflict means that the request is valid.
    async fn validate(
        &self,
        kept: &ContainerInspectResponse,
        body: ContainerCreateBody,
        image: &str,
    ) -> Result<(), RuntimeError> {
        let options = CreateContainerOptions { name: kept.name.clone(), ..CreateContainerOptions::default() };
        match Box::pin(self.create_with_defaults(&options, body, None)).await {
            Err(error) if error.is(409) => Ok(()),
            Err(error) => Err(error.on_create(image)),
            Ok(created) => {
                self.remove_container(&created.id).await?;
                Err(RuntimeError::Unavailable(
                    "the container was renamed or removed during its restart".to_owned(),
                ))
            }
        }
    }

    /// Updates a routed endpoint, which names its instance and address. A prune may also have replaced its network.
    async fn reconnect(
        &self,
        id: &str,
        kept: &ContainerInspectResponse,
        body: &ContainerCreateBody,
    ) -> Result<(), RuntimeError> {
        let wanted = body
            .networking_config
            .as_ref()
            .and_then(|config| config.endpoints_config.as_ref()?.iter().next());
        let Some((network, wanted)) = wanted.filter(|_| !view::is_running(kept)) else { return Ok(()) };
        let present =
            kept.network_settings.as_ref().and_then(|settings| settings.networks.as_ref()?.get(network));
        let update = |docker: Docker| async move {
            if let Some(present) = present {
                if present.driver_opts == wanted.driver_opts
                    && present.network_id == docker.inspect_network(network, None).await?.id
                {
                    return Ok(());
                }
                docker
                    .disconnect_network(
                        network,
                        NetworkDisconnectRequest { container: id.to_owned(), force: None },
                    )
                    .await?;
            }
            let request =
                NetworkConnectRequest { container: id.to_owned(), endpoint_config: Some(wanted.clone()) };
            docker.connect_network(network, request).await
        };
        self.connection.change(id, update).await
    }

    /// A container that was killed at its limit may not run for long enough to be resized.
    async fn restore_memory_limit(
        &self,
        id: &str,
        present: &HostConfig,
        wanted: &HostConfig,
    ) -> Result<(), RuntimeError> {
        if wanted.memory.is_none() || wanted.memory == present.memory {
            return Ok(());
        }
        let body = ContainerUpdateBody {
            memory: wanted.memory,
            memory_swap: wanted.memory_swap,
            ..Default::default()
        };
        let update = |docker: Docker| async move { docker.update_container(id, body).await };
        self.connection.change(id, update).await
    }
}

/// Names a setting that the engine cannot change in an existing container.
fn difference(present: &HostConfig, wanted: &HostConfig) -> Option<&'static str> {
    // The engine has several names for its default network.
    let has_network = wanted.network_mode.is_none() || wanted.network_mode == present.network_mode;
    let settings = [
        ("mounts", mounts(present) == mounts(wanted)),
        ("ports", has_ports(present, wanted)),
        ("network", has_network && present.dns.iter().flatten().eq(wanted.dns.iter().flatten())),
        ("processes", process_owner(present) == process_owner(wanted)),
        ("devices", devices(present) == devices(wanted)),
    ];
    settings.into_iter().find_map(|(name, is_same)| (!is_same).then_some(name))
}

/// Sources and targets, in either syntax.
fn mounts(host: &HostConfig) -> BTreeSet<String> {
    let binds = host.binds.iter().flatten().filter_map(|bind| Some(bind.rsplit_once(':')?.0.to_owned()));
    let mounts = host
        .mounts
        .iter()
        .flatten()
        .filter_map(|mount| Some(format!("{}:{}", mount.source.as_ref()?, mount.target.as_ref()?)));
    binds.chain(mounts).collect()
}

/// A host port that the engine chooses at each start fits any wish.
fn has_ports(present: &HostConfig, wanted: &HostConfig) -> bool {
    let [present, wanted] = [present, wanted].map(|host| {
        let bound = host
            .port_bindings
            .iter()
            .flatten()
            .flat_map(|(key, all)| all.iter().flatten().map(move |one| (key, one)));
        BTreeSet::from_iter(
            bound.map(|(key, one)| ((key, &one.host_ip), one.host_port.as_deref().unwrap_or_default())),
        )
    });
    present.len() == wanted.len()
        && wanted.iter().all(|port| present.contains(port) || present.contains(&(port.0, "")))
}

fn devices(host: &HostConfig) -> BTreeSet<&String> {
    let requested =
        host.device_requests.iter().flatten().flat_map(|request| request.device_ids.iter().flatten());
    host.devices.iter().flatten().filter_map(|device| device.path_on_host.as_ref()).chain(requested).collect()
}
