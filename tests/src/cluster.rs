//! Runs a cluster in this process: real masters with real gRPC and real files, real agents, and in-memory container
//! engines.
//!
//! Invariant: every master and agent has its own runtime. [`InProcessCluster::kill_master`] can therefore kill a master between
//! any two steps, like `kill -9`. An engine outlives its agent, as Docker does.
//! See `deployment` for separate processes.

mod machine;

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail};
use skein_agent::runtime::{ContainerStatus, ContainerView, fake::FakeRuntime};
use skein_proto::v1::{Instance, Liveness};
use tempfile::TempDir;
use tonic::Code;

use self::machine::{AgentMachine, MasterMachine};
use crate::{
    client::{
        RetryingClient,
        status::{self, show_nodes},
        watch::Watcher,
    },
    data_directory, wait,
};

/// Heartbeat timeout after which a node is marked as down. Short for fast tests, but long enough for two busy cores.
pub const NODE_DOWN_AFTER: Duration = Duration::from_secs(5);
/// An agent closes its session, and with it all streams, after three heartbeats without a response.
pub const HEARTBEAT: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(20);

/// A container of an in-memory engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InMemoryContainer {
    pub id: String,
    pub instance: String,
    pub running: bool,
    /// The status that the engine reports. It differs after a restart.
    pub status: ContainerStatus,
}

/// A master that has started and is not a member yet.
#[derive(Debug, Clone)]
pub struct NewMaster {
    pub index: usize,
    pub name: String,
    pub api_address: String,
    pub cluster_address: String,
}

#[derive(Debug)]
pub struct InProcessCluster {
    pub client: Arc<RetryingClient>,
    masters: Vec<MasterMachine>,
    agents: Vec<AgentMachine>,
    directory: TempDir,
}

impl InProcessCluster {
    /// Starts the cluster, and waits for a leader and all nodes.
    ///
    /// # Errors
    /// When it does not form.
    pub async fn start(masters: usize, agents: usize) -> Result<Self> {
        let directory = data_directory::create()?;
        let masters = machine::masters(masters, directory.path())?;
        let client = Arc::new(RetryingClient::new(masters.iter().map(|master| master.api.address())));
        let mut cluster = Self { client, masters, agents: Vec::new(), directory };
        for index in 0..cluster.masters.len() {
            cluster.start_master(index).await?;
        }
        cluster.leader().await?;
        for _ in 0..agents {
            cluster.spawn_new_agent(&[]).await?;
        }
        cluster.nodes_ready().await?;
        Ok(cluster)
    }

    // --- masters

    /// # Errors
    /// When the running masters do not elect a leader in time.
    pub async fn leader(&self) -> Result<usize> {
        wait::until("a leader that says so itself", LIMIT, async || {
            let mut seen = Vec::new();
            for (index, master) in self.masters.iter().enumerate().filter(|(_, master)| master.is_running()) {
                match self.client.status(index).await {
                    Ok(status) if status.leader == master.name => return Ok(index),
                    Ok(status) => seen.push(format!("{}: {:?} leads", master.name, status.leader)),
                    Err(status) => seen.push(format!("{}: {status}", master.name)),
                }
            }
            Err(format!("{seen:?}"))
        })
        .await
    }

    /// Returns a running master that is not the leader.
    ///
    /// # Errors
    /// When there is no leader, or no other master runs.
    pub async fn follower(&self) -> Result<usize> {
        let leader = self.leader().await?;
        (0..self.masters.len())
            .find(|index| *index != leader && self.masters[*index].is_running())
            .context("a follower")
    }

    #[must_use]
    pub fn master_name(&self, index: usize) -> String {
        self.masters[index].name.clone()
    }

    /// Returns the API address of this master, `host:port`.
    #[must_use]
    pub fn api_address(&self, index: usize) -> String {
        self.masters[index].api.address()
    }

    /// Returns a client that uses only this master, over its own connection.
    #[must_use]
    pub fn client_of(&self, index: usize) -> RetryingClient {
        RetryingClient::new([self.masters[index].api.address()])
    }

    /// Kills a master like `kill -9`: it neither notifies its peers nor finishes its work.
    ///
    /// # Errors
    /// When it does not run.
    pub async fn kill_master(&mut self, index: usize) -> Result<()> {
        self.masters[index].kill()
    }

    /// # Errors
    /// When it does not start, with its reason.
    pub async fn start_master(&mut self, index: usize) -> Result<()> {
        let master = &mut self.masters[index];
        // The killed master may keep its directory locked for a moment.
        let what = format!("{} starts", master.name);
        wait::until(&what, LIMIT, async || master.start().await.map_err(|error| format!("{error:#}"))).await
    }

    /// Kills a master, restores this backup in its place, and starts it.
    ///
    /// # Errors
    /// When the backup cannot be restored.
    pub async fn restore_master(&mut self, index: usize, backup: &[u8]) -> Result<()> {
        self.kill_master(index).await?;
        let file = self.directory.path().join("backup");
        std::fs::write(&file, backup)?;
        let master = &self.masters[index];
        // The killed master may keep its directory locked for a moment.
        wait::until("the restore", LIMIT, async || {
            master.restore(&file).await.map_err(|error| format!("{error:#}"))
        })
        .await?;
        self.start_master(index).await
    }

    /// Starts a master that knows no other master and is not a member yet.
    ///
    /// # Errors
    /// When it does not start.
    pub async fn add_master(&mut self) -> Result<NewMaster> {
        let index = self.masters.len();
        let master = machine::lone_master(&format!("m{}", index + 1), self.directory.path())?;
        let new = NewMaster {
            index,
            name: master.name.clone(),
            api_address: master.api.address(),
            cluster_address: master.cluster.address(),
        };
        self.masters.push(master);
        self.start_master(index).await?;
        self.client = Arc::new(RetryingClient::new(self.masters.iter().map(|master| master.api.address())));
        Ok(new)
    }

    /// Waits until this master has applied everything that the leader has.
    ///
    /// # Errors
    /// When it does not.
    pub async fn caught_up(&self, index: usize) -> Result<()> {
        let leader = self.leader().await?;
        let wanted = self.client.status(leader).await?.applied_index;
        wait::until(&format!("{} has caught up", self.masters[index].name), LIMIT, async || {
            let status = self.client.status(index).await.map_err(|status| status.to_string())?;
            wait::expect(status.applied_index >= wanted, || format!("{} of {wanted}", status.applied_index))
        })
        .await
    }

    // --- agents

    /// Adds a node with these labels.
    ///
    /// # Errors
    /// When it does not start.
    pub async fn add_agent(&mut self, labels: &[(&str, &str)]) -> Result<()> {
        self.spawn_new_agent(labels).await?;
        self.nodes_ready().await
    }

    async fn spawn_new_agent(&mut self, labels: &[(&str, &str)]) -> Result<()> {
        let name = format!("n{}", self.agents.len() + 1);
        let addresses = self.masters.iter().map(|master| master.api.address()).collect();
        let mut agent = AgentMachine::new(&name, addresses, labels, self.directory.path());
        agent.start().await?;
        self.agents.push(agent);
        Ok(())
    }

    /// Kills an agent like `kill -9`. Its containers keep running.
    ///
    /// # Errors
    /// When there is no such agent or it does not run.
    pub async fn stop_agent(&mut self, name: &str) -> Result<()> {
        self.agent_mut(name)?.agent.kill().await
    }

    /// Deletes what a stopped agent has stored about its instances, but keeps its identity.
    ///
    /// # Errors
    /// When there is no such agent, or it has not written anything.
    pub fn forget_instances(&mut self, name: &str) -> Result<()> {
        self.agent_mut(name)?.remove_checkpoint()
    }

    /// # Errors
    /// When there is no such agent or it does not start.
    pub async fn start_agent(&mut self, name: &str) -> Result<()> {
        self.agent_mut(name)?.start().await
    }

    /// Starts all agents that are not running, concurrently.
    ///
    /// # Errors
    /// When one does not start.
    pub async fn start_agents(&mut self) -> Result<()> {
        let away = self.agents.iter_mut().filter(|machine| !machine.agent.is_running());
        futures_util::future::try_join_all(away.map(AgentMachine::start)).await.map(drop)
    }

    fn agent_mut(&mut self, name: &str) -> Result<&mut AgentMachine> {
        self.agents.iter_mut().find(|agent| agent.name == name).with_context(|| format!("no agent {name}"))
    }

    /// Returns the container engine of a node.
    ///
    /// # Errors
    /// When there is no such agent.
    pub fn engine(&self, name: &str) -> Result<&FakeRuntime> {
        let agent = self.agents.iter().find(|agent| agent.name == name);
        agent.map(|machine| &machine.agent.engine).with_context(|| format!("no agent {name}"))
    }

    /// Waits until every running agent is a Ready node.
    ///
    /// # Errors
    /// When they are not in time.
    pub async fn nodes_ready(&self) -> Result<()> {
        let wanted = self.agents.iter().filter(|machine| machine.agent.is_running()).count();
        wait::until(&format!("{wanted} nodes ready"), LIMIT, async || {
            let nodes = self.client.nodes().await.map_err(|status| status.to_string())?;
            let ready = nodes.iter().filter(|node| node.liveness() == Liveness::Ready).count();
            wait::expect(ready == wanted, || show_nodes(&nodes))
        })
        .await
    }

    // --- services and containers

    /// # Errors
    /// When the number of Ready instances does not become exactly `count`.
    pub async fn ready(&self, service: &str, count: usize) -> Result<Vec<Instance>> {
        status::ready(&self.client, service, count, LIMIT).await
    }

    /// Waits until the service no longer exists.
    ///
    /// # Errors
    /// When it still exists after the timeout.
    pub async fn gone(&self, service: &str) -> Result<()> {
        wait::until(&format!("{service} is forgotten"), LIMIT, async || {
            match self.client.service(service).await {
                Err(status) if status.code() == Code::NotFound => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
    }

    /// Watches the instances of a service (empty = all), starting on the first master.
    #[must_use]
    pub fn watch(&self, service: &str) -> Watcher {
        Watcher::start(self.client.clone(), self.masters.len(), 0, service)
    }

    /// # Errors
    /// When there is no such node.
    pub async fn containers_of(&self, node: &str) -> Result<Vec<InMemoryContainer>> {
        Ok(self.engine(node)?.containers().into_iter().map(container).collect())
    }

    /// Returns the containers of all nodes, ordered by id.
    ///
    /// # Errors
    /// Never. The result type matches that of the Docker harness.
    pub async fn all_containers(&self) -> Result<Vec<InMemoryContainer>> {
        let mut all: Vec<_> =
            self.agents.iter().flat_map(|machine| machine.agent.engine.containers()).map(container).collect();
        all.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(all)
    }

    /// Waits until exactly this many containers run.
    ///
    /// # Errors
    /// When they do not.
    pub async fn containers_running(&self, count: usize) -> Result<()> {
        wait::until(&format!("{count} containers run"), LIMIT, async || {
            let running = self.agents.iter().map(|machine| machine.agent.engine.running()).sum::<usize>();
            wait::expect(running == count, || format!("{running}"))
        })
        .await
    }

    /// Waits until no container is left, running or stopped.
    ///
    /// # Errors
    /// When one is.
    pub async fn no_containers(&self) -> Result<()> {
        wait::until("no container is left", LIMIT, async || {
            let left = self.all_containers().await.map_err(|error| error.to_string())?;
            wait::expect(left.is_empty(), || format!("{left:?}"))
        })
        .await
    }

    /// Makes the process in an instance's container exit.
    ///
    /// # Errors
    /// When none runs.
    pub async fn end_container(&self, instance: &Instance, exit_code: i64) -> Result<()> {
        let id = instance.id.parse().context("an instance id")?;
        if !self.engine(&instance.node_name)?.exit(id, exit_code) {
            bail!("{} has no running container on {}", instance.name, instance.node_name);
        }
        Ok(())
    }

    /// Stops all masters and agents gracefully. Every test calls this last.
    ///
    /// # Errors
    /// When one of them does not stop in time.
    pub async fn stop(mut self) -> Result<()> {
        for machine in &mut self.agents {
            machine.agent.end().await?;
        }
        for master in &mut self.masters {
            master.end().await?;
        }
        Ok(())
    }
}

fn container(view: ContainerView) -> InMemoryContainer {
    InMemoryContainer {
        id: view.id,
        instance: view.identity.instance.to_string(),
        running: matches!(view.status, ContainerStatus::Running { .. }),
        status: view.status,
    }
}
