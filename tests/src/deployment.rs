//! A whole cluster on separate machines, with a client. Machine `i` runs the master `m<i>` and the agent `n<i>`, as far
//! as the cluster has that many of each.
//!
//! The client and the `skein` command run outside of the machines, like those of a user.

pub mod cloud;
pub mod continuity;
pub mod kill_latency;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use skein_proto::v1::{Instance, Liveness};

use crate::{
    client::{
        RetryingClient,
        status::{self, show_nodes},
    },
    http,
    machines::{Machine, MachineSet, SHARED, SystemdUnit, docker::InspectedContainer, join_token},
    process::{self, warnings},
    wait,
};

const FORM_LIMIT: Duration = Duration::from_secs(40);
const API_PORT: u16 = 7070;
const CLUSTER_PORT: u16 = 7071;
const MASTER_METRICS_PORT: u16 = 7072;
const AGENT_METRICS_PORT: u16 = 7060;
/// The file with the cluster key, in the shared directory.
const KEY: &str = "cluster.key";
/// Where the machines have [`DeploymentSetup::earlier`].
pub const EARLIER_BINARIES: &str = "/opt/earlier";

/// How a cluster differs from what `skein init` creates: a routed and secured cluster with default settings.
#[derive(Debug, Clone)]
pub struct DeploymentSetup {
    /// Additional lines of `master.toml` and `agent.toml`.
    pub master: &'static str,
    pub agent: &'static str,
    /// Agents and masters serve `/metrics`: see [`Deployment::metrics`] and [`Deployment::master_metrics`].
    pub metrics: bool,
    /// The masters have a cluster key, and each agent joins with its own token. Users need a login:
    /// [`Deployment::log_in`].
    pub secured: bool,
    /// Instances have routed addresses instead of host ports.
    pub routed: bool,
    /// `/var/lib/skein` is on the host's disk, where a sync takes as long as it does for users.
    pub host_disk: bool,
    /// The cluster starts with the binaries in this directory instead of this build's.
    pub earlier: Option<PathBuf>,
}

impl Default for DeploymentSetup {
    fn default() -> Self {
        Self {
            master: "",
            agent: "",
            metrics: false,
            secured: true,
            routed: true,
            host_disk: false,
            earlier: None,
        }
    }
}

impl DeploymentSetup {
    /// Returns the setup of a cluster that has kept the configuration of the first release.
    #[must_use]
    pub fn plaintext_with_host_ports() -> Self {
        Self { secured: false, routed: false, ..Self::default() }
    }
}

#[derive(Debug)]
pub struct Deployment {
    pub machines: MachineSet,
    pub masters: Vec<SystemdUnit>,
    pub agents: Vec<SystemdUnit>,
    pub cluster_id: String,
    pub client: Arc<RetryingClient>,
    /// Addresses at which the client and `skein` have admin access: the API, or each master's socket in a secured
    /// cluster.
    admin_addresses: Vec<String>,
    directory: PathBuf,
}

impl Deployment {
    /// Boots the machines, starts the cluster, and waits for a leader and all nodes.
    pub async fn start(masters: usize, agents: usize, options: &DeploymentSetup) -> Result<Self> {
        let machines = MachineSet::new()?;
        let directory = machines.shared();
        if let Some(earlier) = &options.earlier {
            machines.provide("earlier", earlier)?;
        }
        if options.secured {
            let output = process::run("skein-master", &["new-key", KEY], &[], &directory).await?;
            ensure!(output.status.success(), "new-key: {}", String::from_utf8_lossy(&output.stderr));
        }
        let numbers = 1..=u8::try_from(masters.max(agents))?;
        let all = try_join_all(numbers.map(|number| boot(&machines, number, options))).await?;
        let masters = (1..).zip(&all[..masters]).map(|(number, on)| on.master().named(&format!("m{number}")));
        let masters = masters.collect::<Result<Vec<_>>>()?;
        let agents = all[..agents].iter().map(Machine::agent).collect();
        let address = if options.secured { SystemdUnit::socket } else { api_address };
        let admin_addresses: Vec<_> = masters.iter().map(address).collect();
        let client = Arc::new(RetryingClient::new(&admin_addresses));
        let cluster_id = String::new();
        let mut this = Self { machines, masters, agents, cluster_id, client, admin_addresses, directory };
        let images = try_join_all(this.agents.iter().map(|agent| agent.machine.load_images("sample")));
        (this.cluster_id, _) = tokio::try_join!(this.start_masters(options), images)?;
        this.start_agents(options).await?;
        Ok(this)
    }

    /// Returns the cluster's id.
    async fn start_masters(&self, options: &DeploymentSetup) -> Result<String> {
        let peer = |master: &SystemdUnit| format!("{}={}", master.name(), address(master, CLUSTER_PORT));
        let peers = self.masters.iter().map(peer).collect::<Vec<_>>().join(",");
        for master in &self.masters {
            master.unset(&["new", "address", "network-mode"])?;
            if options.routed {
                master.set("network-mode", "routed")?;
            }
            master.set("api-address", &api_address(master))?;
            master.set("cluster-address", &address(master, CLUSTER_PORT))?;
            master.set("initial-masters", &peers)?;
            if options.secured {
                master.machine.run(&format!("install -o skein -m 600 {SHARED}/{KEY} /etc/skein/")).await?;
                master.set("cluster-key-file", &format!("/etc/skein/{KEY}"))?;
            } else {
                master.configure("insecure = true")?;
            }
            if options.metrics {
                master.set("metrics-address", &address(master, MASTER_METRICS_PORT))?;
            }
            master.configure(options.master)?;
        }
        try_join_all(self.masters.iter().map(SystemdUnit::enable)).await?;
        self.leader().await?;
        wait::until("the cluster has an id", FORM_LIMIT, async || {
            let status = self.client.status(0).await.map_err(|status| status.to_string())?;
            wait::expect(!status.cluster_id.is_empty(), || format!("{status:?}"))?;
            Ok(status.cluster_id)
        })
        .await
    }

    async fn start_agents(&self, options: &DeploymentSetup) -> Result<()> {
        for agent in &self.agents {
            if options.secured {
                self.give_token(agent).await?;
            } else {
                agent.unset(&["join"])?;
                agent.set("masters", &self.api_addresses().join(","))?;
            }
            if options.metrics {
                agent.set("metrics-address", &address(agent, AGENT_METRICS_PORT))?;
            }
            agent.configure(&format!("labels = ['name={}']\n{}", agent.name(), options.agent))?;
        }
        try_join_all(self.agents.iter().map(SystemdUnit::enable)).await?;
        self.all_nodes_ready().await
    }

    // --- users

    /// Gives an agent a join token that only its node can use, and only once. It is used at the next start.
    pub async fn give_token(&self, agent: &SystemdUnit) -> Result<()> {
        let command = ["cluster", "join-token", "node", "--uses", "1", "--node", agent.name()];
        agent.set("join", &join_token(&self.skein(&command).await?)?)
    }

    /// Creates a user with these options of `skein user add`, and logs in as this user for [`Self::skein_as`].
    pub async fn log_in(&self, user: &str, rights: &[&str]) -> Result<()> {
        let line = self.skein(&[&["user", "add", user], rights].concat()).await?;
        let token = line.trim().strip_prefix("skein login ").with_context(|| line.clone())?;
        self.skein_as(user, &["login", token]).await.map(drop)
    }

    /// Makes the client and `skein` use the masters' sockets, after a test has secured the cluster.
    pub fn use_sockets(&mut self) {
        self.admin_addresses = self.masters.iter().map(SystemdUnit::socket).collect();
        self.client = Arc::new(RetryingClient::new(&self.admin_addresses));
    }

    /// Runs `skein` in [`Self::directory`] with all permissions, and returns its standard output.
    pub async fn skein(&self, arguments: &[&str]) -> Result<String> {
        self.run_skein(("SKEIN_MASTERS", &self.admin_addresses.join(",")), arguments).await
    }

    /// Runs `skein` as a user who has [logged in](Self::log_in), and returns its standard output.
    pub async fn skein_as(&self, user: &str, arguments: &[&str]) -> Result<String> {
        let contexts = self.directory.join(format!("{user}.toml")).display().to_string();
        self.run_skein(("SKEIN_CONTEXTS", &contexts), arguments).await
    }

    /// Deploys a stack from the text of a Compose file, and waits until it has converged.
    pub async fn deploy(&self, stack: &str, text: &str) -> Result<()> {
        let file = format!("{stack}.yaml");
        fs::write(self.directory.join(&file), text)?;
        self.skein(&["stack", "deploy", "-c", &file, stack]).await.map(drop)
    }

    async fn run_skein(&self, masters: (&str, &str), arguments: &[&str]) -> Result<String> {
        // Monitoring would add five seconds to every first deployment.
        let variables = [masters, ("NO_COLOR", "1"), ("SKEIN_WAIT_MONITOR", "0s")];
        let output = process::run("skein", arguments, &variables, &self.directory).await?;
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "skein {}: {}\n{out}\n{err}", arguments.join(" "), output.status);
        Ok(out.into_owned())
    }

    // --- addresses and files

    #[must_use]
    pub fn api_addresses(&self) -> Vec<String> {
        self.masters.iter().map(api_address).collect()
    }

    /// Returns the IP address of each node.
    #[must_use]
    pub fn ingresses(&self) -> Vec<String> {
        self.agents.iter().map(|agent| agent.machine.address()).collect()
    }

    /// Waits until every node serves HTTP on this published port, and returns these addresses.
    pub async fn published(&self, port: u16) -> Result<Vec<String>> {
        let addresses: Vec<_> = self.agents.iter().map(|agent| address(agent, port)).collect();
        for address in &addresses {
            wait::until("every node serves the published port", FORM_LIMIT, async || {
                http::get(address, "/").await.map_err(|error| format!("{error:#}"))
            })
            .await?;
        }
        Ok(addresses)
    }

    /// Returns the `/metrics` address of each agent.
    #[must_use]
    pub fn metrics(&self) -> Vec<String> {
        self.agents.iter().map(|agent| address(agent, AGENT_METRICS_PORT)).collect()
    }

    /// Returns the `/metrics` address of each master.
    #[must_use]
    pub fn master_metrics(&self) -> Vec<String> {
        self.masters.iter().map(|master| address(master, MASTER_METRICS_PORT)).collect()
    }

    /// Returns the working directory of `skein`, which the machines have at [`SHARED`].
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Copies a file of `examples/` to [`Self::directory`], with this tag for its images, and returns the path.
    pub fn example(&self, name: &str, tag: &str) -> Result<String> {
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").join(name);
        let text = fs::read_to_string(&example).with_context(|| example.display().to_string())?;
        let file = self.directory.join(format!("{tag}-{}", name.replace('/', "-")));
        fs::write(&file, text.replace("${TAG:-v1}", tag))?;
        Ok(file.display().to_string())
    }

    /// Returns the machine of the node with this name.
    pub fn node(&self, name: &str) -> Result<&Machine> {
        let agent = self.agents.iter().find(|agent| agent.name() == name);
        agent.map(|agent| &agent.machine).with_context(|| format!("there is no node {name}"))
    }

    // --- the state of the cluster

    /// Returns the index of the leader, once a master reports a leader that is running.
    pub async fn leader(&self) -> Result<usize> {
        wait::until("a leader", FORM_LIMIT, async || {
            let mut seen = Vec::new();
            for index in (0..self.masters.len()).filter(|index| self.masters[*index].is_running()) {
                let Ok(status) = self.client.status(index).await else { continue };
                match self.masters.iter().position(|master| master.name() == status.leader) {
                    Some(leader) if self.masters[leader].is_running() => return Ok(leader),
                    _ => seen.push(format!("{} reports {:?}", status.name, status.leader)),
                }
            }
            Err(format!("{seen:?}"))
        })
        .await
    }

    pub async fn all_nodes_ready(&self) -> Result<()> {
        let wanted = self.agents.len();
        wait::until(&format!("{wanted} nodes ready"), FORM_LIMIT, async || {
            let nodes = self.client.nodes().await.map_err(|status| status.to_string())?;
            let ready = nodes.iter().filter(|node| node.liveness() == Liveness::Ready).count();
            wait::expect(ready == wanted, || show_nodes(&nodes))
        })
        .await
    }

    /// Waits until the masters have marked this node, and no other, as down.
    pub async fn node_down(&self, name: &str) -> Result<()> {
        wait::until(&format!("{name} is down"), FORM_LIMIT, async || {
            let nodes = self.client.nodes().await.map_err(|status| status.to_string())?;
            let down = nodes.iter().filter(|node| node.liveness() == Liveness::Down);
            let down: Vec<_> =
                down.filter_map(|node| Some(node.description.as_ref()?.name.as_str())).collect();
            wait::expect(down == [name], || show_nodes(&nodes))
        })
        .await
    }

    /// Waits until a service has exactly this many Ready instances, and no others are desired.
    pub async fn ready(&self, service: &str, count: usize, limit: Duration) -> Result<Vec<Instance>> {
        status::ready(&self.client, service, count, limit).await
    }

    // --- containers, as the Docker daemons of the machines that are on report them

    /// Returns the cluster's containers, including stopped ones.
    pub async fn all_containers(&self) -> Result<Vec<InspectedContainer>> {
        let mut all = Vec::new();
        for agent in self.agents.iter().filter(|agent| agent.machine.is_on()) {
            all.extend(agent.machine.docker().await?.of_cluster(&self.cluster_id).await?);
        }
        Ok(all)
    }

    /// Returns the cluster's running containers.
    pub async fn containers(&self) -> Result<Vec<InspectedContainer>> {
        let mut all = self.all_containers().await?;
        all.retain(|container| container.running);
        Ok(all)
    }

    pub async fn container_of(&self, instance: &Instance) -> Result<InspectedContainer> {
        let id = &instance.observed.as_ref().context("the instance has started")?.container_id;
        let container = self.node(&instance.node_name)?.docker().await?.inspect(id).await?;
        container.with_context(|| format!("{} has no container", instance.name))
    }

    /// Requests a path from the first port of an instance. The request comes from a node, as those of balancers do.
    pub async fn get_from(&self, instance: &Instance, path: &str) -> Result<String> {
        let endpoint = instance.endpoints.first().context("an endpoint")?;
        let url = format!("http://{}:{}{path}", endpoint.address, endpoint.port);
        let node = self.agents.iter().find(|agent| agent.machine.is_on()).context("a node that is on")?;
        node.machine.run(&format!("curl --silent --show-error --fail --max-time 3 '{url}'")).await
    }

    /// Kills the process of a container like `docker kill`.
    pub async fn kill_container(&self, container: &InspectedContainer) -> Result<()> {
        self.node(&container.machine)?.docker().await?.kill(&container.id).await
    }

    /// Waits until no container of the cluster is left, running or stopped.
    pub async fn no_containers(&self, limit: Duration) -> Result<()> {
        wait::until("no container is left", limit, async || {
            let left = self.all_containers().await.map_err(|error| format!("{error:#}"))?;
            wait::expect(left.is_empty(), || format!("{:?}", names(&left)))
        })
        .await
    }

    /// Checks that every container in `before` still runs with the same process.
    pub async fn check_untouched(&self, before: &[InspectedContainer]) -> Result<()> {
        let now = self.containers().await?;
        let touched =
            before.iter().filter(|container| !now.iter().any(|later| container.is_untouched(later)));
        let touched = names(touched);
        ensure!(touched.is_empty(), "containers were touched: {touched:?}");
        Ok(())
    }

    /// Checks at the end of a test that no container of the cluster is left, that all processes stop cleanly, and that
    /// the logs have only the `expected` [`warnings`].
    pub async fn finish(self, expected: &[&[&str]]) -> Result<()> {
        let left = self.all_containers().await?;
        ensure!(left.is_empty(), "containers are left: {:?}", names(&left));
        let uninstall = async |agent: &SystemdUnit| {
            agent.stop().await?;
            agent.machine.run("skein-agent uninstall").await
        };
        try_join_all(self.agents.iter().filter(|agent| agent.is_running()).map(uninstall)).await?;
        for master in self.masters.iter().filter(|master| master.is_running()) {
            master.stop().await?;
        }
        let allowed = [expected, &[warnings::FORMING, warnings::SILENT_NODES]].concat().concat();
        let units = self.agents.iter().chain(&self.masters);
        let complaints: Vec<_> = units.flat_map(|unit| unit.complaints(&allowed)).collect();
        if !complaints.is_empty() {
            bail!("unexpected lines in the logs:\n{}", complaints.join("\n"));
        }
        self.machines.passed();
        Ok(())
    }
}

async fn boot(machines: &MachineSet, number: u8, options: &DeploymentSetup) -> Result<Machine> {
    let machine = machines.add(&format!("n{number}"), number).await?;
    if options.host_disk {
        mount_host_disk(&machine).await?;
    }
    if options.earlier.is_some() {
        machine.master().use_binary_in(EARLIER_BINARIES).await?;
        machine.agent().use_binary_in(EARLIER_BINARIES).await?;
    }
    Ok(machine)
}

/// Puts `/var/lib/skein` on the host's disk until the machine is powered off.
pub(crate) async fn mount_host_disk(machine: &Machine) -> Result<()> {
    let data = format!("{SHARED}/data/{}", machine.name());
    machine.run(&format!("mkdir -p {data}; mount --mkdir --bind {data} /var/lib/skein")).await.map(drop)
}

fn api_address(master: &SystemdUnit) -> String {
    address(master, API_PORT)
}

fn address(unit: &SystemdUnit, port: u16) -> String {
    format!("{}:{port}", unit.machine.address())
}

fn names<'a>(containers: impl IntoIterator<Item = &'a InspectedContainer>) -> Vec<&'a str> {
    containers.into_iter().map(|container| container.name.as_str()).collect()
}
