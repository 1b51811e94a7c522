//! Reads the containers of a test machine directly from its Docker daemon, to compare them with what the cluster
//! reports.

use std::{collections::HashMap, path::PathBuf};

use anyhow::{Context as _, Result};
use bollard::{
    models::{ContainerCreateBody, ContainerInspectResponse, HostConfig},
    query_parameters::{
        CreateContainerOptionsBuilder, EventsOptionsBuilder, KillContainerOptionsBuilder,
        ListContainersOptionsBuilder, RemoveContainerOptionsBuilder,
    },
};
use futures_util::StreamExt as _;

const CLUSTER: &str = "io.skein.cluster";

/// A container as Docker reports it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InspectedContainer {
    /// The host name of its machine.
    pub machine: String,
    pub id: String,
    pub name: String,
    pub labels: std::collections::BTreeMap<String, String>,
    pub running: bool,
    /// The start time as Docker writes it. If it is equal, the container was not restarted in between.
    pub started_at: String,
    /// The pid on its machine.
    pub pid: i64,
}

impl InspectedContainer {
    #[must_use]
    pub fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }

    /// Returns whether this is the same container with the same process.
    #[must_use]
    pub fn is_untouched(&self, later: &Self) -> bool {
        self.id == later.id && self.started_at == later.started_at && self.pid == later.pid && later.running
    }
}

/// The Docker daemon of one machine.
#[derive(Debug, Clone)]
pub struct MachineDocker {
    machine: String,
    client: bollard::Docker,
}

impl MachineDocker {
    /// # Errors
    /// When the daemon is unreachable.
    pub async fn connect(machine: &str, socket: PathBuf) -> Result<Self> {
        let client = bollard::Docker::connect_with_host(&format!("unix://{}", socket.display()))?;
        let client = client.negotiate_version().await.with_context(|| format!("Docker on {machine}"))?;
        Ok(Self { machine: machine.to_owned(), client })
    }

    /// Returns the containers with these labels, including stopped ones, ordered by id.
    ///
    /// # Errors
    /// When Docker does not respond.
    pub async fn with_labels(&self, labels: &[(&str, &str)]) -> Result<Vec<InspectedContainer>> {
        let labels = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let filters = HashMap::from([("label".to_owned(), labels)]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let mut found = Vec::new();
        for summary in self.client.list_containers(Some(options)).await.context("list containers")? {
            found.extend(self.inspect(&summary.id.unwrap_or_default()).await?);
        }
        found.sort();
        Ok(found)
    }

    /// Waits until this many containers with the label `NAME=VALUE` have started, including recent ones.
    pub async fn wait_for_starts(&self, label: &str, count: usize) -> Result<()> {
        let filters = HashMap::from([("label", vec![label]), ("event", vec!["start"])]);
        let mut events =
            self.client.events(Some(EventsOptionsBuilder::new().since("1").filters(&filters).build()));
        for _ in 0..count {
            events.next().await.context("Docker closed the event stream")??;
        }
        Ok(())
    }

    /// Returns all containers of a cluster.
    pub async fn of_cluster(&self, cluster: &str) -> Result<Vec<InspectedContainer>> {
        self.with_labels(&[(CLUSTER, cluster)]).await
    }

    /// Returns one container, or `None` if it no longer exists.
    ///
    /// # Errors
    /// When Docker does not respond.
    pub async fn inspect(&self, id: &str) -> Result<Option<InspectedContainer>> {
        match self.client.inspect_container(id, None).await {
            Ok(seen) => Ok(Some(view(&self.machine, seen))),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error).with_context(|| format!("inspect {id}")),
        }
    }

    /// Kills the process of a container like `docker kill`. Does nothing if it has already exited.
    ///
    /// # Errors
    /// When Docker rejects the request.
    pub async fn kill(&self, id: &str) -> Result<()> {
        let options = KillContainerOptionsBuilder::new().signal("SIGKILL").build();
        match self.client.kill_container(id, Some(options)).await {
            Err(error) if !is_not_found(&error) && !is_conflict(&error) => {
                Err(error).with_context(|| format!("kill {id}"))
            }
            _ => Ok(()),
        }
    }

    /// Removes a container like `docker rm -f`, with its anonymous volumes.
    ///
    /// # Errors
    /// When Docker rejects the request.
    pub async fn remove(&self, id: &str) -> Result<()> {
        let options = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
        match self.client.remove_container(id, Some(options)).await {
            Err(error) if !is_not_found(&error) && !is_conflict(&error) => {
                Err(error).with_context(|| format!("remove {id}"))
            }
            _ => Ok(()),
        }
    }

    /// Starts a container that does not belong to the cluster, and returns its id.
    ///
    /// # Errors
    /// When Docker rejects the request.
    pub async fn run_foreign(
        &self,
        name: &str,
        image: &str,
        network: &str,
        labels: &[(&str, &str)],
    ) -> Result<String> {
        let options = CreateContainerOptionsBuilder::new().name(name).build();
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            labels: Some(
                labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            ),
            host_config: Some(HostConfig { network_mode: Some(network.to_owned()), ..HostConfig::default() }),
            ..ContainerCreateBody::default()
        };
        let created =
            self.client.create_container(Some(options), body).await.context("create a foreign container")?;
        self.client.start_container(&created.id, None).await.context("start a foreign container")?;
        Ok(created.id)
    }
}

fn view(machine: &str, seen: ContainerInspectResponse) -> InspectedContainer {
    let state = seen.state.unwrap_or_default();
    InspectedContainer {
        machine: machine.to_owned(),
        id: seen.id.unwrap_or_default(),
        name: seen.name.unwrap_or_default().trim_start_matches('/').to_owned(),
        labels: seen.config.and_then(|config| config.labels).unwrap_or_default().into_iter().collect(),
        running: state.running.unwrap_or_default(),
        started_at: state.started_at.unwrap_or_default(),
        pid: state.pid.unwrap_or_default(),
    }
}

fn status(error: &bollard::errors::Error) -> u16 {
    match error {
        bollard::errors::Error::DockerResponseServerError { status_code, .. } => *status_code,
        _ => 0,
    }
}

fn is_not_found(error: &bollard::errors::Error) -> bool {
    status(error) == 404
}

/// Returns whether the container does not run or is already being removed.
fn is_conflict(error: &bollard::errors::Error) -> bool {
    status(error) == 409
}
