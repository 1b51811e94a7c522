//! Assignments: what a node should run.
//!
//! Invariant: an assignment is self-contained. With it and its checkpoint, an agent runs and restarts the instance
//! without a master, unless the assignment is fenced.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{DesiredState, PortBinding, ReadinessCounter, ReportedRestarts};
use crate::{
    InstanceId, ServiceId,
    omit_defaults::is_default,
    placement::DeviceShare,
    routed::InstanceNetwork,
    service::{ContainerSpec, Generation, ResourceRequirements, RestartPolicy},
};

/// One instance that a node should run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub instance: InstanceId,
    pub service: ServiceId,
    pub service_name: String,
    /// The stack of the service; empty = it belongs to none.
    #[serde(default)]
    pub stack: String,
    /// The names of the services that stop after this one when the machine shuts down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<String>,
    /// Number of the replica; 0 for a global service.
    pub slot: u32,
    pub generation: Generation,
    pub desired: DesiredState,
    pub container: ContainerSpec,
    pub resources: ResourceRequirements,
    /// `resources` can change while the container runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resizable: bool,
    pub restart: RestartPolicy,
    pub ports: Vec<PortBinding>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: InstanceNetwork,
    /// Other containers reach the service by name, also on the ports that its image exposes.
    #[serde(default)]
    pub is_named: bool,
    /// Set for jobs, and for the services of [`crate::service::ServiceSpec::is_fenced`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fenced: bool,
    /// See [`crate::service::ServiceSpec::is_replaceable`]. Only the agent knows whether the image declares a volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaceable: bool,
    /// The volumes that have had the replica's data on this node. The engine would silently create a missing one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected_volumes: Vec<String>,
    /// The volumes and host paths to which no container outside the cluster may write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclusive_sources: Vec<String>,
    /// The instance is expected to listen on one of these TCP ports, or on any port if the list is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_ports: Option<Vec<u16>>,
    /// The instance would replace one that serves. The wait for `awaited_ports` then has no timeout, and the wait for
    /// `declared_ports` times out only if the agent can tell that nothing listens.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must_listen: bool,
    /// The container ports to which routes lead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub route_ports: Vec<u16>,
    /// The ports that the service publishes or exposes, such as `80/tcp`. Empty for a run or a `pre_start` step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub declared_ports: Vec<String>,
    /// The service may scale to zero, so the agent reports the ports on which the running container listens.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_sleep: bool,
    /// See [`super::Instance::lineage`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<InstanceId>,
    /// See [`super::Instance::never_starts`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_starts: bool,
    /// With `never_starts`: the masters are still waiting for the container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_creation: bool,
    /// The name that the container has whenever it is free on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_name: Option<String>,
    /// The anonymous volumes in which the replica has data on this node, by their paths in the container.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub anonymous_volumes: BTreeMap<String, String>,
    /// The service's priority, which orders the victims of a memory shortage; `None` = the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The node's generic resources that are allocated to the instance.
    #[serde(default)]
    pub devices: Vec<DeviceShare>,
    /// The last attempt that the masters know of. An agent that lost its data continues from there.
    pub attempt: u32,
    /// What else the masters know about that attempt.
    #[serde(default)]
    pub known: ReportedFacts,
}

impl Assignment {
    /// Identifies the instances that share a container, and therefore the files that it mounts.
    #[must_use]
    pub fn lineage(&self) -> InstanceId {
        self.lineage.unwrap_or(self.instance)
    }
}

/// Facts that an agent reported earlier. The masters return them in case the agent has lost its data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReportedFacts {
    /// The attempt has been Ready.
    pub was_ready: bool,
    pub readiness: ReadinessCounter,
    pub restarts: ReportedRestarts,
    /// Whether the process has completed, rather than being stopped. A recovery cannot tell from its exit code. `None` =
    /// it was stored before version 0.5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed: Option<bool>,
}

/// A message from the leader to an agent: all assignments, or only the changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignmentUpdate {
    /// The leader's term. An agent rejects a lower term than the highest it has accepted.
    pub term: u64,
    pub generation: u64,
    pub content: AssignmentContent,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AssignmentContent {
    /// All assignments. The agent removes every instance that is not among them.
    Full(Vec<Assignment>),
    /// Changes to exactly the generation `from`.
    Delta { from: u64, upserts: Vec<Assignment>, removals: Vec<InstanceId> },
}
