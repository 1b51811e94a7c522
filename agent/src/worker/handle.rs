//! The requests that the rest of the agent sends to the worker, and the values that it publishes.

use std::{collections::BTreeSet, io, sync::Arc};

use skein_agent_core::{
    EngineVerdict, HeldInstances, SeenContainer, UpdateOutcome, memory_shortage::MemoryKill,
    shutdown::DrainNews,
};
use skein_agent_network::HostPorts;
use skein_common::{
    ClusterId, InstanceId, NodeId,
    instance::assignment::{Assignment, AssignmentUpdate},
};
use tokio::sync::{mpsc, oneshot, watch};

use super::Worker;
use crate::{network::local_containers::LocalContainers, usage::RunningContainer};

/// Why the agent rejects a leader.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(
        "the leader's term {offered} is lower than {obeyed}, the highest term that this agent has followed"
    )]
    LowerTerm { obeyed: u64, offered: u64 },
    #[error("the master belongs to cluster {offered}, but this node belongs to {own}")]
    OtherCluster { own: ClusterId, offered: ClusterId },
    #[error("failed to save the cluster id")]
    Identity(#[source] io::Error),
    #[error("the agent is shutting down")]
    Ending,
}

/// Runs in the worker's task, between two reconciles.
pub(super) type WorkerRequest = Box<dyn FnOnce(&mut Worker) + Send>;

/// Access to the worker. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WorkerHandle {
    pub(crate) node: NodeId,
    pub(super) requests: mpsc::Sender<WorkerRequest>,
    pub(super) holdings: watch::Receiver<HeldInstances>,
    pub(super) running: watch::Receiver<Arc<[RunningContainer]>>,
    pub(super) addresses: watch::Receiver<Arc<LocalContainers>>,
    pub(crate) verdict: watch::Receiver<EngineVerdict>,
    pub(super) term: watch::Receiver<u64>,
    pub(super) cluster: watch::Receiver<Option<ClusterId>>,
    pub(crate) host_ports: watch::Receiver<HostPorts>,
}

impl WorkerHandle {
    /// Accepts a leader that has welcomed this node. Returns once the leader's term and cluster are persisted.
    ///
    /// # Errors
    /// [`JoinError`] if the agent must not follow this leader.
    pub async fn join(&self, cluster: ClusterId, term: u64) -> Result<(), JoinError> {
        let (reply, answer) = oneshot::channel();
        self.tell(move |worker| match worker.join(cluster, term) {
            Ok(version) => worker.unanswered.push((version, reply)),
            Err(error) => drop(reply.send(Err(error))),
        })
        .await;
        answer.await.unwrap_or(Err(JoinError::Ending))
    }

    /// Applies an update from the leader of this session; `None` = the agent is stopping.
    pub async fn assign(&self, update: AssignmentUpdate) -> Option<UpdateOutcome> {
        self.ask(|worker| worker.assign(update)).await
    }

    /// Returns the engine's ids of an instance's containers, latest attempt first.
    pub async fn containers(&self, instance: InstanceId) -> Vec<String> {
        let ids = |all: &[SeenContainer]| all.iter().rev().map(|one| one.id.clone()).collect();
        self.ask(move |worker| ids(worker.state.containers(instance))).await.unwrap_or_default()
    }

    /// Reports that a client has attached to an instance. Returns whether the instance was waiting for one.
    pub(crate) async fn attached(&self, instance: InstanceId) -> bool {
        self.ask(move |worker| Some(worker.engine.as_ref()?.executor.gate().open(instance))).await
            == Some(Some(true))
    }

    pub(super) async fn report_ports(
        &self,
        checked: &RunningContainer,
        problem: Option<String>,
        listening: BTreeSet<u16>,
    ) {
        let RunningContainer { instance, container, .. } = checked.clone();
        self.ask(move |Worker { state, clock, .. }| {
            let now = clock.now();
            state.set_closed_route(instance, &container, problem, now);
            state.set_listening(instance, &container, &listening, now);
        })
        .await;
    }

    pub(super) async fn report_listener(&self, instance: InstanceId) {
        self.tell(move |worker| worker.state.mark_server(instance, worker.clock.now())).await;
    }

    /// Reports a kill for lack of memory.
    pub(crate) async fn record_memory_kill(&self, victim: &RunningContainer, kill: MemoryKill) {
        let RunningContainer { instance, container, .. } = victim.clone();
        self.ask(move |it| it.state.record_memory_kill(instance, &container, kill, it.clock.now())).await;
    }

    /// Returns the agent's current assignments.
    pub async fn assignments(&self) -> Vec<Arc<Assignment>> {
        self.ask(|worker| worker.state.assignments().iter().cloned().collect()).await.unwrap_or_default()
    }

    /// Starts to stop all containers, because the machine is shutting down.
    pub(crate) async fn shut_down(&self) {
        self.tell(|worker| worker.state.shut_down(worker.clock.now())).await;
    }

    /// Stops all containers permanently, because the cluster has removed this node.
    pub(crate) async fn note_removal(&self) {
        self.tell(|worker| {
            tracing::info!("stopping all containers of this removed node");
            worker.state.note_removal();
            worker.checkpoints.mark_dirty();
            worker.checkpoints.request_immediate_write();
        })
        .await;
    }

    pub(crate) async fn note_drains(&self, instances: Vec<InstanceId>, news: DrainNews) {
        if !instances.is_empty() {
            self.tell(move |Worker { state, clock, .. }| {
                instances.into_iter().for_each(|instance| state.note_drain(instance, news, clock.now()));
            })
            .await;
        }
    }

    /// Returns once the request is queued. A worker that has stopped drops it.
    async fn tell(&self, request: impl FnOnce(&mut Worker) + Send + 'static) {
        let _gone = self.requests.send(Box::new(request)).await;
    }

    async fn ask<T: Send + 'static>(&self, ask: impl FnOnce(&mut Worker) -> T + Send + 'static) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.tell(move |worker| drop(reply.send(ask(worker)))).await;
        answer.await.ok()
    }

    #[must_use]
    pub fn holdings(&self) -> watch::Receiver<HeldInstances> {
        self.holdings.clone()
    }

    /// Returns the running containers, for the sampler.
    #[must_use]
    pub fn running(&self) -> watch::Receiver<Arc<[RunningContainer]>> {
        self.running.clone()
    }

    /// Returns a receiver for the map from container address to service.
    pub(crate) fn addresses(&self) -> watch::Receiver<Arc<LocalContainers>> {
        self.addresses.clone()
    }

    /// The highest leader term that the agent has accepted.
    #[must_use]
    pub fn term(&self) -> u64 {
        *self.term.borrow()
    }

    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        *self.cluster.borrow()
    }
}
