//! Stopped and completed services, and the commands that stop, start and remove the services of a stack.
//!
//! Invariant: all of this is empty below the fifth feature level. A stop changes no spec.
//!
//! See `docs/design/lifecycle.md` for the rationale.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, NodeId, Revision, ServiceId, Timestamp, Violations,
    instance::{PortBinding, Slot},
    placement::DeviceShare,
    service::{Generation, image_reference_error, is_volume_name},
};

const MAX_TIMEOUT: Duration = Duration::from_hours(24);
const MAX_STACK_NAME: usize = 253;
/// Maximum number of volumes, and of images, in one removal.
const MAX_REMOVED: usize = 1_024;

/// Why a service has fewer instances than its spec asks for.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lifecycle {
    pub(crate) stop: Option<ServiceStop>,
    pub timeout: Option<StopTimeout>,
    /// The slots of a one-shot service that have run the current generation to completion.
    pub completed: BTreeSet<Slot>,
    /// The slots in which it has failed, and must not be restarted.
    pub failed: BTreeSet<Slot>,
    /// An instance with the current command has listened on a port or passed a check, so it is no script.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_served: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStop {
    pub phase: StopPhase,
    pub since: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StopPhase {
    /// The instances keep serving until the service's dependents have stopped.
    Queued,
    Stopping,
    /// No container runs on a reachable node.
    Stopped,
}

/// Replaces the grace period of the instances from before `revision`, while the service has this generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopTimeout {
    pub grace: Duration,
    pub revision: Revision,
    pub generation: Generation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackCommand {
    pub stack: String,
    /// Empty = all.
    pub services: BTreeSet<String>,
    /// `None` = the grace period of each container.
    pub timeout: Option<Duration>,
    pub action: StackAction,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StackAction {
    Stop,
    Start(StartOptions),
    Restart(StartOptions),
    Remove(RemoveOptions),
    /// Adds these instances with [`skein_common::instance::Instance::never_starts`].
    Create(Vec<NewInstance>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewInstance {
    pub id: InstanceId,
    pub service: ServiceId,
    pub slot: Slot,
    pub generation: Generation,
    /// `None` = not placed yet. It is not placed before `not_before`.
    pub placed: Option<(NodeId, Vec<PortBinding>)>,
    /// The node's generic resources that are allocated to the instance, when it is placed.
    #[serde(default)]
    pub devices: Vec<DeviceShare>,
    pub not_before: Timestamp,
    /// See `Instance::failures`.
    #[serde(default)]
    pub failures: u32,
    /// See `Instance::beside`.
    #[serde(default)]
    pub beside: Option<InstanceId>,
    /// See `Instance::moves_to`.
    #[serde(default)]
    pub moves_to: Option<NodeId>,
    pub explanation: String,
}

/// See `StartOptions` in the API.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StartOptions {
    pub rerun: bool,
    pub files: BTreeMap<String, String>,
    pub restart_on_failure: BTreeSet<String>,
}

/// See `RemoveStackRequest` in the API.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoveOptions {
    pub only_stopped: bool,
    pub volumes: BTreeSet<String>,
    pub images: BTreeSet<String>,
}

/// What must be deleted once the services of a removal are gone, and the result.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackRemoval {
    /// The latest request. One that arrives during a removal extends it.
    pub revision: Revision,
    pub phase: RemovalPhase,
    pub services: BTreeSet<ServiceId>,
    /// Includes the configs and secrets that deployments have created.
    pub files: bool,
    pub volumes: BTreeSet<String>,
    pub images: BTreeSet<String>,
    pub removed: Vec<String>,
    pub kept: Vec<String>,
    pub failures: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RemovalPhase {
    #[default]
    Services,
    /// The leader is deleting the volumes.
    Volumes,
    Finished(Timestamp),
}

/// The leader's report on the volumes of a removal. Skipped if the removal has been extended since `revision`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RemovalVerdict {
    pub stack: String,
    pub revision: Revision,
    pub removed: Vec<String>,
    pub failures: Vec<String>,
}

/// The image that a project's service had when it was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedImage {
    pub reference: String,
    pub removed_at: Timestamp,
}

impl Lifecycle {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The slots that get no further instance of the current generation.
    pub fn finished(&self) -> impl Iterator<Item = Slot> {
        self.completed.union(&self.failed).copied()
    }

    #[must_use]
    pub fn has_finished(&self, slot: Slot) -> bool {
        self.completed.contains(&slot) || self.failed.contains(&slot)
    }

    pub(crate) fn forget_results(&mut self, of: impl Fn(Slot) -> bool) {
        self.completed.retain(|slot| !of(*slot));
        self.failed.retain(|slot| !of(*slot));
    }
}

impl StackRemoval {
    #[must_use]
    pub const fn is_finished(&self) -> bool {
        matches!(self.phase, RemovalPhase::Finished(_))
    }
}

impl StackAction {
    #[must_use]
    pub const fn verb(&self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Start(_) => "start",
            Self::Restart(_) => "restart",
            Self::Remove(_) => "remove",
            Self::Create(_) => "create",
        }
    }

    #[must_use]
    pub fn deletes_volumes(&self) -> bool {
        matches!(self, Self::Remove(options) if !options.volumes.is_empty())
    }
}

impl StackCommand {
    /// The action on all services of the stack.
    #[must_use]
    pub fn new(stack: &str, action: StackAction) -> Self {
        Self { stack: stack.to_owned(), services: BTreeSet::new(), timeout: None, action }
    }

    /// Errors that do not depend on the state.
    #[must_use]
    pub fn violations(&self) -> Violations {
        let mut found = Violations::default();
        if self.stack.is_empty() || self.stack.len() > MAX_STACK_NAME {
            found.add("stack", format!("a name of up to {MAX_STACK_NAME} bytes is required"));
        }
        check_timeout("timeout", self.timeout, &mut found);
        let StackAction::Remove(options) = &self.action else { return found };
        for (field, names) in [("volumes", &options.volumes), ("images", &options.images)] {
            if names.len() > MAX_REMOVED {
                found.add(field, format!("too many entries: {} (the limit is {MAX_REMOVED})", names.len()));
            }
        }
        if let Some(name) = options.volumes.iter().find(|name| !is_volume_name(name)) {
            found.add("volumes", format!("{name:?} is not a valid volume name"));
        }
        if let Some(error) = options.images.iter().find_map(|name| image_reference_error(name)) {
            found.add("images", error);
        }
        found
    }
}

pub(crate) fn check_timeout(field: &str, timeout: Option<Duration>, found: &mut Violations) {
    if timeout > Some(MAX_TIMEOUT) {
        found.add(field, "must be at most 24 h");
    }
}
