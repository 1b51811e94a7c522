//! A model of a container engine. Its containers outlive the agent, and it can be slow, return errors, or stop
//! responding.
//!
//! Invariant: a container changes only through [`SimEngine::perform`], [`SimEngine::exit`] and [`SimEngine::power_cut`]. Names
//! are unique, so a repeated `Create` finds the first container.
//! See `node` for the duration of each step.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_agent_core::{
    ActionOutput, ContainerHealth, ContainerStatus, EngineAction, Interruption, RuntimeError, SeenContainer,
    storage::anonymous_volumes::VolumeScope,
};
use skein_common::{
    InstanceId, NodeId, Timestamp,
    instance::{ObservedVolume, PortBinding, assignment::Assignment},
    service::{ContainerSpec, Mount, MountKind, Protocol},
};
use skein_storage_protocol::paths;

use crate::{
    rng::SimRng,
    story::{CRASHING_DIGEST, CRASHING_IMAGE, NETWORK_SHARE, PORT, SEED_COMMAND, VOLUME_IMAGE},
};

/// An image that must be pulled before its first use on a node, and that exposes a port.
pub const REMOTE_IMAGE: &str = "remote:1";
/// An image that does not exist in any registry.
pub const ABSENT_IMAGE: &str = "absent:1";
/// An image with a health check that takes a while to pass.
pub const CHECKED_IMAGE: &str = "checked:1";

/// An image that was loaded on the machines, and must not be pulled.
pub const LOADED_IMAGE: &str = "loaded:1";
/// A host path that containers only read.
pub const CERTIFICATES: &str = "/srv/certs";

/// The content of a directory.
pub type Rows = BTreeSet<usize>;

/// The place on the node's disk to which a container writes.
#[derive(Debug, Clone)]
pub struct Directory {
    pub kind: DirectoryKind,
    pub name: String,
    pub is_read_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryKind {
    Volume,
    BindMount,
    ImageVolume,
    /// Project files that the agent stores apart from any volume.
    Copy,
}

pub fn port(container: &ContainerSpec) -> u16 {
    container.environment.get(PORT).and_then(|port| port.parse().ok()).unwrap_or(80)
}

/// Whether the container exits when its work is done, although its service is no job.
pub fn is_seed(container: &ContainerSpec) -> bool {
    container.command == [SEED_COMMAND]
}

/// Whether the assignment has a directory of a replicated volume.
pub fn uses_mirror(container: &ContainerSpec) -> bool {
    container.mounts.iter().any(|mount| paths::split(&mount.source).is_some())
}

/// A simulated path at home ends in the name of its volume, by which backups and restores know it.
fn source_of(mount: &Mount) -> &str {
    mount.options.home.as_ref().and_then(|home| home.path.rsplit('/').next()).unwrap_or(&mount.source)
}

fn holds_no_rows(mount: &Mount) -> bool {
    matches!(mount.source.as_str(), NETWORK_SHARE | CERTIFICATES)
}

/// Names what a container stores on its node, across all versions of its service.
pub fn storage_of<'a>(service: &'a str, container: &'a ContainerSpec) -> Option<&'a str> {
    match container.mounts.first() {
        Some(mount) => (!holds_no_rows(mount)).then(|| source_of(mount)),
        None => (container.image == VOLUME_IMAGE).then_some(service),
    }
}

#[derive(Debug, Default)]
pub struct SimEngine {
    /// What each container was created from, or last reused for.
    pub assignments: BTreeMap<String, Arc<Assignment>>,
    pub disk: BTreeMap<String, Rows>,
    /// The machine's copy of the backup repository: sizes by path.
    pub backups: BTreeMap<String, u64>,
    pub containers: BTreeMap<String, SeenContainer>,
    pulled: BTreeSet<String>,
    /// The host paths and loaded images that this machine does not have.
    pub lacks: BTreeSet<&'static str>,
    created: u64,
    pub unavailable: bool,
    pub is_full: bool,
    pub hung: HungCalls,
    /// The instances for which a call got no response.
    pub unanswered: BTreeSet<InstanceId>,
    /// Percentage of steps that fail.
    pub failing: u64,
    /// Whether every pull fails.
    pub registry_away: bool,
    pub slow: bool,
}

/// The calls that an engine has accepted and not completed.
#[derive(Debug, Default)]
pub struct HungCalls {
    /// The first call for each instance, and since when the cluster could have reacted.
    pub first: BTreeMap<InstanceId, (EngineAction, u64)>,
    /// The agent has had a reason to probe containerd.
    pub is_probed: bool,
}

impl SimEngine {
    /// # Errors
    /// The errors that a real engine returns.
    pub fn perform(
        &mut self,
        action: &EngineAction,
        now: Timestamp,
        dice: &mut SimRng,
    ) -> Result<ActionOutput, RuntimeError> {
        if self.unavailable {
            self.unanswered.extend(action.instance());
            return Err(RuntimeError::Unavailable("connection refused".to_owned()));
        }
        if let EngineAction::Start { container, .. } = action
            && self.containers.get(container).is_some_and(|known| known.status.is_running())
        {
            // The container is already in this state, so the step cannot fail (Docker returns 304).
            return Ok(ActionOutput::Done);
        }
        if self.is_full && matches!(action, EngineAction::Create { .. }) {
            return Err(RuntimeError::Rejected("no space left on device".to_owned()));
        }
        if self.failing > 0 && dice.percent(self.failing) {
            return Err(refusal(action, dice));
        }
        match action {
            EngineAction::Pull { image, .. } => self.pull(image),
            EngineAction::Create { assignment, attempt, kept: Some(id), .. } if self.fits(id, assignment) => {
                self.reuse(id, assignment, *attempt);
                Ok(ActionOutput::Created(id.clone()))
            }
            EngineAction::Create { assignment, attempt, exposed, .. } => {
                self.create(assignment, *attempt, exposed)
            }
            EngineAction::Start { container, .. } => self.start(container, now),
            EngineAction::Stop { container, .. } => {
                self.exit(container, 143, now);
                // The sockets of even slots are invisible, and "job" is the service that does not listen.
                let known = self.assignments.get(container).filter(|one| one.slot % 2 == 1);
                Ok(known.map_or(ActionOutput::Done, |one| {
                    ActionOutput::Stopped(Vec::from_iter(
                        (one.service_name != "job").then(|| port(&one.container)),
                    ))
                }))
            }
            EngineAction::Remove { container, .. } => {
                self.containers.remove(container);
                self.assignments.remove(container);
                Ok(ActionOutput::Done)
            }
        }
    }

    fn pull(&mut self, image: &str) -> Result<ActionOutput, RuntimeError> {
        if self.registry_away || image == ABSENT_IMAGE {
            let (image, reason) = (image.to_owned(), "the registry does not answer".to_owned());
            return Err(RuntimeError::Image { image, reason });
        }
        self.pulled.insert(image.to_owned());
        Ok(ActionOutput::Done)
    }

    /// A container's ports cannot change.
    pub fn fits(&self, id: &str, wanted: &Assignment) -> bool {
        self.assignments.get(id).is_some_and(|own| own.ports == wanted.ports)
    }

    fn reuse(&mut self, id: &str, assignment: &Arc<Assignment>, attempt: u32) {
        let run = (assignment.instance, attempt);
        let Some(kept) = self.containers.get_mut(id).filter(|kept| (kept.instance, kept.attempt) != run)
        else {
            return;
        };
        ((kept.instance, kept.attempt), kept.is_reused) = (run, true);
        if !kept.status.is_running() {
            kept.status = ContainerStatus::Created;
        }
        self.assignments.insert(id.to_owned(), assignment.clone());
    }

    fn create(
        &mut self,
        assignment: &Arc<Assignment>,
        attempt: u32,
        exposed: &[PortBinding],
    ) -> Result<ActionOutput, RuntimeError> {
        let (instance, image) = (assignment.instance, assignment.container.image.as_str());
        if let Some(mount) =
            assignment.container.mounts.iter().find(|one| self.lacks.contains(one.source.as_str()))
        {
            return Err(RuntimeError::Rejected(format!("bind source path does not exist: {}", mount.source)));
        }
        if self.lacks.contains(image)
            || (matches!(image, REMOTE_IMAGE | ABSENT_IMAGE) && !self.pulled.contains(image))
        {
            let (image, reason) = (image.to_owned(), "no such image".to_owned());
            return Err(RuntimeError::Image { image, reason });
        }
        let known =
            self.containers.values().find(|known| (known.instance, known.attempt) == (instance, attempt));
        if let Some(known) = known {
            return Ok(ActionOutput::Created(known.id.clone()));
        }
        self.created += 1;
        let id = format!("{instance}-{attempt}-{}", self.created);
        self.assignments.insert(id.clone(), assignment.clone());
        let mut ports = assignment.ports.clone();
        if image == REMOTE_IMAGE && assignment.is_named {
            ports.push(self.exposed_port(exposed));
        }
        let container = SeenContainer {
            id: id.clone(),
            instance,
            attempt,
            is_reused: false,
            image: image.to_owned(),
            status: ContainerStatus::Created,
            address: None,
            ports,
            volumes: [anonymous_volumes(assignment), project_volumes(assignment)].concat(),
        };
        self.containers.insert(id.clone(), container);
        if let Some(directory) = self.directory(&id) {
            self.disk.entry(directory.name).or_default();
        }
        Ok(ActionOutput::Created(id))
    }

    /// Reuses the port of the previous container, unless another container has it now.
    fn exposed_port(&self, wished: &[PortBinding]) -> PortBinding {
        let is_free = |port: &PortBinding| {
            let mut taken = self.containers.values().filter(|container| container.status.is_running());
            !taken.any(|container| container.ports.iter().any(|other| other.host_port == port.host_port))
        };
        let number = u16::try_from(self.created % 20_000).unwrap_or_default();
        let next = PortBinding {
            container_port: 9_000,
            host_port: 40_000 + number,
            protocol: Protocol::Tcp,
            public: false,
        };
        wished.first().copied().filter(is_free).unwrap_or(next)
    }

    pub(super) fn start(&mut self, id: &str, now: Timestamp) -> Result<ActionOutput, RuntimeError> {
        let health = if self.has_check(id) { ContainerHealth::Starting } else { ContainerHealth::Unchecked };
        let container = self.containers.get_mut(id).ok_or_else(|| RuntimeError::NotFound(id.to_owned()))?;
        if !container.status.is_running() {
            container.status = ContainerStatus::Running { health, started_at: now };
        }
        Ok(ActionOutput::Done)
    }

    #[must_use]
    pub fn has_check(&self, id: &str) -> bool {
        self.assignments.get(id).is_some_and(|one| one.container.image == CHECKED_IMAGE)
    }

    #[must_use]
    pub fn is_crashing(&self, id: &str) -> bool {
        self.assignments
            .get(id)
            .is_some_and(|one| matches!(&*one.container.image, CRASHING_IMAGE | CRASHING_DIGEST))
    }

    /// Makes a running container exit.
    pub fn exit(&mut self, id: &str, exit_code: i64, now: Timestamp) {
        self.end(id, exit_code, None, now);
    }

    fn end(&mut self, id: &str, exit_code: i64, interruption: Option<Interruption>, now: Timestamp) {
        if let Some(container) = self.containers.get_mut(id).filter(|container| container.status.is_running())
        {
            container.status = ContainerStatus::Exited {
                exit_code,
                oom_killed: false,
                finished_at: now,
                message: String::new(),
                interruption,
            };
        }
    }

    /// Kills every process on the machine.
    pub fn power_cut(&mut self, now: Timestamp) {
        self.hung = HungCalls::default();
        let all: Vec<String> = self.containers.keys().cloned().collect();
        all.iter().for_each(|id| self.end(id, 255, Some(Interruption::Shutdown), now));
    }

    #[must_use]
    pub fn list(&self, only: Option<InstanceId>) -> Vec<SeenContainer> {
        self.containers
            .values()
            .filter(|each| only.is_none_or(|only| each.instance == only))
            .cloned()
            .collect()
    }

    pub fn running(&self) -> impl Iterator<Item = &SeenContainer> {
        self.containers.values().filter(|container| container.status.is_running())
    }

    /// The running containers by ID.
    pub fn processes(&self) -> impl Iterator<Item = (&String, &Arc<Assignment>)> {
        self.running().filter_map(|container| self.assignments.get_key_value(&container.id))
    }

    pub fn directory(&self, id: &str) -> Option<Directory> {
        let assignment = self.assignments.get(id)?;
        let (kind, name) = match assignment.container.mounts.first() {
            Some(mount) if holds_no_rows(mount) || uses_mirror(&assignment.container) => {
                return None;
            }
            Some(mount) if mount.options.home.is_some() => {
                (DirectoryKind::Volume, source_of(mount).to_owned())
            }
            Some(mount) if mount.kind == MountKind::Bind => (DirectoryKind::BindMount, mount.source.clone()),
            Some(mount) if mount.kind == MountKind::Files => (DirectoryKind::Copy, mount.source.clone()),
            Some(mount) => (DirectoryKind::Volume, mount.source.clone()),
            None => (DirectoryKind::ImageVolume, self.containers.get(id)?.volumes.first()?.name.clone()),
        };
        let is_read_only = assignment.container.mounts.first().is_some_and(|mount| mount.read_only);
        Some(Directory { kind, name, is_read_only })
    }

    /// The name of a running replica that mounts the volume.
    pub fn user_of(&self, volume: &str) -> Option<String> {
        let (_, user) =
            self.processes().find(|(id, _)| self.directory(id).is_some_and(|one| one.name == volume))?;
        Some(format!("{}.{}", user.service_name, user.slot))
    }

    /// Records the result of a health check.
    pub fn check_health(&mut self, id: &str, health: ContainerHealth) {
        if let Some(ContainerStatus::Running { health: known, .. }) =
            self.containers.get_mut(id).map(|container| &mut container.status)
        {
            *known = health;
        }
    }
}

/// A container writes to a directory of its project as soon as it starts.
fn project_volumes(assignment: &Assignment) -> Vec<ObservedVolume> {
    let mounts =
        assignment.container.mounts.iter().filter(|mount| mount.options.files.is_some() && !mount.read_only);
    let observe = |mount: &Mount| ObservedVolume {
        name: mount.source.clone(),
        target: mount.target.clone(),
        anonymous: false,
        origin: String::new(),
        conflicts: Vec::new(),
    };
    mounts.map(observe).collect()
}

/// Like a database, the image with a volume writes to it as soon as it starts.
fn anonymous_volumes(assignment: &Assignment) -> Vec<ObservedVolume> {
    if assignment.container.image != VOLUME_IMAGE || !assignment.is_named {
        return Vec::new();
    }
    let Assignment { service, ref service_name, slot, generation, .. } = *assignment;
    let generation = assignment.container.volume_generation(generation);
    // Each simulated node has its own engine, so the names need not differ.
    let scope = VolumeScope { node: NodeId::from_random(1), service, service_name, slot, generation };
    let name = assignment.anonymous_volumes.get("/data").cloned().unwrap_or_else(|| scope.name("/data"));
    vec![ObservedVolume {
        name,
        target: "/data".to_owned(),
        anonymous: true,
        origin: String::new(),
        conflicts: Vec::new(),
    }]
}

fn refusal(action: &EngineAction, dice: &mut SimRng) -> RuntimeError {
    let rejected = || RuntimeError::Rejected("port is already allocated".to_owned());
    let failed = || RuntimeError::Failed("the engine had an accident".to_owned());
    match action {
        EngineAction::Create { .. } | EngineAction::Start { .. } if dice.percent(20) => rejected(),
        EngineAction::Pull { .. } | EngineAction::Create { .. } | EngineAction::Start { .. } => failed(),
        EngineAction::Stop { .. } | EngineAction::Remove { .. } => failed(),
    }
}
