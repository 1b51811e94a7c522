//! Executes the core's decisions: engine steps and container inspections.
//!
//! Invariant: every call either returns the engine's response or times out, and takes its sequence number when it
//! happens. Creating and starting containers is CPU-bound, so at most [`HEAVY_AT_ONCE`] such steps run concurrently.
//! Otherwise fifty instances would slow each other down.
//!
//! See `agent/core` for the decisions, including retries.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use skein_agent_core::{
    ActionOutput, Assignments, ContainerCheck, ContainerList, EngineAction, FinishedAction,
    ObservationSequence, RuntimeError, SeenContainer, memory_shortage, storage::host_paths,
};
use skein_common::{
    InstanceId,
    instance::{DesiredState, MAX_LISTENED_PORTS, assignment::Assignment},
    service::{ContainerOptions, ContainerSpec},
};
use tokio::{
    sync::{Semaphore, watch},
    time,
};

use super::{attach_gate::AttachGate, disk_guard, home_guard, hooks, seal_guard};
use crate::{
    configs_and_secrets::MountedFiles,
    images::puller::ImagePuller,
    log_archive::{ContainerLog, LogArchive},
    mirrors::directories,
    project_files::ProjectFiles,
    runtime::{ContainerConfig, ContainerIdentity, ContainerRuntime, ContainerView, Owner},
};

/// Concurrent creates and starts: eight were fastest against Docker on two cores.
const HEAVY_AT_ONCE: usize = 8;
const PULLS_AT_ONCE: usize = 3;
const REMOVALS_AT_ONCE: usize = 4;
const LOOKS_AT_ONCE: usize = 8;
/// A stop waits for its process to exit, so stops run concurrently rather than in a queue. Each holds a connection, and
/// the usual file descriptor limit is 1,024.
const STOPS_AT_ONCE: usize = 256;
/// A runtime applies its own timeouts; this one is a safety net in case it does not.
const STEP_LIMIT: Duration = Duration::from_secs(120);
const LOOK_LIMIT: Duration = Duration::from_secs(60);
/// A stop proceeds without the list of ports after this time.
const PORTS_LIMIT: Duration = Duration::from_secs(1);
/// How long the next attempt of an instance waits for the log of an earlier attempt to be archived.
const MAX_ARCHIVE_WAIT: Duration = Duration::from_millis(100);
/// A pull may take a long time, as long as it makes progress.
const PULL_LIMIT: Duration = Duration::from_secs(6 * 3600);

/// Cheap to clone. There is one per cluster membership, because it contains the owner.
#[derive(Clone)]
pub(crate) struct Executor {
    runtime: Arc<dyn ContainerRuntime>,
    owner: Owner,
    files: MountedFiles,
    project: ProjectFiles,
    puller: ImagePuller,
    shared: Arc<ExecutorShared>,
}

struct ExecutorShared {
    sequence: AtomicU64,
    /// The instances that should run; `None` until a master has sent assignments.
    wanted: Mutex<Option<BTreeSet<InstanceId>>>,
    /// Also those from the checkpoint.
    assignments: Mutex<Vec<Arc<Assignment>>>,
    /// The instances whose grace period is zero. A user sets that to end a stop that is in progress.
    without_grace: watch::Sender<BTreeSet<InstanceId>>,
    gate: AttachGate,
    archive: Arc<LogArchive>,
    /// The containers that a task is archiving and removing.
    archiving: Mutex<BTreeSet<String>>,
    heavy: Semaphore,
    pulls: Semaphore,
    removals: Semaphore,
    stops: Semaphore,
    looks: Semaphore,
}

/// A finished step, and the container's state immediately after it.
pub(crate) struct CompletedStep {
    pub(crate) glance: Option<ContainerCheck>,
    pub(crate) finished: FinishedAction,
}

impl Executor {
    pub(crate) fn new(
        runtime: Arc<dyn ContainerRuntime>,
        owner: Owner,
        files: MountedFiles,
        puller: ImagePuller,
        archive: Arc<LogArchive>,
    ) -> Self {
        let shared = ExecutorShared {
            sequence: AtomicU64::new(1),
            wanted: Mutex::default(),
            assignments: Mutex::default(),
            without_grace: watch::Sender::default(),
            gate: AttachGate::default(),
            archive,
            archiving: Mutex::default(),
            heavy: Semaphore::new(HEAVY_AT_ONCE),
            pulls: Semaphore::new(PULLS_AT_ONCE),
            removals: Semaphore::new(REMOVALS_AT_ONCE),
            stops: Semaphore::new(STOPS_AT_ONCE),
            looks: Semaphore::new(LOOKS_AT_ONCE),
        };
        let project = ProjectFiles::new(Arc::clone(&runtime), owner, puller.clone());
        Self { runtime, owner, files, project, puller, shared: Arc::new(shared) }
    }

    /// Drops the queued starts of instances that should no longer run, and kills stopping ones without a grace period.
    pub(crate) fn set_assignments(&self, assignments: &Assignments) {
        let wanted = assignments.iter().filter(|one| one.desired == DesiredState::Run);
        let mut known = self.shared.wanted.lock();
        self.shared.gate.retain(known.insert(wanted.map(|one| one.instance).collect()));
        drop(known);
        let without_grace = assignments.iter().filter(|one| one.container.stop_grace.is_zero());
        self.shared.without_grace.send_replace(without_grace.map(|one| one.instance).collect());
        let has_files = |all: &[Arc<Assignment>]| {
            all.iter().flat_map(|one| &one.container.mounts).any(|mount| mount.options.files.is_some())
        };
        let had_files = has_files(&self.shared.assignments.lock());
        self.remember(assignments);
        if had_files {
            let Self { project, shared, .. } = self.clone();
            tokio::spawn(async move { project.follow(|| shared.assignments.lock().clone()).await });
        }
    }

    pub(crate) fn remember(&self, assignments: &Assignments) {
        *self.shared.assignments.lock() = assignments.iter().cloned().collect();
    }

    fn assignment_of(&self, instance: InstanceId) -> Option<Arc<Assignment>> {
        self.shared.assignments.lock().iter().find(|one| one.instance == instance).cloned()
    }

    fn options_of(&self, instance: InstanceId) -> ContainerOptions {
        self.assignment_of(instance).map(|one| one.container.options().clone()).unwrap_or_default()
    }

    /// The running container of `name` that a sidecar joins: that of the replica with its number, or else of the first.
    async fn namespace_owner(&self, sidecar: &Assignment, name: &str) -> Result<String, RuntimeError> {
        if name.is_empty() {
            return Ok(String::new());
        }
        let all = self.shared.assignments.lock().clone();
        let owners = all.iter().filter(|one| {
            (one.service_name.as_str(), &one.stack, one.desired) == (name, &sidecar.stack, DesiredState::Run)
        });
        // The masters then place the sidecar where that service is now.
        let owner = owners.min_by_key(|one| (one.slot != sidecar.slot, one.slot, Reverse(one.generation)));
        let owner = owner.ok_or_else(|| RuntimeError::Rejected(format!("{name} has left the node")))?;
        if name == sidecar.container.options().processes_of
            && owner.container.host_access.as_ref().is_some_and(|access| access.pid)
        {
            return Err(RuntimeError::Rejected(format!(
                "{name} shares the node's processes: use pid: host instead"
            )));
        }
        let containers =
            with_timeout(LOOK_LIMIT, self.runtime.list(self.owner, Some(owner.instance))).await?;
        let running = containers.into_iter().find(|one| one.status.is_running()).map(|one| one.id);
        running.ok_or_else(|| {
            RuntimeError::NetworkPending(format!("waiting for {name}, whose namespace it shares"))
        })
    }

    /// Waits while Docker Compose runs the same service on the same data, as a forgotten unit does after a boot.
    async fn check_no_twin(&self, assignment: &Assignment) -> Result<(), RuntimeError> {
        if assignment.exclusive_sources.is_empty() {
            return Ok(());
        }
        let Assignment { service_name, exclusive_sources, container, .. } = assignment;
        let writers = with_timeout(LOOK_LIMIT, self.runtime.foreign_writers(self.owner)).await?;
        let twin =
            writers.into_iter().find(|one| one.is_twin(service_name, exclusive_sources, &container.mounts));
        let Some(twin) = twin else { return Ok(()) };
        Err(RuntimeError::MissingFile(format!(
            "waiting for container {}, which can write to the same data: run docker compose down on this node",
            twin.name
        )))
    }

    /// Replaces what the spec names with what this node has.
    async fn localize(
        &self,
        assignment: &Assignment,
        config: &mut ContainerConfig,
    ) -> Result<(), RuntimeError> {
        let others = self.shared.assignments.lock().clone();
        self.project.prepare(assignment, &others, config).await?;
        for empty in directories::wait_for(&assignment.container.mounts).await? {
            let copy = async |mount| self.runtime.fill_directory(config, &mount).await;
            with_timeout(STEP_LIMIT, directories::fill(empty, copy)).await?;
        }
        let names = assignment.container.options();
        let network = self.namespace_owner(assignment, &names.network_of).await?;
        let processes = self.namespace_owner(assignment, &names.processes_of).await?;
        config
            .container
            .change_options(|options| (options.network_of, options.processes_of) = (network, processes));
        Ok(())
    }

    async fn reuse_or_create(
        &self,
        kept: Option<&str>,
        config: &ContainerConfig,
    ) -> Result<String, RuntimeError> {
        match kept {
            Some(kept) if self.runtime.reuse(self.owner, kept, config).await? => Ok(kept.to_owned()),
            _ => self.runtime.create(self.owner, config).await,
        }
    }

    /// A container also starts without its name. `project_watch` then keeps trying.
    async fn claim_name(&self, instance: InstanceId, container: &str) {
        let name = self.assignment_of(instance).and_then(|one| one.container_name.clone());
        if let Some(name) = name
            && let Err(error) =
                with_timeout(LOOK_LIMIT, self.runtime.claim_name(self.owner, container, &name)).await
        {
            tracing::info!(%instance, name, %error, "failed to name a container");
        }
    }

    /// A container whose hook has failed does not keep running.
    async fn run_post_start(&self, instance: InstanceId, container: &str) -> Result<(), RuntimeError> {
        let hooks = self.options_of(instance).post_start;
        let done =
            time::timeout(STEP_LIMIT, hooks::run(&*self.runtime, container, "post_start", &hooks)).await;
        let reason = match done {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the post_start hooks did not finish within {STEP_LIMIT:?}"),
        };
        with_timeout(STEP_LIMIT, self.runtime.stop(container, Duration::ZERO)).await?;
        Err(RuntimeError::Failed(reason))
    }

    pub(crate) fn gate(&self) -> &AttachGate {
        &self.shared.gate
    }

    pub(crate) fn next_sequence(&self) -> ObservationSequence {
        ObservationSequence(self.shared.sequence.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) async fn execute(self, action: EngineAction) -> CompletedStep {
        let outcome = self.perform(&action).await;
        let at = self.next_sequence();
        let glance = match (&action, &outcome) {
            (
                EngineAction::Start { instance, container } | EngineAction::Stop { instance, container, .. },
                Ok(_),
            ) => self.inspect(*instance, container).await.ok(),
            _ => None,
        };
        CompletedStep { glance, finished: FinishedAction { action, at, outcome, look: None } }
    }

    async fn perform(&self, action: &EngineAction) -> Result<ActionOutput, RuntimeError> {
        let ExecutorShared { heavy, pulls, .. } = &*self.shared;
        let done = match action {
            EngineAction::Pull { image, spares_own } => {
                let _permit = pulls.acquire().await;
                let login = self.files.registry_login(image).await;
                if *spares_own && self.puller.has_own(&*self.runtime, image, login.as_ref()).await {
                    return Ok(ActionOutput::Done);
                }
                with_timeout(PULL_LIMIT, self.puller.pull(&*self.runtime, image, login.as_ref())).await
            }
            EngineAction::Create { assignment, attempt, image, exposed, kept } => {
                if assignment.container.attached {
                    self.shared.gate.close(assignment.instance);
                }
                let is_restart = *attempt > 1 || kept.is_some();
                self.check_no_twin(assignment).await?;
                let engine = with_timeout(LOOK_LIMIT, self.runtime.profile()).await?;
                if let Ok(directory) = self.puller.data_dir() {
                    disk_guard::check(directory, &engine.data_directory, assignment).await?;
                }
                home_guard::check(self.owner.node, assignment, *attempt).await?;
                Box::pin(seal_guard::check(&*self.runtime, self.owner, &assignment.container)).await?;
                let files = self
                    .files
                    .prepare_mounts(
                        assignment.instance,
                        assignment.lineage(),
                        &assignment.container.configs,
                        &engine,
                    )
                    .await?;
                let exposed = assignment.is_named.then(|| exposed.clone());
                let image = image.clone();
                let mut config = ContainerConfig { files, exposed, image, ..config(assignment, *attempt) };
                let (mounts, data) = (&mut config.container.mounts, &assignment.exclusive_sources);
                let awaits_paths = host_paths::require_existing(mounts, data, is_restart);
                Box::pin(self.localize(assignment, &mut config)).await?;
                let _permit = heavy.acquire().await;
                let container = with_timeout(STEP_LIMIT, self.reuse_or_create(kept.as_deref(), &config))
                    .await
                    .map_err(|error| if awaits_paths { host_paths::wait_if_missing(error) } else { error })?;
                if assignment.never_starts {
                    self.claim_name(assignment.instance, &container).await;
                }
                return Ok(ActionOutput::Created(container));
            }
            EngineAction::Start { instance, container } => {
                self.shared.gate.wait(*instance).await?;
                let known = self.assignment_of(*instance);
                directories::wait_for(known.as_ref().map_or(&[], |one| &one.container.mounts)).await?;
                let permit = heavy.acquire().await;
                if self.shared.wanted.lock().as_ref().is_some_and(|wanted| !wanted.contains(instance)) {
                    // The inspection shows a container that never started, and the core removes it.
                    return Ok(ActionOutput::Done);
                }
                self.claim_name(*instance, container).await;
                with_timeout(STEP_LIMIT, self.runtime.start(container)).await?;
                drop(permit);
                self.run_post_start(*instance, container).await
            }
            EngineAction::Stop { instance, container, grace } => {
                return self.stop_or_kill(*instance, container, *grace).await;
            }
            EngineAction::Remove { instance, container } => {
                self.archive_and_remove(*instance, container).await
            }
        };
        done.map(|()| ActionOutput::Done)
    }

    /// Kills the container as soon as its grace period becomes zero.
    async fn stop_or_kill(
        &self,
        instance: InstanceId,
        container: &str,
        grace: Duration,
    ) -> Result<ActionOutput, RuntimeError> {
        let mut without_grace = self.shared.without_grace.subscribe();
        tokio::select! {
            stopped = self.stop(instance, container, grace) => return stopped,
            _ = without_grace.wait_for(|all| all.contains(&instance)), if !grace.is_zero() => {}
        }
        with_timeout(STEP_LIMIT, self.runtime.stop(container, Duration::ZERO)).await?;
        Ok(ActionOutput::Done)
    }

    async fn stop(
        &self,
        instance: InstanceId,
        container: &str,
        grace: Duration,
    ) -> Result<ActionOutput, RuntimeError> {
        let _permit = self.shared.stops.acquire().await;
        let ports = with_timeout(PORTS_LIMIT, self.runtime.ports(container)).await.ok().flatten();
        let hooks = self.options_of(instance).pre_stop;
        if let Err(error) =
            with_timeout(grace, hooks::run(&*self.runtime, container, "pre_stop", &hooks)).await
        {
            tracing::warn!(%instance, %error, "a pre_stop hook has failed; stopping the container");
        }
        with_timeout(grace.saturating_add(STEP_LIMIT), self.runtime.stop(container, grace)).await?;
        Ok(ports.map_or(ActionOutput::Done, |ports| {
            ActionOutput::Stopped(ports.listening.into_iter().take(MAX_LISTENED_PORTS).collect())
        }))
    }

    /// An instance has one step in flight, so a slow copy continues in the background if the instance should run. If the
    /// removal then fails, the next listing shows the container again.
    async fn archive_and_remove(&self, instance: InstanceId, container: &str) -> Result<(), RuntimeError> {
        let Some(log) = self.log_to_archive(container).await? else { return self.remove(container).await };
        if !self.shared.archiving.lock().insert(container.to_owned()) {
            return Ok(());
        }
        let (this, container) = (self.clone(), container.to_owned());
        let removal = tokio::spawn(async move {
            let removed = match this.shared.archive.save(log).await {
                true => this.remove(&container).await,
                false => Err(RuntimeError::Unavailable("the agent is shutting down".to_owned())),
            };
            this.shared.archiving.lock().remove(&container);
            removed
        });
        let should_run = self.assignment_of(instance).is_some_and(|one| one.desired == DesiredState::Run);
        tokio::select! {
            removed = removal => removed.map_err(|error| RuntimeError::Failed(error.to_string()))?,
            () = time::sleep(MAX_ARCHIVE_WAIT), if should_run => Ok(()),
        }
    }

    async fn log_to_archive(&self, container: &str) -> Result<Option<ContainerLog>, RuntimeError> {
        if !self.shared.archive.is_enabled() {
            return Ok(None);
        }
        let _permit = self.shared.looks.acquire().await;
        let view = match with_timeout(LOOK_LIMIT, self.runtime.inspect(self.owner, container)).await {
            Err(error @ RuntimeError::Unavailable(_)) => return Err(error),
            // A container that cannot be inspected must still be removed.
            inspected => inspected.ok().flatten(),
        };
        // A running container is removed only if a late start has taken effect, and its name is needed again.
        let exited = view.filter(|view| !view.status.is_running());
        Ok(exited.and_then(|view| ContainerLog::of(view, &self.shared.assignments.lock(), &self.runtime)))
    }

    async fn remove(&self, container: &str) -> Result<(), RuntimeError> {
        let _permit = self.shared.removals.acquire().await;
        with_timeout(STEP_LIMIT, self.runtime.remove(container)).await
    }

    /// Inspects one container.
    pub(crate) async fn inspect(
        &self,
        instance: InstanceId,
        container: &str,
    ) -> Result<ContainerCheck, RuntimeError> {
        let _permit = self.shared.looks.acquire().await;
        let at = self.next_sequence();
        let view = with_timeout(LOOK_LIMIT, self.runtime.inspect(self.owner, container)).await?;
        let found = view.map(to_seen_container);
        Ok(ContainerCheck { at, instance, container: container.to_owned(), found })
    }

    /// Lists all containers.
    pub(crate) async fn list(&self) -> Result<ContainerList, RuntimeError> {
        let at = self.next_sequence();
        let views = with_timeout(LOOK_LIMIT, self.runtime.list(self.owner, None)).await?;
        Ok(ContainerList { at, only: None, containers: views.into_iter().map(to_seen_container).collect() })
    }
}

async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, RuntimeError>>,
) -> Result<T, RuntimeError> {
    let late = |_| RuntimeError::Unavailable(format!("no response within {limit:?}"));
    time::timeout(limit, call).await.unwrap_or_else(|elapsed| Err(late(elapsed)))
}

fn to_seen_container(view: ContainerView) -> SeenContainer {
    let ContainerView { id, identity, image, status, address, ports, volumes, runs, .. } = view;
    let (ContainerIdentity { instance, attempt, .. }, is_reused) = (identity, !runs.is_empty());
    SeenContainer { id, instance, attempt, is_reused, image, status, address, ports, volumes }
}

fn config(assignment: &Assignment, attempt: u32) -> ContainerConfig {
    ContainerConfig {
        stack: assignment.stack.clone(),
        identity: ContainerIdentity::of(assignment, attempt),
        image: String::new(),
        container: ContainerSpec {
            oom_score_adj: memory_shortage::oom_score(assignment, memory_shortage::MemoryUse::default()),
            ..assignment.container.clone()
        },
        resources: assignment.resources,
        network: assignment.network,
        ports: assignment.ports.clone(),
        exposed: None,
        files: Vec::new(),
        anonymous_volumes: assignment.anonymous_volumes.clone(),
        declared_ports: assignment.declared_ports.clone(),
        devices: assignment.devices.clone(),
    }
}
