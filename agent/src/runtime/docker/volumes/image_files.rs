//! Fills an empty directory with an image's files and owner, as the engine fills a new volume but no bind mount.

use bollard::{
    models::{ContainerCreateBody, HostConfig, Mount as EngineMount, MountType},
    query_parameters::{CreateContainerOptions, RemoveContainerOptions},
};
use skein_common::service::Mount;
use tokio::process::Command;

use super::super::{DockerRuntime, image};
use crate::runtime::{ContainerConfig, RuntimeError};

impl DockerRuntime {
    /// The engine fills an anonymous volume for a container that never starts, and that volume is copied.
    pub(in crate::runtime::docker) async fn fill_from_image(
        &self,
        config: &ContainerConfig,
        mount: &Mount,
    ) -> Result<(), RuntimeError> {
        let (name, limit) =
            (format!("skein-fill-{}", config.identity.instance), self.connection.limits.change);
        let volume = EngineMount {
            typ: Some(MountType::VOLUME),
            target: Some(mount.target.clone()),
            ..Default::default()
        };
        let host = HostConfig {
            mounts: Some(vec![volume]),
            network_mode: Some("none".to_owned()),
            ..Default::default()
        };
        let body = ContainerCreateBody {
            image: Some(image::choose(&self.connection, config).await?.reference),
            // The engine rejects a container without a command.
            entrypoint: Some(vec!["true".to_owned()]),
            host_config: Some(host),
            ..Default::default()
        };
        // An earlier attempt may have left it.
        self.remove_with_volumes(&name).await?;
        let options = CreateContainerOptions { name: Some(name.clone()), ..Default::default() };
        let create =
            |docker: bollard::Docker| async move { docker.create_container(Some(options), body).await };
        Box::pin(self.connection.call(limit, create))
            .await
            .map_err(|error| error.on_create(&config.container.image))?;
        let mounts = self.inspect_raw(&name).await?.and_then(|found| found.mounts).unwrap_or_default();
        let target = std::path::Path::new(&mount.target);
        let filled = mounts.into_iter().find(|one| one.destination.as_ref().is_some_and(|own| target == own));
        let source = filled.and_then(|one| one.source).ok_or_else(|| RuntimeError::NotFound(name.clone()))?;
        let copied =
            Command::new("cp").args(["-aT", "--", &source, &mount.source]).kill_on_drop(true).output().await;
        self.remove_with_volumes(&name).await?;
        let problem = match copied {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        Err(RuntimeError::Failed(format!(
            "failed to copy the image's files to the volume at {}: {problem}",
            mount.target
        )))
    }

    async fn remove_with_volumes(&self, name: &str) -> Result<(), RuntimeError> {
        let options = Some(RemoveContainerOptions { v: true, ..Default::default() });
        let remove = |docker: bollard::Docker| async move { docker.remove_container(name, options).await };
        self.connection.remove(name, remove).await
    }
}
