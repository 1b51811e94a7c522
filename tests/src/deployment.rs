//! Runs a cluster of real processes on this machine: masters, agents that share one Docker daemon, and a client.
//!
//! Invariant: all files are in one temporary folder, and all containers have the same cluster id. At the end, and also
//! after a panic, the processes are ended first and the remaining containers are removed after them.
//! Deliberately not here: the expectations of tests.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use skein_proto::v1::{Instance, Liveness, Node};
use tempfile::TempDir;

use crate::{
    client::Client,
    docker::{Cleanup, Container, Docker},
    ports::Port,
    process::{self, Process},
    wait, warnings, watch,
};

const FORM_LIMIT: Duration = Duration::from_secs(20);
/// The `/metrics` addresses of masters are numbered from here, after those of agents.
const MASTERS_FROM: usize = 200;
/// The file with the cluster key, in the folder of the cluster.
const KEY: &str = "cluster.key";

/// A process of the cluster.
#[derive(Debug)]
pub struct Master {
    pub process: Process,
    pub api: Port,
    /// Where a client may do everything: the API, or the master's own socket if the cluster is secured.
    pub access: String,
    pub cluster: Port,
}

/// Fields are dropped in this order.
#[derive(Debug)]
pub struct Deployment {
    pub agents: Vec<Process>,
    pub masters: Vec<Master>,
    cleanup: Option<Cleanup>,
    pub cluster_id: String,
    pub client: Arc<Client>,
    pub docker: Docker,
    folder: TempDir,
    secrets: TempDir,
    finished: bool,
    has_names: bool,
    is_secured: bool,
}

/// Options of a deployment.
#[derive(Debug, Clone, Default)]
pub struct Flags {
    pub master: Vec<String>,
    pub agent: Vec<String>,
    /// Services can be reached by name: each agent runs a name server on its own address.
    pub names: bool,
    /// Agents and masters serve `/metrics`: see [`Deployment::metrics`] and [`Deployment::master_metrics`].
    pub metrics: bool,
    /// The masters have a cluster key, and each agent joins with its own token. Users need a login:
    /// [`Deployment::log_in`].
    pub secured: bool,
    /// Folder with the programs of masters and agents; `None` = those of this build.
    pub programs: Option<PathBuf>,
}

impl Deployment {
    /// Starts the processes, and waits for a leader and all nodes.
    ///
    /// # Errors
    /// When the cluster does not form. The logs are then written to standard error.
    pub async fn start(masters: usize, agents: usize, flags: &Flags) -> Result<Self> {
        let docker = Docker::connect().await?;
        let folder = tempfile::Builder::new().prefix("skein-e2e-").tempdir()?;
        // Agents keep secrets only in memory.
        let secrets = tempfile::Builder::new().prefix("skein-e2e-").tempdir_in("/dev/shm")?;
        if flags.secured {
            let made = process::run("skein-master", &["new-key", KEY], &[], folder.path()).await?;
            ensure!(made.status.success(), "new-key: {}", String::from_utf8_lossy(&made.stderr));
        }
        let masters = define_masters(masters, flags, folder.path())?;
        let addresses: Vec<_> = masters.iter().map(|master| master.api.address()).collect();
        let agents = (1..=agents)
            .map(|number| define_agent(number, &addresses, flags, [folder.path(), secrets.path()]))
            .collect::<Result<_>>()?;
        let client = Arc::new(Client::new(masters.iter().map(|master| &master.access)));
        let mut this = Self {
            agents,
            masters,
            cleanup: None,
            cluster_id: String::new(),
            client,
            docker,
            folder,
            secrets,
            finished: false,
            has_names: flags.names,
            is_secured: flags.secured,
        };
        this.form().await?;
        Ok(this)
    }

    async fn form(&mut self) -> Result<()> {
        for master in &mut self.masters {
            master.process.start()?;
        }
        self.leader().await?;
        let client = self.client.clone();
        self.cluster_id = wait::until("the cluster has an id", FORM_LIMIT, async || {
            let status = client.status(0).await.map_err(|status| status.to_string())?;
            wait::expect(!status.cluster_id.is_empty(), || format!("{status:?}"))?;
            Ok(status.cluster_id)
        })
        .await?;
        self.cleanup = Some(self.docker.cleanup(&self.cluster_id));
        for index in 0..self.agents.len() {
            if self.is_secured {
                self.give_token(index).await?;
            }
            self.agents[index].start()?;
        }
        self.all_nodes_ready().await
    }

    /// Gives an agent a join token that only its node can use, and only once. It is used at the next start.
    ///
    /// # Errors
    /// When the cluster is not secured.
    pub async fn give_token(&mut self, agent: usize) -> Result<()> {
        let name = self.agents[agent].name().to_owned();
        let line = self.skein(&["cluster", "join-token", "node", "--uses", "1", "--node", &name]).await?;
        let token = line.split_whitespace().skip_while(|word| *word != "--join").nth(1);
        self.agents[agent].set_variable("SKEIN_AGENT_JOIN", token.with_context(|| line.clone())?);
        Ok(())
    }

    /// Creates a user with these options of `skein user add`, and logs in as this user for [`Deployment::skein_as`].
    ///
    /// # Errors
    /// When the cluster is not secured.
    pub async fn log_in(&self, user: &str, rights: &[&str]) -> Result<()> {
        let line = self.skein(&[&["user", "add", user], rights].concat()).await?;
        let token = line.trim().strip_prefix("skein login ").with_context(|| line.clone())?;
        self.skein_as(user, &["login", token]).await.map(drop)
    }

    /// Returns the address of each node for published ports.
    ///
    /// # Errors
    /// Never, if there are masters.
    pub fn ingresses(&self) -> Result<Vec<String>> {
        let master = self.masters.first().context("a master")?.api.address();
        (1..=self.agents.len()).map(|number| ingress(&master, number)).collect()
    }

    /// Returns the `/metrics` address of each agent, in order.
    ///
    /// # Errors
    /// Never, if there are masters.
    pub fn metrics(&self) -> Result<Vec<String>> {
        let master = self.masters.first().context("a master")?.api.address();
        (1..=self.agents.len()).map(|number| metrics(&master, number)).collect()
    }

    /// Returns the `/metrics` address of each master, in order.
    ///
    /// # Errors
    /// Never, if there are masters.
    pub fn master_metrics(&self) -> Result<Vec<String>> {
        let master = self.masters.first().context("a master")?.api.address();
        (1..=self.masters.len()).map(|number| metrics(&master, MASTERS_FROM + number)).collect()
    }

    /// Copies a file of `examples/` to the folder of the cluster, with this tag for its images, and returns the path.
    ///
    /// # Errors
    /// When there is no such example.
    pub fn example(&self, name: &str, tag: &str) -> Result<String> {
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").join(name);
        let text = fs::read_to_string(&example).with_context(|| example.display().to_string())?;
        let file = self.folder().join(format!("{tag}-{}", name.replace('/', "-")));
        fs::write(&file, text.replace("${TAG:-v1}", tag))?;
        path(&file)
    }

    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the folder in memory where agents keep the secrets of containers.
    #[must_use]
    pub fn secrets_folder(&self) -> &Path {
        self.secrets.path()
    }

    /// Returns the index of the leader, once a running master reports a leader that runs.
    ///
    /// # Errors
    /// When no leader is elected in time.
    pub async fn leader(&mut self) -> Result<usize> {
        let (client, masters) = (self.client.clone(), &mut self.masters);
        wait::until("a leader", FORM_LIMIT, async || {
            let mut seen = Vec::new();
            for asked in 0..masters.len() {
                let Ok(status) = client.status(asked).await else { continue };
                let leads = masters.iter().position(|master| master.process.name() == status.leader);
                match leads {
                    Some(index) if masters[index].process.is_running() => return Ok(index),
                    _ => seen.push(format!("{} says {:?}", status.name, status.leader)),
                }
            }
            Err(format!("{seen:?}"))
        })
        .await
    }

    /// # Errors
    /// When they are not in time.
    pub async fn all_nodes_ready(&self) -> Result<()> {
        let wanted = self.agents.len();
        wait::until(&format!("{wanted} nodes ready"), FORM_LIMIT, async || {
            let nodes = self.client.nodes().await.map_err(|status| status.to_string())?;
            let ready = nodes.iter().filter(|node| node.liveness() == Liveness::Ready).count();
            wait::expect(ready == wanted, || show_nodes(&nodes))
        })
        .await
    }

    /// Waits until a service has exactly this many Ready instances, and no others are wanted.
    ///
    /// # Errors
    /// When this state is not reached in time.
    pub async fn ready(&self, service: &str, count: usize, limit: Duration) -> Result<Vec<Instance>> {
        ready(&self.client, service, count, limit).await
    }

    /// Runs `skein` with the masters of this cluster, and returns its standard output.
    ///
    /// # Errors
    /// When the command fails, with its output.
    pub async fn skein(&self, arguments: &[&str]) -> Result<String> {
        let masters = self.masters.iter().map(|master| master.access.as_str()).collect::<Vec<_>>().join(",");
        self.run_skein(("SKEIN_MASTERS", &masters), arguments).await
    }

    /// Runs `skein` as a user who has [logged in](Self::log_in), and returns its standard output.
    ///
    /// # Errors
    /// When the command fails, with its output.
    pub async fn skein_as(&self, user: &str, arguments: &[&str]) -> Result<String> {
        let contexts = path(&self.folder().join(format!("{user}.toml")))?;
        self.run_skein(("SKEIN_CONTEXTS", &contexts), arguments).await
    }

    async fn run_skein(&self, masters: (&str, &str), arguments: &[&str]) -> Result<String> {
        let output = process::run("skein", arguments, &[masters, ("NO_COLOR", "1")], self.folder()).await?;
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        if !output.status.success() {
            bail!("skein {}: {}\n{out}\n{err}", arguments.join(" "), output.status);
        }
        Ok(out.into_owned())
    }

    /// Returns the running containers of the cluster.
    ///
    /// # Errors
    /// When Docker does not answer.
    pub async fn containers(&self) -> Result<Vec<Container>> {
        self.docker.running(&self.cluster_id).await
    }

    /// Waits until no container of the cluster is left on this machine, running or stopped.
    ///
    /// # Errors
    /// When a container remains.
    pub async fn no_containers(&self, limit: Duration) -> Result<()> {
        wait::until("no container is left", limit, async || {
            let left =
                self.docker.of_cluster(&self.cluster_id).await.map_err(|error| format!("{error:#}"))?;
            let names: Vec<_> = left.iter().map(|container| &container.name).collect();
            wait::expect(left.is_empty(), || format!("{names:?}"))
        })
        .await
    }

    /// Checks that every container in `before` still runs with the same process.
    ///
    /// # Errors
    /// Names the containers that do not.
    pub async fn check_untouched(&self, before: &[Container]) -> Result<()> {
        let now = self.containers().await?;
        let touched: Vec<_> = before
            .iter()
            .filter(|container| !now.iter().any(|later| container.is_untouched(later)))
            .map(|container| &container.name)
            .collect();
        if !touched.is_empty() {
            bail!("containers were touched: {touched:?}");
        }
        Ok(())
    }

    /// Ends a measurement. Dropping the value stops everything, without writing the logs.
    pub fn abandon(mut self) {
        self.finished = true;
    }

    /// Marks the test as successful, so that the logs are not shown.
    pub fn done(&mut self) {
        self.finished = true;
    }

    /// Checks at the end of a test that everything still runs that should, that the logs have only the `expected`
    /// [`warnings`], and that no container of the cluster is left.
    ///
    /// # Errors
    /// The first check that fails.
    pub async fn finish(mut self, expected: &[&[&str]]) -> Result<()> {
        let left = self.docker.of_cluster(&self.cluster_id).await?;
        if !left.is_empty() {
            bail!(
                "containers are left: {:?}",
                left.iter().map(|container| &container.name).collect::<Vec<_>>()
            );
        }
        let allowed = [expected, &[warnings::SILENT_NODES]].concat().concat();
        let mut complaints = Vec::new();
        for process in self.agents.iter_mut().chain(self.masters.iter_mut().map(|master| &mut master.process))
        {
            if process.is_running() {
                let status = process.end().await?;
                if !status.success() {
                    complaints.push(format!("{} ended with {status} on SIGTERM", process.name()));
                }
            }
            complaints.extend(process.complaints(&allowed));
        }
        for agent in self.agents.iter().filter(|_| self.has_names) {
            let folder = self.folder.path().join(agent.name());
            let secrets = path(self.secrets.path())?;
            let arguments = ["uninstall", "--data-dir", &path(&folder)?, "--secrets-dir", &secrets];
            let output = process::run("skein-agent", &arguments, &[], self.folder.path()).await?;
            if !output.status.success() {
                complaints.push(format!("uninstall: {}", String::from_utf8_lossy(&output.stderr)));
            }
        }
        if !complaints.is_empty() {
            bail!("the logs complain:\n{}", complaints.join("\n"));
        }
        self.done();
        Ok(())
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        for process in self.agents.iter().chain(self.masters.iter().map(|master| &master.process)) {
            eprintln!("--- the end of {}'s log\n{}", process.name(), process.tail());
        }
        if std::env::var_os("SKEIN_TEST_KEEP").is_some() {
            self.folder.disable_cleanup(true);
            eprintln!("--- kept {}", self.folder.path().display());
        }
    }
}

/// Waits until a service has exactly this many Ready instances, and no others are wanted.
///
/// # Errors
/// When this state is not reached in time.
pub async fn ready(client: &Client, service: &str, count: usize, limit: Duration) -> Result<Vec<Instance>> {
    wait::until(&format!("{count} instances of {service} ready"), limit, async || {
        let instances = client.instances(service).await.map_err(|status| status.to_string())?;
        let wanted =
            instances.iter().filter(|instance| instance.desired() == skein_proto::v1::Desired::Run).count();
        let ready: Vec<_> = instances.iter().filter(|instance| watch::is_ready(instance)).cloned().collect();
        wait::expect(ready.len() == count && wanted == count, || show_instances(&instances))?;
        Ok(ready)
    })
    .await
}

/// Describes each instance in one line, for failure messages.
#[must_use]
pub fn show_instances(instances: &[Instance]) -> String {
    instances
        .iter()
        .map(|instance| {
            let observed = instance.observed.clone().unwrap_or_default();
            format!(
                "\n  {} {} on {:?}: {:?}, attempt {} {:?}{} {} {}",
                instance.id,
                instance.name,
                instance.node_name,
                instance.desired(),
                observed.attempt,
                observed.phase(),
                if instance.lost { ", lost" } else { "" },
                observed.message,
                instance.explanation
            )
        })
        .collect()
}

/// Describes each node in one line, for failure messages.
#[must_use]
pub fn show_nodes(nodes: &[Node]) -> String {
    nodes
        .iter()
        .map(|node| {
            let name =
                node.description.as_ref().map(|description| description.name.clone()).unwrap_or_default();
            format!("\n  {name}: {:?} {:?} {}", node.liveness(), node.availability(), node.liveness_reason)
        })
        .collect()
}

fn define_masters(count: usize, flags: &Flags, folder: &Path) -> Result<Vec<Master>> {
    let mut named = Vec::new();
    for number in 1..=count {
        named.push((format!("m{number}"), Port::reserve()?, Port::reserve()?));
    }
    let initial =
        named.iter().map(|(name, _, cluster)| format!("{name}={cluster}")).collect::<Vec<_>>().join(",");
    let first = named.first().map(|(_, api, _)| api.address()).unwrap_or_default();
    (1..)
        .zip(named)
        .map(|(number, (name, api, cluster))| {
            let mut arguments = words(&["run", "--name", &name]);
            arguments.extend(words(&["--data-dir", &path(&folder.join(&name))?]));
            arguments.extend(words(&[
                "--api-address",
                &api.address(),
                "--cluster-address",
                &cluster.address(),
            ]));
            arguments.extend(words(&["--initial-masters", &initial]));
            if flags.metrics {
                arguments.extend(words(&["--metrics-address", &metrics(&first, MASTERS_FROM + number)?]));
            }
            let mut access = api.address();
            if flags.secured {
                let socket = path(&folder.join(format!("{name}.sock")))?;
                arguments.extend(words(&["--cluster-key-file", &path(&folder.join(KEY))?]));
                arguments.extend(words(&["--socket", &socket]));
                access = format!("unix:{socket}");
            }
            arguments.extend(flags.master.iter().cloned());
            let process = define(&name, "skein-master", arguments, flags, folder)?;
            Ok(Master { process, api, access, cluster })
        })
        .collect()
}

fn define_agent(
    number: usize,
    masters: &[String],
    flags: &Flags,
    [folder, secrets]: [&Path; 2],
) -> Result<Process> {
    let name = &format!("n{number}");
    let mut arguments = words(&["run", "--name", name]);
    // A join token names the masters.
    if !flags.secured {
        arguments.extend(words(&["--masters", &masters.join(",")]));
    }
    arguments.extend(words(&["--data-dir", &path(&folder.join(name))?, "--advertise-address", "127.0.0.1"]));
    arguments.extend(words(&["--ingress-address", &ingress(&masters[0], number)?]));
    let server = if flags.names { name_server(&masters[0], number)? } else { "off".to_owned() };
    arguments.extend(words(&["--dns-address", &server]));
    if flags.metrics {
        arguments.extend(words(&["--metrics-address", &metrics(&masters[0], number)?]));
    }
    arguments.extend(words(&["--label", &format!("name={name}")]));
    arguments.extend(flags.agent.iter().cloned());
    let mut process = define(name, "skein-agent", arguments, flags, folder)?;
    // Earlier versions do not know this setting, and refuse unknown flags.
    process.set_variable("SKEIN_AGENT_SECRETS_DIR", &path(secrets)?);
    Ok(process)
}

fn define(
    name: &str,
    program: &str,
    arguments: Vec<String>,
    flags: &Flags,
    folder: &Path,
) -> Result<Process> {
    let mut process = Process::new(name, program, arguments, folder)?;
    if let Some(programs) = &flags.programs {
        process.move_to(programs)?;
    }
    Ok(process)
}

/// Returns a loopback address for this agent alone, derived from the port of the first master.
fn ingress(master: &str, number: usize) -> Result<String> {
    let port: u16 = master.rsplit(':').next().context("an address")?.parse()?;
    Ok(format!("127.{}.{}.{number}", 1 + (port >> 8) % 254, port & 255))
}

fn metrics(master: &str, number: usize) -> Result<String> {
    Ok(format!("{}:7080", ingress(master, number)?))
}

/// Returns another address for this agent, which containers can reach.
fn name_server(master: &str, number: usize) -> Result<String> {
    let address = ingress(master, number)?;
    Ok(address.replacen("127.", "10.", 1))
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn path(path: &Path) -> Result<String> {
    path.to_str().map(ToOwned::to_owned).context("a path in UTF-8")
}
