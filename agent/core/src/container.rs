//! Containers as the engine reports them, and the errors of engine steps.
//!
//! Invariant: these are observations. Decisions read them and never modify them.
//!
//! See `agent/src/runtime` for the engine interface and the configuration that a container is created from.

use std::{collections::BTreeSet, net::IpAddr};

use skein_common::{
    InstanceId, Timestamp,
    instance::{ObservedVolume, PortBinding},
};

use crate::interruption::Interruption;

/// The status of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerStatus {
    /// Not started yet for its attempt.
    Created,
    Running {
        health: ContainerHealth,
        started_at: Timestamp,
    },
    Exited {
        exit_code: i64,
        oom_killed: bool,
        finished_at: Timestamp,
        message: String,
        /// `None` = the process exited on its own.
        interruption: Option<Interruption>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerHealth {
    /// It has no health check, so it is ready when it runs.
    Unchecked,
    Starting,
    Healthy,
    Unhealthy {
        output: String,
    },
    /// Its ports are bound to an address that the node no longer has.
    Unreachable {
        address: IpAddr,
    },
    /// Its network interface is gone, or the container whose network it shares has exited.
    Detached,
    /// A user has paused it, so no check applies.
    Paused,
}

/// Why a step failed. The variant decides what the lifecycle does next.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuntimeError {
    /// The engine is unresponsive, so the outcome is unknown. The step is retried.
    #[error("the container engine is not responding: {0}")]
    Unavailable(String),
    /// A config, secret or volume of the instance is not available now. The step is retried.
    #[error("{0}")]
    MissingFile(String),
    /// The node's network is not ready for the instance. The step is retried.
    #[error("{0}")]
    NetworkPending(String),
    /// The image is neither on the node nor available from the registry. `create` reports a missing image in the same
    /// way. The pull is retried with backoff.
    #[error("failed to pull image {image:?}: {reason}")]
    Image { image: String, reason: String },
    /// This node cannot run it at the moment: a port is taken, a foreign container has its name, or a mount is invalid.
    #[error("{0}")]
    Rejected(String),
    /// The container is gone.
    #[error("container {0} does not exist")]
    NotFound(String),
    /// Only for reading a log.
    #[error("the container's logging driver keeps no log")]
    NoLog,
    /// Any other error of the engine. It counts as a failed attempt.
    #[error("{0}")]
    Failed(String),
}

/// The TCP ports of a running container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerPorts {
    /// Declared by the image or the service.
    pub exposed: BTreeSet<u16>,
    /// Accepting connections on an address other than loopback.
    pub listening: BTreeSet<u16>,
}

/// One container of one attempt of one instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeenContainer {
    /// The engine's id.
    pub id: String,
    pub instance: InstanceId,
    pub attempt: u32,
    /// It has belonged to an earlier attempt, and has that attempt's files.
    pub is_reused: bool,
    /// The engine's id of its image; empty = not known.
    pub image: String,
    pub status: ContainerStatus,
    /// The container's own address on the node's bridge, while it runs.
    pub address: Option<IpAddr>,
    /// Host ports mapped to the container, while it runs.
    pub ports: Vec<PortBinding>,
    pub volumes: Vec<ObservedVolume>,
}

impl ContainerStatus {
    #[must_use]
    pub const fn is_running(&self) -> bool {
        matches!(self, Self::Running { .. })
    }
}
