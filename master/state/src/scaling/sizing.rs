//! What the cluster has learned about the sizes of its services and the load on its nodes.
//!
//! Invariant: only integers are stored, and each change replaces a value, so applying it twice has no further effect.
//!
//! See `master/autoscaler/src/sizing` for how the values are learned.

use std::{collections::VecDeque, sync::Arc};

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, NodeId, Resources, Revision, ServiceId, Timestamp, instance::Slot, resources::ResourceKind,
    service::Generation,
};

/// Everything that is known about the size of one service. It is kept across rollouts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ServiceSizing {
    pub load: ReplicaLoad,
    pub history: Arc<UsageHistory>,
    pub raised_limit: Option<RaisedLimit>,
    /// The most replicas that had a node when one of them was lost. It never exceeds the desired number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub established_replicas: Option<u32>,
}

/// What each replica of a service currently uses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReplicaLoad {
    pub typical: Resources,
    /// The few replicas that use much more, such as the primary of a database.
    pub outliers: Vec<(Slot, Resources)>,
}

/// The usage of a service's busiest replica, and the reservation that follows from it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UsageHistory {
    /// Number of five-minute periods that were measured.
    pub periods: u32,
    /// The peak of each measured hour, oldest first.
    pub memory_peaks: VecDeque<u64>,
    /// The memory peak while instances of this generation started.
    pub startup_peak: (Generation, u64),
    /// A decaying histogram of five-minute means: upper bounds in millicores, ascending, with their weights.
    pub cpu_histogram: Vec<(u64, u32)>,
    pub recommended: Resources,
    pub oom_kills: u32,
    /// Failures up to this revision are included in `oom_kills`.
    pub oom_revision: Revision,
}

/// A memory limit that OOM kills have raised. It lapses when the user declares a different one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaisedLimit {
    pub declared: u64,
    pub bytes: u64,
}

/// The load of a node that does not follow from its instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodePressure {
    /// The part of the allocatable resources that other processes use.
    pub overhead: Resources,
    /// The resource that has stayed nearly exhausted, and since when.
    pub shortage: Option<(ResourceKind, Timestamp)>,
}

/// A result of the leader's measurements. It is skipped if its object no longer exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SizingChange {
    Load { service: ServiceId, load: ReplicaLoad },
    History { service: ServiceId, history: Arc<UsageHistory> },
    Limit { service: ServiceId, limit: RaisedLimit },
    Pressure { node: NodeId, pressure: NodePressure },
    Resize { instance: InstanceId, reservation: Resources },
}

impl UsageHistory {
    /// The lowest memory peak of the completed hours. A leak counts only as far as it grows in every one of them.
    #[must_use]
    pub fn steady_memory(&self) -> u64 {
        self.memory_peaks.iter().rev().skip(1).copied().filter(|peak| *peak > 0).min().unwrap_or(0)
    }
}

impl ReplicaLoad {
    #[must_use]
    pub fn of(&self, slot: Slot) -> Resources {
        self.outliers.iter().find(|(outlier, _)| *outlier == slot).map_or(self.typical, |(_, load)| *load)
    }
}
