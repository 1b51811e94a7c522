//! Creates a container with the engine's defaults, or adopts the one that an earlier attempt created.

pub(super) mod log_config;
mod requirements;

use std::{net::Ipv4Addr, time::Duration};

use bollard::{
    models::{ContainerCreateBody, ContainerCreateResponse},
    query_parameters::CreateContainerOptions,
};
use skein_common::{routed::InstanceNetwork, service::LoggingConfig};
use tokio::time;

use super::{
    DockerRuntime,
    bind_addresses::{BindAddresses, is_local_address},
    body,
    call_error::CallError,
    cpu_weight, discovery, exposed, image,
    network::{self, resolv_conf},
    sidecars, view,
    volumes::anonymous_volumes,
};
use crate::runtime::{
    ContainerConfig, ContainerIdentity, ContainerResolver, ContainerRuntime as _, ContainerView, Owner,
    RuntimeError, container_name,
};

/// How long to wait for the agent's name server, which retries binding its socket every second.
const NAMES_WITHIN: Duration = Duration::from_secs(2);

impl DockerRuntime {
    pub(super) async fn create_container(
        &self,
        owner: Owner,
        config: &ContainerConfig,
    ) -> Result<String, RuntimeError> {
        let name = container_name(&config.identity);
        let options =
            CreateContainerOptions { name: Some(name.clone()), ..CreateContainerOptions::default() };
        let (body, anonymous) = Box::pin(self.request_body(owner, config, &config.identity)).await?;
        // Boxed, because the request body makes the future large.
        let answer =
            Box::pin(self.create_with_defaults(&options, body, config.container.logging.as_ref())).await;
        match answer {
            Ok(created) => {
                if let Some(watch) = &self.volume_watch {
                    for name in &anonymous {
                        watch.record_use(name, true).await;
                    }
                }
                Ok(created.id)
            }
            Err(error) if error.is(409) => self.adopt(owner, config, &name).await,
            Err(error) => Err(error.on_create(&config.container.image)),
        }
    }

    /// Returns the request and the names of its anonymous volumes, once the node is ready for the container. `creator` is
    /// the container's first attempt.
    pub(super) async fn request_body(
        &self,
        owner: Owner,
        config: &ContainerConfig,
        creator: &ContainerIdentity,
    ) -> Result<(ContainerCreateBody, Vec<String>), RuntimeError> {
        let version =
            self.connection.read("version", |docker| async move { Ok(docker.client_version()) }).await?;
        if let Some(reason) = requirements::unmet(&config.container, &version) {
            return Err(RuntimeError::Rejected(reason));
        }
        let chosen = image::choose(&self.connection, config).await?;
        let mut body = Box::pin(self.connected_body(owner, config, creator, &chosen.exposed)).await?;
        if config.container.is_in_project() {
            discovery::describe(&mut body, config, &chosen);
        }
        body.image = Some(chosen.reference);
        let mut anonymous = Vec::new();
        if self.volume_watch.is_some() {
            anonymous =
                anonymous_volumes::name(&self.connection, owner, config, &chosen.volumes, &mut body).await?;
        }
        let host = body.host_config.get_or_insert_default();
        if host.device_requests.is_some() && !self.profile().await?.has_nvidia_toolkit {
            host.device_requests = None;
        }
        Ok((body, anonymous))
    }

    /// Returns the address of the agent's name server; `None` if it is disabled or cannot listen.
    async fn name_server(&self) -> Result<Option<Ipv4Addr>, RuntimeError> {
        let mut resolver = self.resolver.subscribe();
        // After a change of Docker's `bip`, the name server has to move to the bridge's new address first.
        let known = resolver.wait_for(|resolver| match resolver {
            ContainerResolver::Agent(address) => is_local_address(address),
            other => *other != ContainerResolver::Expected,
        });
        drop(time::timeout(NAMES_WITHIN, known).await);
        match *self.resolver.borrow() {
            ContainerResolver::Agent(address) => Ok(Some(address)),
            ContainerResolver::Engine | ContainerResolver::StackBridge | ContainerResolver::NoBridge => {
                Ok(None)
            }
            ContainerResolver::Expected => {
                Err(RuntimeError::NetworkPending("waiting for the node's name server".to_owned()))
            }
        }
    }

    /// Returns the request body with the container's network and ports. `exposed` are the image's ports.
    async fn connected_body(
        &self,
        owner: Owner,
        config: &ContainerConfig,
        creator: &ContainerIdentity,
        exposed: &[String],
    ) -> Result<ContainerCreateBody, RuntimeError> {
        let resolver = *self.resolver.borrow();
        let has_services = !matches!(resolver, ContainerResolver::Engine | ContainerResolver::StackBridge);
        let mut body;
        let options = config.container.options();
        match config.network {
            _ if options.no_network => {
                body = body::body(owner, config, &self.devices, None);
                body.host_config.get_or_insert_default().network_mode = Some("none".to_owned());
            }
            InstanceNetwork::HostPorts => {
                let name_server = self.name_server().await?;
                let addresses = BindAddresses::of(&self.address, has_services).await.beside(name_server);
                body = body::body(owner, config, &self.devices, name_server);
                if config.container.dns_options.is_empty() {
                    resolv_conf::keep_engine_options(&mut body).await;
                }
                addresses.open(config.ports.iter().chain(&exposed::ports(config, exposed)), &mut body);
                if resolver == ContainerResolver::StackBridge {
                    Box::pin(self.bridges.join(&self.connection, owner, config, &mut body)).await?;
                }
            }
            InstanceNetwork::Routed(address) => {
                let endpoint = self.routed.prepare(&self.connection, &self.address, config, address).await?;
                body = body::body(owner, config, &self.devices, has_services.then_some(endpoint.gateway));
                network::join_routed(&mut body, &config.stack, &endpoint);
                if let Some(directory) = self.resolver_files.as_ref().filter(|_| has_services) {
                    let file = network::resolv_conf::mount(
                        directory,
                        resolv_conf::file_name(owner.node, creator),
                        config,
                        endpoint.gateway,
                        self.profile().await?.selinux,
                    )
                    .await;
                    let file = file.map_err(|error| {
                        RuntimeError::MissingFile(format!(
                            "failed to write to {}: {error}",
                            directory.display()
                        ))
                    })?;
                    if let Some(file) = &file {
                        resolv_conf::replace_engine_file(&mut body, file, endpoint.gateway);
                    }
                }
            }
            InstanceNetwork::Host => {
                body = body::body(owner, config, &self.devices, None);
                network::join_host(&mut body, config);
            }
        }
        if !options.network_of.is_empty() {
            sidecars::join(&mut body, &options.network_of);
        }
        if !options.processes_of.is_empty() {
            sidecars::join_processes(&mut body, &options.processes_of);
        }
        Ok(body)
    }

    pub(super) async fn create_with_defaults(
        &self,
        options: &CreateContainerOptions,
        mut body: ContainerCreateBody,
        logging: Option<&LoggingConfig>,
    ) -> Result<ContainerCreateResponse, CallError> {
        let default = self.default_log.find(&self.connection, body.image.clone()).await?;
        let host = body.host_config.get_or_insert_default();
        let profile = self.profile.find(&self.connection).await?;
        host.cgroup_parent = profile.cgroup_parent.map(str::to_owned);
        if profile.curves_cpu_shares {
            host.cpu_shares = host.cpu_shares.map(cpu_weight::compensate);
        }
        host.log_config = log_config::config(logging, &default);
        let (limit, options) = (self.connection.limits.change, options.clone());
        self.connection
            .call(limit, |docker| async move { docker.create_container(Some(options), body).await })
            .await
    }

    /// Handles a name conflict, caused either by an earlier attempt of the same step or by a foreign container.
    async fn adopt(
        &self,
        owner: Owner,
        config: &ContainerConfig,
        name: &str,
    ) -> Result<String, RuntimeError> {
        let Some(container) = self.inspect_raw(name).await? else {
            return Err(RuntimeError::Unavailable(format!("container {name} is being created or removed")));
        };
        let id = container.id.clone().unwrap_or_default();
        match view::view(owner, None, container) {
            Some(ours) if is_same_step(&ours, config) => Ok(ours.id),
            _ => Err(RuntimeError::Rejected(format!(
                "the name {name} is taken by container {}, which this agent did not create",
                id.get(..12).unwrap_or(&id)
            ))),
        }
    }
}

/// The generation is ignored, because an in-place update does not change the container's label.
fn is_same_step(container: &ContainerView, config: &ContainerConfig) -> bool {
    (container.identity.instance, container.identity.attempt)
        == (config.identity.instance, config.identity.attempt)
}
