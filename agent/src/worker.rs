//! Owns the state that the agent's decisions are based on. It collects inputs, lets the core decide, starts the
//! resulting steps, and publishes the results.
//!
//! Invariant: nothing else accesses the state. Every input is followed by one `reconcile` over everything that is
//! ready. The worker neither polls nor blocks: steps, inspections and writes run concurrently. Stopping the worker
//! leaves all containers as they are.
//!
//! See `agent/core` for the decisions, and `session` for the streams to masters.

mod attach_gate;
pub mod checkpoint;
mod checkpoint_writes;
mod disk_guard;
mod engine_watch;
mod executor;
mod held_instances;
mod hooks;
mod instance_log;
pub(crate) mod memory_guard;
mod prober;
pub(crate) mod resizer;
pub(crate) mod route_check;

use std::{collections::BTreeSet, io, sync::Arc};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use skein_agent_balancer::PortWarnings;
use skein_agent_core::{
    AgentCheckpoint, EarlyResult, HeldInstances, NodeState, ProbeResult, UpdateOutcome,
    memory_shortage::MemoryKill, shutdown::DrainNews,
};
use skein_agent_network::HostPorts;
use skein_common::{
    ClusterId, InstanceId,
    instance::assignment::{Assignment, AssignmentUpdate},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{self, Instant},
};
use tokio_util::sync::CancellationToken;

use self::{
    checkpoint_writes::CheckpointWriter,
    engine_watch::{EngineObservation, EngineWatch},
    executor::{CompletedStep, Executor},
    held_instances::InstancePublisher,
    instance_log::InstanceLog,
    prober::Prober,
};
use crate::{
    configs_and_secrets::{self, MountedFiles},
    connection::LeaderSessionStatus,
    host::clock::Clock,
    identity::PersistentIdentity,
    images::puller::ImagePuller,
    log_archive::LogArchive,
    network::local_containers::LocalContainers,
    runtime::{ContainerRuntime, Owner},
    usage::RunningContainer,
};

/// The capacity of the request queue. The session sends one request at a time, and there are a few log readers.
const REQUESTS: usize = 16;
/// The maximum number of inputs batched before a reconcile, so that a flood of inputs cannot delay decisions.
const INPUTS_AT_ONCE: usize = 256;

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
enum WorkerRequest {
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
    ShutDown,
    Drains {
        instances: Vec<InstanceId>,
        news: DrainNews,
    },
}

/// Access to the worker. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WorkerHandle {
    requests: mpsc::Sender<WorkerRequest>,
    holdings: watch::Receiver<HeldInstances>,
    running: watch::Receiver<Arc<[RunningContainer]>>,
    addresses: watch::Receiver<Arc<LocalContainers>>,
    term: watch::Receiver<u64>,
    cluster: watch::Receiver<Option<ClusterId>>,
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

    async fn report_ports(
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

pub(crate) struct Worker {
    runtime: Arc<dyn ContainerRuntime>,
    identity: PersistentIdentity,
    clock: Clock,
    state: NodeState,
    requests: mpsc::Receiver<WorkerRequest>,
    /// The current leader connection.
    connection: watch::Receiver<LeaderSessionStatus>,
    /// The balancer's warnings about published ports.
    warnings: watch::Receiver<PortWarnings>,
    /// `None` until the cluster is known, because containers are selected by cluster and node.
    engine: Option<EngineDriver>,
    wake_at: Option<Instant>,
    checkpoints: CheckpointWriter,
    /// Replies that wait until a version of the checkpoint is on disk.
    unanswered: Vec<(u64, oneshot::Sender<Result<(), JoinError>>)>,
    publisher: InstancePublisher,
    instance_log: InstanceLog,
    files: MountedFiles,
    puller: ImagePuller,
    archive: Arc<LogArchive>,
    /// The config directories that assignments refer to; `None` = no assignments are known yet.
    kept: Option<BTreeSet<String>>,
    term: watch::Sender<u64>,
    cluster: watch::Sender<Option<ClusterId>>,
}

/// What the rest of the agent provides to the worker.
pub(crate) struct WorkerInputs {
    pub(crate) files: MountedFiles,
    pub(crate) puller: ImagePuller,
    pub(crate) archive: Arc<LogArchive>,
    pub(crate) connection: watch::Receiver<LeaderSessionStatus>,
    pub(crate) warnings: watch::Receiver<PortWarnings>,
}

struct EngineDriver {
    executor: Executor,
    watch: EngineWatch,
    steps: FuturesUnordered<BoxFuture<'static, CompletedStep>>,
    prober: Prober,
    tests: FuturesUnordered<BoxFuture<'static, WorkerEvent>>,
}

enum WorkerEvent {
    Step(CompletedStep),
    Probed(ProbeResult),
    CheckedEarly(EarlyResult),
    Sight(EngineObservation),
    /// `None`: all handles are gone, so there will be no further request.
    Request(Option<WorkerRequest>),
    Written,
    /// A session opened or closed.
    Connected,
    /// The balancer's warnings have changed.
    Warned,
    Timer,
}

impl EngineDriver {
    fn new(
        runtime: &Arc<dyn ContainerRuntime>,
        owner: Owner,
        files: MountedFiles,
        puller: ImagePuller,
        archive: Arc<LogArchive>,
    ) -> Self {
        let executor = Executor::new(Arc::clone(runtime), owner, files, puller, archive);
        let watch = EngineWatch::new(executor.clone(), runtime.events(owner));
        let prober = Prober::new(Arc::clone(runtime));
        Self { executor, watch, steps: FuturesUnordered::new(), prober, tests: FuturesUnordered::new() }
    }

    async fn next(engine: Option<&mut Self>) -> WorkerEvent {
        match engine {
            Some(engine) => tokio::select! {
                biased;
                Some(done) = engine.steps.next() => WorkerEvent::Step(done),
                sight = engine.watch.next() => WorkerEvent::Sight(sight),
                Some(result) = engine.tests.next() => result,
            },
            None => std::future::pending().await,
        }
    }
}

impl Worker {
    /// Resumes from a checkpoint, if there is one.
    pub(crate) fn new(
        runtime: Arc<dyn ContainerRuntime>,
        identity: PersistentIdentity,
        checkpoint: Option<AgentCheckpoint>,
        WorkerInputs { files, puller, archive, connection, warnings }: WorkerInputs,
    ) -> (Self, WorkerHandle) {
        let clock = Clock::start();
        let knows = checkpoint.is_some() || identity.cluster.is_none();
        let mut state = NodeState::restore(checkpoint.unwrap_or_default(), clock.now());
        state.set_disconnected(connection.borrow().leader.is_none());
        let (requests, received) = mpsc::channel(REQUESTS);
        let mut worker = Self {
            engine: None,
            clock,
            requests: received,
            connection,
            warnings,
            wake_at: None,
            checkpoints: CheckpointWriter::new(identity.folder()),
            unanswered: Vec::new(),
            publisher: InstancePublisher::new(),
            instance_log: InstanceLog::default(),
            files,
            puller,
            archive,
            kept: None,
            term: watch::Sender::new(state.assignments().term()),
            cluster: watch::Sender::new(identity.cluster),
            runtime,
            identity,
            state,
        };
        worker.instance_log.remember(&worker.state);
        worker.watch_engine();
        worker.reconcile_and_publish();
        if knows {
            worker.publisher.complete();
        }
        let handle = WorkerHandle {
            requests,
            holdings: worker.publisher.holdings(),
            running: worker.publisher.running(),
            addresses: worker.publisher.addresses(),
            term: worker.term.subscribe(),
            cluster: worker.cluster.subscribe(),
            host_ports: worker.publisher.host_ports(),
        };
        (worker, handle)
    }

    /// Runs until `stop` is cancelled, then writes the final checkpoint.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                input = self.next() => self.handle_input(input),
            }
            for _ in 1..INPUTS_AT_ONCE {
                let Some(input) = self.next().now_or_never() else { break };
                self.handle_input(input);
            }
            self.reconcile_and_publish();
        }
        let Self { checkpoints, state, .. } = self;
        checkpoints.close(|| state.checkpoint()).await;
    }

    /// Returns the next input. Cancel safe.
    async fn next(&mut self) -> WorkerEvent {
        let checkpoint_at = self.checkpoints.wake_at();
        let wake_at =
            self.wake_at.map_or(checkpoint_at, |at| Some(checkpoint_at.map_or(at, |other| at.min(other))));
        let timer = async {
            match wake_at {
                Some(at) => time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            request = self.requests.recv(), if !self.requests.is_closed() => WorkerEvent::Request(request),
            input = EngineDriver::next(self.engine.as_mut()) => input,
            () = self.checkpoints.written() => WorkerEvent::Written,
            Ok(()) = self.connection.changed() => WorkerEvent::Connected,
            Ok(()) = self.warnings.changed() => WorkerEvent::Warned,
            () = timer => WorkerEvent::Timer,
        }
    }

    fn handle_input(&mut self, input: WorkerEvent) {
        match input {
            WorkerEvent::Step(done) => self.finish(done),
            WorkerEvent::Sight(sight) => self.apply_observation(sight),
            WorkerEvent::Probed(result) => self.state.probed(result, self.clock.now()),
            WorkerEvent::CheckedEarly(result) => self.state.checked_early(result, self.clock.now()),
            WorkerEvent::Request(Some(request)) => self.handle_request(request),
            // `reconcile_and_publish` handles these.
            WorkerEvent::Request(None) | WorkerEvent::Written => {}
            WorkerEvent::Connected => {
                let is_alone = self.connection.borrow_and_update().leader.is_none();
                self.state.set_disconnected(is_alone);
            }
            WorkerEvent::Warned => self.state.set_warnings(self.warnings.borrow_and_update().clone()),
            WorkerEvent::Timer => self.wake_at = None,
        }
    }

    fn finish(&mut self, done: CompletedStep) {
        if let Some(glance) = done.glance {
            self.state.observe_container(glance);
        }
        let now = self.clock.now();
        self.state.finish(done.finished, now);
    }

    fn apply_observation(&mut self, sight: EngineObservation) {
        match sight {
            EngineObservation::Listed(look) => self.listed(look),
            EngineObservation::Back(look) => {
                self.state.engine_is_back();
                self.listed(look);
            }
            EngineObservation::Glanced(glance) => self.state.observe_container(glance),
            EngineObservation::Nothing => {}
        }
    }

    fn listed(&mut self, look: skein_agent_core::ContainerList) {
        self.state.observe_containers(look);
        if !self.publisher.is_complete() {
            self.reconcile_and_publish();
            self.publisher.complete();
        }
    }

    fn handle_request(&mut self, request: WorkerRequest) {
        match request {
            WorkerRequest::Join { cluster, term, reply } => match self.join(cluster, term) {
                Ok(version) => self.unanswered.push((version, reply)),
                Err(error) => drop(reply.send(Err(error))),
            },
            WorkerRequest::Assign { update, reply } => {
                let verdict = self.state.assign(update);
                if verdict == UpdateOutcome::Accepted {
                    self.checkpoints.mark_dirty();
                    self.publisher.assigned();
                    if let Some(engine) = &self.engine {
                        engine.executor.set_assignments(self.state.assignments());
                    }
                    self.remove_unused_files();
                }
                let _gone = reply.send(verdict);
            }
            WorkerRequest::Containers { instance, reply } => {
                let containers = self.state.containers(instance).iter().rev();
                let _gone = reply.send(containers.map(|container| container.id.clone()).collect());
            }
            WorkerRequest::Attached { instance, reply } => {
                let _ = reply
                    .send(self.engine.as_ref().is_some_and(|engine| engine.executor.gate().open(instance)));
            }
            WorkerRequest::Ports { checked, problem, listening, reply } => {
                let now = self.clock.now();
                self.state.set_closed_route(checked.instance, &checked.container, problem, now);
                self.state.set_listening(checked.instance, &checked.container, &listening, now);
                let _gone = reply.send(());
            }
            WorkerRequest::MemoryKill { victim, kill, reply } => {
                self.state.record_memory_kill(victim.instance, &victim.container, kill, self.clock.now());
                let _gone = reply.send(());
            }
            WorkerRequest::ShutDown => self.state.shut_down(self.clock.now()),
            WorkerRequest::Drains { instances, news } => {
                instances
                    .into_iter()
                    .for_each(|instance| self.state.note_drain(instance, news, self.clock.now()));
            }
            WorkerRequest::Assignments { reply } => {
                let _gone = reply.send(self.state.assignments().iter().cloned().collect());
            }
        }
    }

    /// Removes the configs and secrets that no assignment refers to.
    fn remove_unused_files(&mut self) {
        let mut homes = BTreeSet::new();
        for assignment in self.state.assignments().iter() {
            let mounts = assignment.container.configs.iter();
            homes.extend(mounts.filter_map(|mount| {
                Some(configs_and_secrets::mount_directory_name(assignment.instance, mount.id?, mount))
            }));
        }
        if self.kept.as_ref() != Some(&homes) {
            self.files.keep_only(homes.clone());
            self.kept = Some(homes);
        }
    }

    /// Returns the checkpoint version that must be persisted before the agent follows this leader.
    fn join(&mut self, cluster: ClusterId, term: u64) -> Result<u64, JoinError> {
        match self.identity.cluster {
            Some(own) if own != cluster => return Err(JoinError::OtherCluster { own, offered: cluster }),
            Some(_) => {}
            None => {
                // This blocks, which is acceptable because it happens only once per node.
                self.identity.join(cluster).map_err(JoinError::Identity)?;
                tracing::info!(%cluster, node = %self.identity.node, "joined the cluster");
                self.cluster.send_replace(Some(cluster));
                self.watch_engine();
            }
        }
        let known = self.state.assignments().term();
        if self.state.begin_session(term).is_err() {
            return Err(JoinError::LowerTerm { obeyed: known, offered: term });
        }
        self.term.send_replace(term);
        if term > known {
            self.checkpoints.mark_dirty();
            return Ok(self.checkpoints.request_immediate_write());
        }
        Ok(0)
    }

    fn watch_engine(&mut self) {
        if let (None, Some(cluster)) = (&self.engine, self.identity.cluster) {
            let owner = Owner { cluster, node: self.identity.node };
            let engine = EngineDriver::new(
                &self.runtime,
                owner,
                self.files.clone(),
                self.puller.clone(),
                Arc::clone(&self.archive),
            );
            engine.executor.remember(self.state.assignments());
            self.engine = Some(engine);
        }
    }

    /// Reconciles the state, and starts the resulting steps.
    fn reconcile_and_publish(&mut self) {
        let plan = self.state.reconcile(self.clock.now());
        if let Some(EngineDriver { executor, steps, prober, tests, .. }) = &self.engine {
            for action in plan.actions {
                steps.push(executor.clone().execute(action).boxed());
            }
            for gone in plan.changed.iter().filter(|instance| self.state.status_report(**instance).is_none())
            {
                prober.forget(*gone);
            }
            for run in plan.probes {
                tests.push(prober.clone().run(run).map(WorkerEvent::Probed).boxed());
            }
            for check in plan.early_checks {
                tests.push(prober.clone().check_early(check).map(WorkerEvent::CheckedEarly).boxed());
            }
        }
        self.wake_at = plan.wake_at.map(|at| self.clock.instant(at));
        if !plan.changed.is_empty() {
            self.checkpoints.mark_dirty();
            if self.publisher.hold_back(&self.state, &plan.changed, self.checkpoints.version()) {
                self.checkpoints.request_immediate_write();
            }
            self.instance_log.note(&self.state, &plan.changed);
        }
        self.publisher.publish_host_ports(&self.state);
        // Publish even if nothing changed, because containers found running at startup do not count as changes.
        self.publisher.publish_addresses(&self.state);
        self.publisher.publish(&self.state, &plan.changed, self.checkpoints.settled());
        self.checkpoints.write(|| self.state.checkpoint());
        let settled = self.checkpoints.settled();
        for (_, reply) in self.unanswered.extract_if(.., |(version, _)| *version <= settled) {
            let _gone = reply.send(Ok(()));
        }
    }
}

#[cfg(test)]
mod tests;
