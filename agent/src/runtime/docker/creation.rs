//! Creates a container with the engine's defaults, or adopts the one that an earlier attempt created.

use bollard::{
    models::{ContainerCreateBody, ContainerCreateResponse},
    query_parameters::CreateContainerOptions,
};
use skein_common::service::LoggingConfig;

use super::{DockerRuntime, call_error::CallError, cpu_weight, is_same_step, log_config, view};
use crate::runtime::{ContainerConfig, Owner, RuntimeError};

impl DockerRuntime {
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
        host.device_requests.take_if(|_| !profile.has_nvidia_toolkit);
        host.log_config = log_config::config(logging, &default);
        let (limit, options) = (self.connection.limits.change, options.clone());
        self.connection
            .call(limit, |docker| async move { docker.create_container(Some(options), body).await })
            .await
    }

    /// Handles a name conflict, caused either by an earlier attempt of the same step or by a foreign container.
    pub(super) async fn adopt(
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
