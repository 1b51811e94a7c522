//! The requests that the rest of the agent sends to the worker, and the values that it publishes.

use std::{collections::BTreeSet, io, sync::Arc};

use skein_agent_core::{
    EngineVerdict, HeldInstances, UpdateOutcome, memory_shortage::MemoryKill, shutdown::DrainNews,
};
use skein_agent_network::HostPorts;
use skein_common::{
    ClusterId, InstanceId, NodeId,
    instance::assignment::{Assignment, AssignmentUpdate},
};
use tokio::sync::{mpsc, oneshot, watch};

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

#[derive(Debug)]
pub(super) enum WorkerRequest {
    Join {
        cluster: ClusterId,
        term: u64,
        reply: oneshot::Sender<Result<(), JoinError>>,
    },
    Assign {
        update: AssignmentUpdate,
        reply: oneshot::Sender<UpdateOutcome>,
    },
    Containers {
        instance: InstanceId,
        reply: oneshot::Sender<Vec<String>>,
    },
    Attached {
        instance: InstanceId,
        reply: oneshot::Sender<bool>,
    },
    Ports {
        checked: RunningContainer,
        problem: Option<String>,
        listening: BTreeSet<u16>,
        reply: oneshot::Sender<()>,
    },
    MemoryKill {
        victim: RunningContainer,
        kill: MemoryKill,
        reply: oneshot::Sender<()>,
    },
    Assignments {
        reply: oneshot::Sender<Vec<Arc<Assignment>>>,
    },
    Listens(InstanceId),
    ShutDown,
    Removed,
    Drains {
        instances: Vec<InstanceId>,
        news: DrainNews,
    },
}

/// Access to the worker. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WorkerHandle {
    pub(super) node: NodeId,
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
        self.send_request(|reply| WorkerRequest::Join { cluster, term, reply })
            .await
            .unwrap_or(Err(JoinError::Ending))
    }

    /// Applies an update from the leader of this session; `None` = the agent is stopping.
    pub async fn assign(&self, update: AssignmentUpdate) -> Option<UpdateOutcome> {
        self.send_request(|reply| WorkerRequest::Assign { update, reply }).await
    }

    /// Returns the engine's ids of an instance's containers, latest attempt first.
    pub async fn containers(&self, instance: InstanceId) -> Vec<String> {
        self.send_request(|reply| WorkerRequest::Containers { instance, reply }).await.unwrap_or_default()
    }

    /// Reports that a client has attached to an instance. Returns whether the instance was waiting for one.
    pub(crate) async fn attached(&self, instance: InstanceId) -> bool {
        self.send_request(|reply| WorkerRequest::Attached { instance, reply }).await.unwrap_or_default()
    }

    pub(super) async fn report_ports(
        &self,
        checked: &RunningContainer,
        problem: Option<String>,
        listening: BTreeSet<u16>,
    ) {
        self.send_request(|reply| WorkerRequest::Ports {
            checked: checked.clone(),
            problem,
            listening,
            reply,
        })
        .await;
    }

    pub(super) async fn report_listener(&self, instance: InstanceId) {
        let _gone = self.requests.send(WorkerRequest::Listens(instance)).await;
    }

    /// Reports a kill for lack of memory.
    pub(crate) async fn record_memory_kill(&self, victim: &RunningContainer, kill: MemoryKill) {
        self.send_request(|reply| WorkerRequest::MemoryKill { victim: victim.clone(), kill, reply }).await;
    }

    /// Returns the agent's current assignments.
    pub async fn assignments(&self) -> Vec<Arc<Assignment>> {
        self.send_request(|reply| WorkerRequest::Assignments { reply }).await.unwrap_or_default()
    }

    /// Starts to stop all containers, because the machine is shutting down.
    pub(crate) async fn shut_down(&self) {
        let _gone = self.requests.send(WorkerRequest::ShutDown).await;
    }

    /// Stops all containers permanently, because the cluster has removed this node.
    pub(crate) async fn note_removal(&self) {
        let _gone = self.requests.send(WorkerRequest::Removed).await;
    }

    pub(crate) async fn note_drains(&self, instances: Vec<InstanceId>, news: DrainNews) {
        if !instances.is_empty() {
            let _gone = self.requests.send(WorkerRequest::Drains { instances, news }).await;
        }
    }

    async fn send_request<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> WorkerRequest) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(request(reply)).await.ok()?;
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
