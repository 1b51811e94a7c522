//! Implements [`VolumeRuntime`] for Docker: manages volumes and pauses containers. The trait's invariants apply.

pub(super) mod anonymous_volumes;
mod image_files;
pub(super) mod volume_watch;
mod written_volumes;

use std::{
    collections::{BTreeSet, HashMap},
    path::PathBuf,
};

use async_trait::async_trait;
use bollard::{
    Docker,
    models::{
        ContainerSummary, ContainerSummaryStateEnum as State, RestartPolicyNameEnum, Volume,
        VolumeCreateRequest,
    },
    query_parameters::{ListContainersOptions, ListVolumesOptions, RemoveVolumeOptions},
};
use skein_agent_core::storage::foreign_writers::{ForeignContainer, ForeignMount};
use skein_common::service::Mount;

use super::{
    super::{ContainerConfig, ContainerIdentity, Owner, RuntimeError, VolumeRuntime, VolumeUser, VolumeView},
    DockerRuntime, labels,
};

/// The driver option that specifies what is mounted.
const DEVICE: &str = "device";
const LOCAL_DRIVER: &str = "local";

impl DockerRuntime {
    async fn all_containers(&self) -> Result<Vec<ContainerSummary>, RuntimeError> {
        let all = ListContainersOptions { all: true, ..ListContainersOptions::default() };
        self.connection.read("list", |docker| async move { docker.list_containers(Some(all)).await }).await
    }

    async fn all_volumes(&self) -> Result<Vec<Volume>, RuntimeError> {
        let list = |docker: Docker| async move { docker.list_volumes(None::<ListVolumesOptions>).await };
        Ok(self.connection.read("volumes", list).await?.volumes.unwrap_or_default())
    }

    /// With the restart policy `always`, the engine even starts a container that a user has stopped.
    async fn starts_at_boot(&self, id: &str) -> Result<bool, RuntimeError> {
        let policy = self.inspect_raw(id).await?.and_then(|found| found.host_config?.restart_policy?.name);
        Ok(policy == Some(RestartPolicyNameEnum::ALWAYS))
    }

    async fn create_labeled_volume(
        &self,
        name: &str,
        labels: HashMap<String, String>,
    ) -> Result<PathBuf, RuntimeError> {
        let request = VolumeCreateRequest {
            name: Some(name.to_owned()),
            driver: Some(LOCAL_DRIVER.to_owned()),
            labels: Some(labels),
            ..VolumeCreateRequest::default()
        };
        let made = self.connection.change(name, |docker| async move { docker.create_volume(request).await });
        Ok(made.await?.mountpoint.into())
    }
}

#[async_trait]
impl VolumeRuntime for DockerRuntime {
    async fn volume_owners(&self) -> Result<Vec<Owner>, RuntimeError> {
        Ok(self.all_volumes().await?.iter().filter_map(|volume| labels::owner(&volume.labels)).collect())
    }

    async fn volumes(&self, owner: Owner) -> Result<Vec<VolumeView>, RuntimeError> {
        let volumes = self.all_volumes().await?;
        let mut users: HashMap<String, Vec<VolumeUser>> = HashMap::new();
        for mut container in self.all_containers().await? {
            self.runs.history(container.id.as_deref().unwrap_or_default()).relabel(container.labels.as_mut());
            let mounts = || container.mounts.iter().flatten();
            for name in mounts().filter_map(|mount| mount.name.as_ref()).collect::<BTreeSet<_>>() {
                let can_write =
                    mounts().any(|mount| mount.name.as_ref() == Some(name) && mount.rw != Some(false));
                users.entry(name.clone()).or_default().push(user(owner, &container, can_write));
            }
        }
        let view = |volume: Volume| {
            let users = users.remove(&volume.name).unwrap_or_default();
            VolumeView { users, ..view(volume) }
        };
        Ok(volumes.into_iter().map(view).collect())
    }

    async fn path_users(&self, owner: Owner) -> Result<Vec<(PathBuf, VolumeUser)>, RuntimeError> {
        let mut found = Vec::new();
        for container in self.all_containers().await? {
            let binds = container.mounts.iter().flatten().filter(|mount| mount.name.is_none());
            found.extend(binds.filter_map(|mount| {
                let source = mount.source.as_ref().filter(|source| source.starts_with('/'))?;
                Some((source.into(), user(owner, &container, mount.rw != Some(false))))
            }));
        }
        Ok(found)
    }

    async fn foreign_writers(&self, owner: Owner) -> Result<Vec<ForeignContainer>, RuntimeError> {
        let mut found = Vec::new();
        for container in self.all_containers().await? {
            let VolumeUser { id, container: name, is_running, .. } = user(owner, &container, true);
            let mut labels = container.labels.unwrap_or_default();
            let mounts = container.mounts.into_iter().flatten().filter(|mount| mount.rw != Some(false));
            let writable: Vec<_> = mounts
                .map(|mount| ForeignMount {
                    volume: mount.name.unwrap_or_default(),
                    path: mount.source.unwrap_or_default(),
                    target: mount.destination.unwrap_or_default(),
                })
                .collect();
            let is_foreign = labels::owner(&labels).is_none_or(|other| other.cluster != owner.cluster);
            if is_foreign && !writable.is_empty() {
                let is_stopped = !(is_running || self.starts_at_boot(&id).await?);
                // The containers of another cluster also have these labels.
                let is_plain = labels::owner(&labels).is_none();
                let [project, service] = super::discovery::COMPOSE_LABELS
                    .map(|key| labels.remove(key).filter(|_| is_plain).unwrap_or_default());
                found.push(ForeignContainer { name, project, service, writable, is_stopped });
            }
        }
        Ok(found)
    }

    async fn create_volume(
        &self,
        owner: Owner,
        name: &str,
        moved_from: Option<&str>,
    ) -> Result<PathBuf, RuntimeError> {
        let mut labels = labels::of_volume(owner, moved_from);
        // Distinguishes the volume from one that is created again outside Skein.
        let origin = format!("{}{:016x}", labels::AGENT_ORIGIN, rand::random::<u64>());
        labels.insert(labels::ORIGIN.to_owned(), origin);
        self.create_labeled_volume(name, labels).await
    }

    async fn create_volume_for(
        &self,
        owner: Owner,
        name: &str,
        user: &ContainerIdentity,
    ) -> Result<PathBuf, RuntimeError> {
        let mut labels = labels::of_volume(owner, None);
        labels::write_origin(&mut labels, user);
        self.create_labeled_volume(name, labels).await
    }

    async fn fill_directory(&self, config: &ContainerConfig, mount: &Mount) -> Result<(), RuntimeError> {
        self.fill_from_image(config, mount).await
    }

    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError> {
        let options = None::<RemoveVolumeOptions>;
        self.connection
            .remove(name, |docker| async move { docker.remove_volume(name, options).await })
            .await?;
        self.volume_watch.iter().for_each(|watch| watch.written.forget(name));
        Ok(())
    }

    async fn pause(&self, container: &str) -> Result<(), RuntimeError> {
        self.paused.pause(&self.connection, container).await
    }

    async fn unpause(&self, container: &str) -> Result<(), RuntimeError> {
        self.paused.unpause(&self.connection, container).await
    }

    async fn freeze(&self, container: &str) -> Result<(), RuntimeError> {
        if let Some(found) = self.inspect_raw(container).await? {
            self.paused.checks.begin(container, &found);
        }
        self.paused.frozen.freeze(&self.connection, container).await
    }

    fn thaw(&self, container: &str) {
        self.paused.frozen.thaw(container);
        self.paused.checks.end(container, skein_os::clock::now());
    }

    fn is_paused(&self, container: &str) -> bool {
        self.paused.contains(container) || self.paused.frozen.contains(container)
    }
}

fn view(volume: Volume) -> VolumeView {
    let mut options = volume.options;
    let foreign = Some(volume.driver).filter(|driver| driver != LOCAL_DRIVER);
    VolumeView {
        name: volume.name,
        folder: volume.mountpoint.into(),
        created_at: volume.created_at.as_deref().and_then(skein_common::Timestamp::parse_rfc3339),
        mounts: options.remove(DEVICE).or_else(|| foreign.map(|driver| format!("the driver {driver}"))),
        owner: labels::owner(&volume.labels),
        origin: volume.labels.get(labels::ORIGIN).cloned().unwrap_or_default(),
        moved_from: labels::moved_from(&volume.labels),
        users: Vec::new(),
    }
}

fn user(owner: Owner, container: &ContainerSummary, can_write: bool) -> VolumeUser {
    let labels = container.labels.as_ref().filter(|labels| labels::belongs_to(labels, owner));
    let name = container.names.as_ref().and_then(|names| names.first());
    let name = name.map(|name| name.trim_start_matches('/')).or(container.id.as_deref());
    VolumeUser {
        id: container.id.clone().unwrap_or_default(),
        can_write,
        container: name.unwrap_or_default().to_owned(),
        instance: labels.and_then(labels::read),
        is_running: matches!(
            container.state,
            Some(State::RUNNING | State::PAUSED | State::RESTARTING | State::STOPPING)
        ),
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{ClusterId, NodeId};

    use super::*;

    fn volume(driver: &str, options: &[(&str, &str)], labels: HashMap<String, String>) -> Volume {
        Volume {
            name: "data".to_owned(),
            driver: driver.to_owned(),
            mountpoint: "/var/lib/docker/volumes/data/_data".to_owned(),
            created_at: Some("1970-01-01T00:00:05Z".to_owned()),
            options: options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            labels,
            ..Volume::default()
        }
    }

    #[test]
    fn volume_view_includes_owner_and_backing_mount() {
        let owner = Owner { cluster: ClusterId::from_random(1), node: NodeId::from_random(2) };
        let ours = view(volume("local", &[], labels::of_volume(owner, Some("old"))));
        assert_eq!((ours.owner, ours.moved_from.as_deref(), ours.mounts), (Some(owner), Some("old"), None));
        assert_eq!(ours.created_at, Some(skein_common::Timestamp::from_unix_ms(5000)));
        let network = view(volume("local", &[("type", "nfs"), ("device", ":/export")], HashMap::new()));
        assert_eq!((network.owner, network.mounts.as_deref()), (None, Some(":/export")));
        let foreign = view(volume("rexray", &[], HashMap::new()));
        assert_eq!(foreign.mounts.as_deref(), Some("the driver rexray"));
    }
}
