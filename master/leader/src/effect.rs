//! The I/O that controllers request, and the events that report its results.
//!
//! Invariant: a driver sends each event to the controller that requested the effect, unless the epoch has ended.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_common::{ConfigId, NodeId, PoolId, Timestamp, cluster::ClusterConfig, pool::PoolSpec};
use skein_master_metrics::alerting::{AlertFacts, DueNotification};
use skein_master_planner::{
    deployments::DraftVerdict,
    node_pools::{NodeFailures, ProviderCall, ProviderListing, ProviderListings},
    orchestrator::PullKey,
    reboots::MasterHealth,
};
use skein_master_state::{entry_point::EntryNodes, workloads::deployments::DeploymentVerdict};

#[derive(Debug)]
pub enum Effect {
    /// Ends with [`Event::Pulled`].
    Pull(PullKey),
    /// Ends with [`Event::LogsAttached`], even if the logs cannot be read. The driver also keeps the verdict's rollback
    /// from restoring an expired certificate.
    AttachLogs(Box<DraftVerdict>),
    /// Ends with [`Event::MastersQueried`].
    QueryMasters,
    /// Ends with [`Event::Listed`], which repeats the time.
    List(Arc<ProviderSettings>, Timestamp),
    /// Makes the calls in order, each followed by [`Event::Called`], and ends with [`Event::CallsFinished`]. A deletion
    /// needs a new `DeletionPermit` from a linearized state, and is skipped without one.
    Call(Arc<ProviderSettings>, Vec<ProviderCall>),
    /// Ends with [`Event::Notified`].
    Notify(Box<DueNotification>),
    /// Ends with [`Event::EntryPointMoved`]. The driver first confirms that it still leads.
    MoveEntryPoint(EntryPointCall),
    /// The remaining effects replace what the API and the metrics show.
    PublishHeldNodes(Vec<NodeId>),
    PublishPools(PoolStatus),
    PublishAlerts(AlertFacts),
}

#[derive(Debug)]
pub enum Event {
    /// `None` = the node is unreachable.
    Pulled(PullKey, Option<Result<(), String>>),
    LogsAttached(Box<DeploymentVerdict>),
    MastersQueried(Vec<MasterHealth>),
    Listed(PoolId, Timestamp, Result<Box<ProviderListing>, String>),
    Called(ProviderCall, NodeFailures),
    CallsFinished(PoolId),
    /// An error has the time for which the receiver wants no further request.
    Notified(Box<DueNotification>, Result<(), (String, Duration)>),
    EntryPointMoved(EntryPointCall, Result<(), String>),
}

#[derive(Debug)]
pub struct EntryPointCall {
    pub config: Arc<ClusterConfig>,
    pub nodes: EntryNodes,
    /// AAAA records are to be removed if none of `nodes` has such an address.
    pub owns_ipv6: bool,
}

/// When any of this changes, the provider's client must be created again.
#[derive(Debug, PartialEq)]
pub struct ProviderSettings {
    pub pool: PoolId,
    pub spec: Arc<PoolSpec>,
    pub masters: Vec<String>,
    /// The latest version of each secret that the spec uses.
    pub secrets: Vec<ConfigId>,
}

#[derive(Debug, Default)]
pub struct PoolStatus {
    pub listings: ProviderListings,
    /// What each pool is waiting for.
    pub notes: BTreeMap<PoolId, String>,
}
