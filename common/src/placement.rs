//! The placement policy of a service: priority, constraints, spread, affinity and generic resources (licences, GPUs and
//! fractions of them).
//!
//! Invariant: a policy accepted by the API has passed [`PlacementPolicy::check`].
//!
//! See `master/planner/src/scheduler` for how a node is chosen.

mod check;
pub mod constraint;
mod device;

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use self::constraint::Constraint;
use crate::omit_defaults::is_left_out;

pub use self::device::{DeviceShare, GenericRequest, GenericResource, WHOLE_MILLIS};

/// Priority of a service that does not set one.
pub const DEFAULT_PRIORITY: u8 = 50;
pub const MAX_PRIORITY: u8 = 100;
/// A node with this label takes only services that tolerate its value.
pub const EXCLUSIVE_LABEL: &str = "io.skein.exclusive";
/// Tolerates every exclusive node.
pub const TOLERATE_ALL: &str = "*";
const LABELS: &str = "node.labels.";

/// Where the instances of a service may run, and which nodes they prefer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementPolicy {
    /// All must be met.
    #[serde(skip_serializing_if = "is_left_out")]
    pub constraints: Vec<Constraint>,
    /// 0 to 100. It orders the queue and permits preemption.
    pub priority: u8,
    /// `None` = the strategy of the cluster.
    #[serde(skip_serializing_if = "is_left_out")]
    pub strategy: Option<PlacementStrategy>,
    /// `None` = no bound.
    #[serde(skip_serializing_if = "is_left_out")]
    pub max_replicas_per_node: Option<u32>,
    /// Required: an instance that would violate one stays Pending.
    #[serde(skip_serializing_if = "is_left_out")]
    pub spread: Vec<TopologySpread>,
    /// Preferred, in this order: each instance goes where the service has the fewest instances.
    #[serde(skip_serializing_if = "is_left_out")]
    pub preferences: Vec<TopologyKey>,
    #[serde(skip_serializing_if = "is_left_out")]
    pub affinities: Vec<Affinity>,
    /// Generic resources to reserve, in addition to CPU and memory.
    #[serde(skip_serializing_if = "is_left_out")]
    pub generic: Vec<GenericRequest>,
    /// Accepted values of [`EXCLUSIVE_LABEL`]; [`TOLERATE_ALL`] = any.
    #[serde(skip_serializing_if = "is_left_out")]
    pub tolerations: Vec<String>,
    /// Not a hard rule by itself: the service's mounts and settings decide whether it may leave.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<Box<ProjectHome>>,
}

/// The directory on a node in which a Compose project stays.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectHome {
    pub stack: String,
    /// The ID survives a rename of the node, and its name a reinstallation.
    pub node_id: String,
    pub node: String,
    /// Absolute, and without symbolic links.
    pub directory: String,
}

impl ProjectHome {
    #[must_use]
    pub fn id(&self) -> Option<crate::NodeId> {
        self.node_id.parse().ok()
    }

    /// Whether it is on the node with this ID and name.
    #[must_use]
    pub fn is_on(&self, id: &str, name: &str) -> bool {
        self.node_id == id || self.node == name
    }
}

impl fmt::Display for ProjectHome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.directory, self.node)
    }
}

/// Which node is chosen when several are suitable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum PlacementStrategy {
    /// The node with the fewest instances of the service, then the one with the most free resources.
    #[default]
    Spread,
    /// The node with the fewest free resources.
    Binpack,
    /// The node whose remaining resources fit best to what usually runs in the cluster.
    Balanced,
}

/// Divides the nodes into domains.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TopologyKey {
    /// Every node is a domain of its own.
    Node,
    /// Nodes with the same value form a domain. If the rule is required, nodes without the label are excluded.
    Label(String),
}

/// No domain may have more than `max_skew` instances above the domain with the fewest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologySpread {
    pub key: TopologyKey,
    /// At least 1.
    pub max_skew: u32,
    /// With fewer domains than this, the minimum counts as 0. 0 and 1 = no such rule.
    #[serde(default)]
    pub min_domains: u32,
}

/// Places instances near another service's instances, or away from them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// Name of the other service. The service's own name refers to its own instances.
    pub service: String,
    pub key: TopologyKey,
    pub direction: AffinityKind,
    /// `None` = required; 1 to 100 = preferred with this weight.
    pub weight: Option<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AffinityKind {
    /// In a domain where the other service has an instance.
    Near,
    /// In a domain where it has none. If required, the rule also applies to new instances of the other service.
    Away,
}

impl Default for PlacementPolicy {
    fn default() -> Self {
        Self {
            constraints: Vec::new(),
            priority: DEFAULT_PRIORITY,
            strategy: None,
            max_replicas_per_node: None,
            spread: Vec::new(),
            preferences: Vec::new(),
            affinities: Vec::new(),
            generic: Vec::new(),
            tolerations: Vec::new(),
            home: None,
        }
    }
}

impl PlacementPolicy {
    /// Whether instances placed under `self` can keep running under `other`, because the policies differ only in what
    /// matters for the choice of a node.
    #[must_use]
    pub fn has_same_hard_rules(&self, other: &Self) -> bool {
        self.constraints == other.constraints
            && self.max_replicas_per_node == other.max_replicas_per_node
            && self.spread == other.spread
            && self.required().eq(other.required())
            && self.generic == other.generic
            && self.tolerations == other.tolerations
    }

    /// Whether the user has said anything about the nodes on which the service runs.
    #[must_use]
    pub const fn selects_nodes(&self) -> bool {
        !(self.constraints.is_empty()
            && self.max_replicas_per_node.is_none()
            && self.spread.is_empty()
            && self.preferences.is_empty()
            && self.affinities.is_empty()
            && self.generic.is_empty())
    }

    fn required(&self) -> impl Iterator<Item = &Affinity> {
        self.affinities.iter().filter(|affinity| affinity.weight.is_none())
    }

    /// Whether the service accepts a node with this value of [`EXCLUSIVE_LABEL`].
    #[must_use]
    pub fn tolerates(&self, value: &str) -> bool {
        self.tolerations.iter().any(|tolerated| tolerated == TOLERATE_ALL || tolerated == value)
    }
}

impl Affinity {
    #[must_use]
    pub fn is_required_away(&self) -> bool {
        self.direction == AffinityKind::Away && self.weight.is_none()
    }
}

impl FromStr for TopologyKey {
    type Err = ParseTopologyKeyError;

    fn from_str(text: &str) -> Result<Self, ParseTopologyKeyError> {
        let trimmed = text.trim();
        match trimmed.to_ascii_lowercase().as_str() {
            "node" | "node.id" | "node.name" | "node.hostname" => Ok(Self::Node),
            "node.pool" => Ok(Self::Label(constraint::POOL_LABEL.to_owned())),
            _ => match trimmed.split_at_checked(LABELS.len()) {
                // Letter case matters in the names of labels.
                Some((prefix, label)) if prefix.eq_ignore_ascii_case(LABELS) && !label.is_empty() => {
                    Ok(Self::Label(label.to_owned()))
                }
                _ => Err(ParseTopologyKeyError(text.to_owned())),
            },
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a topology key: use node, node.pool or node.labels.NAME")]
pub struct ParseTopologyKeyError(String);

impl fmt::Display for TopologyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("node"),
            Self::Label(label) if label == constraint::POOL_LABEL => f.write_str("node.pool"),
            Self::Label(label) => write!(f, "node.labels.{label}"),
        }
    }
}

named!(PlacementStrategy { Spread: "spread", Binpack: "binpack", Balanced: "balanced" });

impl FromStr for PlacementStrategy {
    type Err = ParseStrategyError;

    fn from_str(text: &str) -> Result<Self, ParseStrategyError> {
        Self::ALL
            .into_iter()
            .find(|one| one.name() == text)
            .ok_or_else(|| ParseStrategyError(text.to_owned()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a strategy: use spread, binpack or balanced")]
pub struct ParseStrategyError(String);

#[cfg(test)]
mod tests;
