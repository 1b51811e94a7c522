//! Node pools: nodes that a provider can add to the cluster and remove again.
//!
//! A pool consists of the user's spec (`PoolSpec`) and one record per machine (`PoolNode`). A record exists from the
//! decision to create the machine until the provider no longer has it. Records are replicated before the provider is
//! called, so a new leader neither leaks a machine nor creates it twice.
//!
//! Invariant: a spec accepted by the API has passed [`PoolSpec::violations`]. The phase of a record changes only as
//! [`PoolPhase`] describes.
//!
//! See `master/planner/src/node_pools` for scaling decisions, and `master/src/provider` for the calls to providers.

mod check;
mod cost;
mod health;
mod provider;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::{
    cost::{HourlyCost, PoolsConfig},
    health::{MeasuredMachine, PoolObstacle, Retirement, UnusableMachines},
    provider::{ExecProvider, ExternalGrpcProvider, HetznerProvider, PoolPackage, ProviderSpec},
};
use crate::{
    NodeId, PoolId, Resources, Revision, Timestamp, node::Platform, placement::GenericResource,
    time::backoff::Backoff,
};

/// The label that holds the provider's name for a node.
pub const PROVIDER_ID_LABEL: &str = "io.skein.provider-id";
/// A node label. With `true`, an operator confirms that the machine has no data that the cluster does not know.
pub const VERIFIED_LABEL: &str = "io.skein.verified";
/// Maximum number of nodes in one pool.
pub const MAX_POOL_NODES: u32 = 1_000;
/// Maximum number of past actions that are kept for users.
pub const MAX_POOL_HISTORY: usize = 256;
/// Budgets apply to this period.
pub const BUDGET_PERIOD: Duration = Duration::from_secs(3_600);

/// The pool as the user specifies it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSpec {
    /// Unique among pools. Nodes have it as their label `io.skein.pool`.
    pub name: String,
    pub provider: ProviderSpec,
    /// Minimum number of nodes.
    pub min: u32,
    pub max: u32,
    /// Describes a node of the pool. The planner uses it to test placements on nodes that do not exist yet.
    pub template: NodeTemplate,
    /// Of the suitable pools, the one with the highest priority grows.
    #[serde(default)]
    pub priority: u32,
    /// Price of one node for one hour, in thousandths of any unit that all pools share.
    #[serde(default)]
    pub cost_milli: u64,
    /// Overrides `cost_milli` with a price that thousandths cannot express.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exact_cost: Option<HourlyCost>,
    /// `None` = the machine image already contains Skein.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<PoolPackage>,
    /// Limits on the resources of all nodes together.
    #[serde(default)]
    pub limits: PoolLimits,
    #[serde(default)]
    pub pace: PoolPace,
}

/// `None` = no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolLimits {
    pub cpu_millis: Option<u64>,
    pub memory_bytes: Option<u64>,
    /// Maximum number of nodes added per hour.
    pub added_per_hour: Option<u32>,
    /// Maximum number of nodes removed per hour.
    pub removed_per_hour: Option<u32>,
}

/// How fast the pool follows demand; `None` = the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolPace {
    /// Minimum time between growing and shrinking, in either order.
    pub cooldown: Option<Duration>,
    /// A node is removed when it has not been needed for this long.
    pub quiet: Option<Duration>,
    /// A node that has not joined the cluster within this time after it was requested is abandoned.
    pub provision_timeout: Option<Duration>,
    /// Timeout of one call to the provider.
    pub call_timeout: Option<Duration>,
    /// Backoff after a failure. It doubles with each further failure, up to 64 times this value.
    pub backoff: Option<Duration>,
    /// Free resources that must remain after a removal, in percent of the resources of all active nodes.
    pub headroom_percent: Option<u32>,
    /// A node that has been down for this long is deleted; zero = never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair_after: Option<Duration>,
    /// The unit of time for which the provider charges in full; zero = none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub billing_period: Option<Duration>,
}

/// Describes a node that does not exist yet.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeTemplate {
    pub capacity: Resources,
    /// Resources reserved for processes outside Skein.
    #[serde(default)]
    pub reserved: Resources,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    #[serde(default)]
    pub generic: Vec<GenericResource>,
    /// Empty = linux, amd64.
    #[serde(default)]
    pub platform: Platform,
}

/// A pool as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub id: PoolId,
    pub spec: std::sync::Arc<PoolSpec>,
    /// Records by name.
    pub nodes: BTreeMap<String, PoolNode>,
    /// A size that a user has set for a limited time.
    pub manual: Option<ManualSize>,
    pub last_grown_at: Option<Timestamp>,
    pub last_shrunk_at: Option<Timestamp>,
    /// Number of consecutive failures.
    pub failures: u32,
    /// The provider is not called before this time.
    pub retry_at: Option<Timestamp>,
    /// The last failure; empty = none.
    pub trouble: String,
    /// Smoothed time from the request for a node until it joins the cluster.
    pub start_ms: Option<u64>,
    /// Oldest first.
    pub history: Vec<PoolAction>,
    pub created_at: Timestamp,
    pub created_revision: Revision,
    pub modified_revision: Revision,
    /// Revision of the last change by a user, or of the creation; 0 = an earlier version did not record it.
    #[serde(default)]
    pub user_revision: Revision,
    /// The price that the provider reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quoted_cost: Option<HourlyCost>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<MeasuredMachine>,
    /// Machines that were requested before this time no longer show what a new one is like.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub representative_from: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unusable: Option<UnusableMachines>,
    /// What needs an operator's attention, with a description.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub obstacles: BTreeMap<PoolObstacle, String>,
}

/// Keeps the pool at this number of nodes until the given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManualSize {
    pub nodes: u32,
    pub until: Timestamp,
}

/// One machine of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolNode {
    /// The node's name, chosen by Skein or by the provider.
    pub name: String,
    /// The provider's name for the machine; `None` until the provider has reported it.
    pub provider_id: Option<String>,
    pub phase: PoolPhase,
    /// The node, once it has joined the cluster.
    pub node: Option<NodeId>,
    pub asked_at: Timestamp,
    /// Time at which `phase` was reached.
    pub phase_at: Timestamp,
    /// Why the machine was requested, or why it is removed.
    pub reason: String,
    /// The price at which it was requested; `None` = the pool's current price.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<HourlyCost>,
    /// The outdated machine that waits for this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retirement: Option<Retirement>,
    /// The machine may have data or a master that this cluster state has no record of.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unverified: bool,
    /// The provider has lost the machine, but its node is kept. It counts only toward the cost limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub vanished: bool,
}

/// The lifecycle of a machine. It only moves forward, unless a removal is cancelled (Cordoned or Draining back to
/// Joined).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PoolPhase {
    /// Decided. The provider is being called.
    Asked,
    /// The provider has created the machine, but its agent has not sent a Hello yet.
    Arriving,
    /// A node of the cluster.
    Joined,
    /// Marked for removal. It does not receive new instances.
    Cordoned,
    /// Its instances are being moved to other nodes.
    Draining,
    /// It runs nothing any more. The provider is being called.
    Deleting,
}

impl PoolPhase {
    /// Whether the machine takes instances now or soon.
    #[must_use]
    pub const fn is_staying(self) -> bool {
        matches!(self, Self::Asked | Self::Arriving | Self::Joined)
    }

    #[must_use]
    pub const fn is_provisioning(self) -> bool {
        matches!(self, Self::Asked | Self::Arriving)
    }
}

named!(PoolPhase {
    Asked: "asked",
    Arriving: "arriving",
    Joined: "joined",
    Cordoned: "cordoned",
    Draining: "draining",
    Deleting: "deleting"
});

/// An action on the pool, or a failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolAction {
    pub at: Timestamp,
    pub kind: PoolActionKind,
    /// Empty = the action concerns the whole pool.
    pub node: String,
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PoolActionKind {
    Asked,
    Adopted,
    Joined,
    GivenUp,
    Cordoned,
    Kept,
    Deleted,
    Gone,
    Failed,
    Recovered,
    Scaled,
    Repaired,
    Interrupted,
    Unusable,
    Retired,
    Blocked,
    /// The cluster was restored from a backup, so later actions on the earlier machines are missing.
    Restored,
}

named!(PoolActionKind {
    Asked: "asked",
    Adopted: "adopted",
    Joined: "joined",
    GivenUp: "given-up",
    Cordoned: "cordoned",
    Kept: "kept",
    Deleted: "deleted",
    Gone: "gone",
    Failed: "failed",
    Recovered: "recovered",
    Scaled: "scaled",
    Repaired: "repaired",
    Interrupted: "interrupted",
    Unusable: "unusable",
    Retired: "retired",
    Blocked: "blocked",
    Restored: "restored"
});

impl PoolSpec {
    /// A name for a new machine, from random bits.
    #[must_use]
    pub fn node_name(pool: &str, bits: u64) -> String {
        let id = PoolId::from_random(bits).to_string();
        format!("{pool}-{}", &id[id.len().saturating_sub(8)..])
    }
}

impl PoolPace {
    pub const DEFAULT_COOLDOWN: Duration = Duration::from_secs(60);
    pub const DEFAULT_QUIET: Duration = Duration::from_secs(600);
    pub const DEFAULT_PROVISION_TIMEOUT: Duration = Duration::from_secs(900);
    pub const DEFAULT_CALL_TIMEOUT: Duration = Duration::from_secs(60);
    pub const DEFAULT_BACKOFF: Duration = Duration::from_secs(30);
    pub const DEFAULT_REPAIR_AFTER: Duration = Duration::from_secs(600);
    pub const DEFAULT_HEADROOM_PERCENT: u32 = 10;

    #[must_use]
    pub fn cooldown(&self) -> Duration {
        self.cooldown.unwrap_or(Self::DEFAULT_COOLDOWN)
    }

    #[must_use]
    pub fn provision_timeout(&self) -> Duration {
        self.provision_timeout.unwrap_or(Self::DEFAULT_PROVISION_TIMEOUT)
    }

    #[must_use]
    pub fn call_timeout(&self) -> Duration {
        self.call_timeout.unwrap_or(Self::DEFAULT_CALL_TIMEOUT)
    }

    /// `None` = repair is off. By default, a node gets no more time to return than a new one gets to join.
    #[must_use]
    pub fn repair_after(&self) -> Option<Duration> {
        let default = Self::DEFAULT_REPAIR_AFTER.min(self.provision_timeout());
        Some(self.repair_after.unwrap_or(default)).filter(|after| !after.is_zero())
    }

    /// Backoff after this many consecutive failures.
    #[must_use]
    pub fn backoff(&self, failures: u32) -> Duration {
        let initial = self.backoff.unwrap_or(Self::DEFAULT_BACKOFF);
        Backoff { initial, max: initial.saturating_mul(64) }.after(failures.max(1))
    }

    #[must_use]
    pub fn headroom_percent(&self) -> u32 {
        self.headroom_percent.unwrap_or(Self::DEFAULT_HEADROOM_PERCENT)
    }
}

impl Pool {
    /// Number of nodes that exist or are being created and are not to be removed.
    #[must_use]
    pub fn staying(&self) -> u32 {
        self.count(PoolPhase::is_staying)
    }

    /// Number of nodes in the phases that `phase` selects.
    #[must_use]
    pub fn count(&self, phase: impl Fn(PoolPhase) -> bool) -> u32 {
        let count = self.nodes.values().filter(|node| !node.vanished && phase(node.phase)).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Number of machines that may exist, including those that are being deleted.
    #[must_use]
    pub fn machines(&self) -> u32 {
        self.count(|_| true)
    }

    /// Appends to the history, which has a maximum length.
    pub fn record(&mut self, action: PoolAction) {
        self.history.push(action);
        self.history.drain(..self.history.len().saturating_sub(MAX_POOL_HISTORY));
    }

    /// Number of actions of this kind within the last hour.
    #[must_use]
    pub fn recent(&self, kind: PoolActionKind, now: Timestamp) -> u32 {
        let recent = self.history.iter().filter(|one| one.kind == kind && now.since(one.at) < BUDGET_PERIOD);
        u32::try_from(recent.count()).unwrap_or(u32::MAX)
    }

    /// The size that a user has set, while it applies.
    #[must_use]
    pub fn manual_size_at(&self, now: Timestamp) -> Option<u32> {
        self.manual.filter(|manual| manual.until > now).map(|manual| manual.nodes)
    }

    /// How many nodes the maximum size and the resource limits allow to add. `reported` is the provider's machine size,
    /// which applies until the pool knows better.
    #[must_use]
    pub fn room_within_limits(&self, reported: Resources) -> u32 {
        let spec = &self.spec;
        let machines = self.machines();
        let mut room = spec.max.saturating_sub(machines);
        let capacity = if spec.template.capacity == Resources::ZERO {
            self.measured.as_ref().map_or(reported, |measured| measured.capacity)
        } else {
            spec.template.capacity
        };
        for (limit, each) in
            [(spec.limits.cpu_millis, capacity.cpu_millis), (spec.limits.memory_bytes, capacity.memory_bytes)]
        {
            if let Some(most) = limit.and_then(|limit| limit.checked_div(each)) {
                room = room.min(u32::try_from(most).unwrap_or(u32::MAX).saturating_sub(machines));
            }
        }
        room
    }

    /// How many nodes can be removed: minimum size and hourly budget.
    #[must_use]
    pub fn room_to_shrink(&self, now: Timestamp) -> u32 {
        let least = self.spec.min;
        let room = self.staying().saturating_sub(least);
        match self.spec.limits.removed_per_hour {
            Some(budget) => room.min(budget.saturating_sub(self.recent(PoolActionKind::Cordoned, now))),
            None => room,
        }
    }
}

impl PoolNode {
    /// The record of a machine that has just been requested.
    #[must_use]
    pub const fn asked(name: String, now: Timestamp, reason: String) -> Self {
        Self {
            name,
            provider_id: None,
            phase: PoolPhase::Asked,
            node: None,
            asked_at: now,
            phase_at: now,
            reason,
            cost: None,
            replaces: None,
            retirement: None,
            unverified: false,
            vanished: false,
        }
    }

    /// Whether this record describes the node with that name and provider id.
    #[must_use]
    pub fn is_node(&self, name: &str, provider_id: Option<&str>) -> bool {
        let told = self.provider_id.as_deref();
        if let (Some(told), Some(said)) = (told, provider_id) {
            return told == said;
        }
        // A cloud's name for a machine often ends in the machine's own name, such as aws:///zone/i-0123.
        self.name == name || told.is_some_and(|id| id == name || id.rsplit('/').next() == Some(name))
    }
}
