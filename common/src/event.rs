//! Events: a bounded history of the cluster for users. They are stored with the state and can be watched like any
//! object.
//!
//! Invariant: only `apply` creates events, so every master has the same ones.

mod reason;

use serde::{Deserialize, Serialize};

pub use self::reason::EventReason;
use crate::{InstanceId, NodeId, Revision, ServiceId, Timestamp, instance::InstanceCause};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Position among all events of the cluster, from 1, without gaps.
    pub sequence: u64,
    pub revision: Revision,
    /// The proposer's clock.
    pub at: Timestamp,
    pub severity: EventSeverity,
    pub reason: EventReason,
    pub subject: EventSubject,
    /// A sentence for the user.
    pub message: String,
    /// What caused the event: `user`, `planner`, `node n1`.
    pub actor: String,
    /// The stack that the event is about; empty = none, or the event predates version 0.4.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stack: String,
    /// Why the instance that is the subject has failed or has a warning, if that has a type. `None` before version 0.5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<InstanceCause>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventSeverity {
    Info,
    Warning,
}

/// The object that an event is about, with its name at that time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventSubject {
    Cluster,
    Service { id: ServiceId, name: String },
    Instance { id: InstanceId, service: ServiceId, name: String },
    Node { id: NodeId, name: String },
}

impl EventSubject {
    /// The service that the subject is or belongs to.
    #[must_use]
    pub const fn service(&self) -> Option<ServiceId> {
        match self {
            Self::Service { id, .. } | Self::Instance { service: id, .. } => Some(*id),
            Self::Cluster | Self::Node { .. } => None,
        }
    }
}
