//! Gives each test a unique cluster id and node id, and removes everything that was created under them.

use std::{
    future::Future,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    thread,
    time::Duration,
};

use bollard::query_parameters::{
    ListContainersOptionsBuilder, ListVolumesOptionsBuilder, RemoveContainerOptionsBuilder,
    RemoveVolumeOptions,
};
use skein_agent::runtime::{
    ContainerConfig, ContainerHealth, ContainerIdentity, ContainerRuntime, ContainerStatus, ContainerView,
    Owner, docker::DockerRuntime,
};
use skein_common::{
    ClusterId, InstanceId, NodeId, ServiceId,
    instance::PortBinding,
    service::{ContainerSpec, Generation, Protocol, ResourceRequirements},
};
use tokio::time::{Instant, sleep};

use crate::ports::ReservedPort;

pub const IMAGE: &str = "skein-sample:latest";
/// The port that the sample listens on.
pub const PORT: u16 = 8080;
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(10);
/// The label of containers that a test creates directly, without the runtime.
pub const FOREIGN_LABEL: &str = "io.skein.test";

pub struct Sandbox {
    pub runtime: DockerRuntime,
    pub owner: Owner,
}

fn host() -> String {
    std::env::var("DOCKER_HOST").unwrap_or_else(|_| "unix:///var/run/docker.sock".to_owned())
}

pub async fn daemon() -> bollard::Docker {
    let docker = bollard::Docker::connect_with_host(&host()).expect("DOCKER_HOST");
    docker.negotiate_version().await.expect("no Docker daemon answers: run tests/setup.sh first")
}

impl Sandbox {
    pub async fn new() -> Self {
        let runtime = DockerRuntime::new(&host()).expect("DOCKER_HOST");
        runtime.version().await.expect("no Docker daemon answers: run tests/setup.sh first");
        let has_image = runtime.has_image(IMAGE).await.expect("an answer about the image");
        assert!(has_image, "image {IMAGE} is missing: run tests/setup.sh first");
        let cluster = ClusterId::from_random(rand::random());
        Self { runtime, owner: Owner { cluster, node: NodeId::from_random(rand::random()) } }
    }

    pub async fn create(&self, config: &ContainerConfig) -> String {
        self.runtime.create(self.owner, config).await.expect("created")
    }

    /// Creates and starts a container.
    pub async fn run(&self, config: &ContainerConfig) -> String {
        let id = self.create(config).await;
        self.runtime.start(&id).await.expect("started");
        id
    }

    pub async fn view(&self, id: &str) -> Option<ContainerView> {
        self.runtime.inspect(self.owner, id).await.expect("an answer")
    }

    pub async fn status(&self, id: &str) -> ContainerStatus {
        self.view(id).await.expect("it is there").status
    }

    /// Waits for the container to exit, and returns `(exit code, OOM-killed, message)`.
    pub async fn wait_for_exit(&self, id: &str) -> (i64, bool, String) {
        wait_for("the end of the container", || async {
            match self.status(id).await {
                ContainerStatus::Exited { exit_code, oom_killed, message, .. } => {
                    Some((exit_code, oom_killed, message))
                }
                _ => None,
            }
        })
        .await
    }

    pub async fn health(&self, id: &str) -> Option<ContainerHealth> {
        match self.status(id).await {
            ContainerStatus::Running { health, .. } => Some(health),
            _ => None,
        }
    }
}

impl Drop for Sandbox {
    /// Cleans up on a separate thread, because the test's runtime may be panicking.
    fn drop(&mut self) {
        let Owner { cluster, node } = self.owner;
        let done = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map(|runtime| runtime.block_on(clean(cluster, node)))
        })
        .join();
        if !matches!(done, Ok(Ok(()))) {
            eprintln!("containers of cluster {cluster} may be left behind");
        }
    }
}

async fn clean(cluster: ClusterId, node: NodeId) {
    let docker = daemon().await;
    for label in [format!("io.skein.node={node}"), format!("{FOREIGN_LABEL}={cluster}")] {
        let filters = std::collections::HashMap::from([("label", vec![label])]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        for container in docker.list_containers(Some(options)).await.expect("a list") {
            let options = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
            let removed = docker.remove_container(&container.id.unwrap_or_default(), Some(options)).await;
            removed.unwrap_or_else(|error| eprintln!("not removed: {error}"));
        }
    }
    // Named volumes outlive their containers.
    let filters = std::collections::HashMap::from([("label", vec![format!("io.skein.node={node}")])]);
    let options = ListVolumesOptionsBuilder::new().filters(&filters).build();
    let volumes = docker.list_volumes(Some(options)).await.expect("a list").volumes;
    for volume in volumes.unwrap_or_default() {
        let removed = docker.remove_volume(&volume.name, None::<RemoveVolumeOptions>).await;
        removed.unwrap_or_else(|error| eprintln!("not removed: {error}"));
    }
}

/// Returns a default configuration for the sample image: service `web`, slot 1, attempt 1.
pub fn sample() -> ContainerConfig {
    ContainerConfig {
        stack: String::new(),
        identity: ContainerIdentity {
            instance: InstanceId::from_random(rand::random()),
            attempt: 1,
            service: ServiceId::from_random(rand::random()),
            service_name: "web".to_owned(),
            slot: 1,
            generation: Generation(1),
        },
        image: String::new(),
        container: ContainerSpec { stop_grace: Duration::from_secs(10), ..ContainerSpec::new(IMAGE) },
        resources: ResourceRequirements::default(),
        ports: Vec::new(),
        network: Default::default(),
        exposed: None,
        files: Vec::new(),
        anonymous_volumes: [].into(),
        declared_ports: Vec::new(),
        devices: Vec::new(),
    }
}

pub fn with_environment(mut config: ContainerConfig, variables: &[(&str, &str)]) -> ContainerConfig {
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    config.container.environment.extend(variables);
    config
}

/// Publishes the sample's port, and also returns the host port.
pub fn published(mut config: ContainerConfig) -> (ContainerConfig, u16) {
    let host_port = free_port();
    config.ports =
        vec![PortBinding { container_port: PORT, host_port, protocol: Protocol::Tcp, public: false }];
    (config, host_port)
}

/// Reserves a port for the lifetime of this process, because containers may bind it late or repeatedly.
pub fn free_port() -> u16 {
    ReservedPort::reserve().expect("a free port").keep()
}

/// Sends a GET request to the sample's published port. Returns `None` unless it responds with status 200.
pub fn try_http_get(port: u16, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()?;
    stream.set_read_timeout(Some(TEST_TIMEOUT)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.starts_with("HTTP/1.1 200 ").then_some(answer)
}

/// Retries the request until it succeeds, and returns the response.
pub async fn wait_for_http_ok(port: u16, path: &str) -> String {
    wait_for(path, || async { try_http_get(port, path) }).await
}

pub async fn wait_for<T, F: Future<Output = Option<T>>>(what: &str, mut look: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited {TEST_TIMEOUT:?} in vain for {what}");
        sleep(POLL).await; // polls: `look`
    }
}
