//! What controllers read besides the replicated state.
//!
//! Invariant: no method waits for I/O. The defaults describe a leader that has no such data.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    NodeId, ServiceId, Timestamp,
    instance::Instance,
    metric::{
        load::LoadReport,
        usage::{HostUsage, InstanceUsage},
    },
};
use skein_master_autoscaler::Autoscaler;
use skein_master_metrics::{alerting::RecordingSince, series::SeriesStore};
use skein_master_planner::{
    liveness::rejection::AgentRejection, monitored::MonitoredInstance, node_conditions::NodeChecks,
};

use crate::report_queue::ReportQueue;

/// Exclusive access to memory that sessions or the API also use.
pub type Locked<'a, T> = Box<dyn DerefMut<Target = T> + 'a>;

/// Times are those of `LeaderTime::elapsed`.
#[derive(Debug, Default)]
pub struct Contacts {
    /// The last message of each node since the previous pass.
    pub heartbeats: BTreeMap<NodeId, Duration>,
    /// The machines that each node has reported as silent since then.
    pub witnesses: BTreeMap<NodeId, (Vec<NodeId>, Duration)>,
    /// Nodes whose agents report an unresponsive container engine.
    pub silent_engines: BTreeSet<NodeId>,
    pub rejections: BTreeMap<NodeId, AgentRejection>,
}

#[derive(Debug, Default)]
pub struct Load {
    /// The reports since the previous pass.
    pub reports: Vec<(NodeId, Arc<LoadReport>)>,
    /// The external metrics that could be read, by service and target.
    pub external: BTreeMap<(ServiceId, String), u64>,
    /// The wall clock has jumped since the previous pass.
    pub has_clock_jumped: bool,
}

pub trait Inputs {
    fn random(&self) -> u64;

    /// The latest sample.
    fn usage(&self, instance: &Instance) -> Option<InstanceUsage>;

    fn hosts(&self) -> BTreeMap<NodeId, HostUsage> {
        BTreeMap::new()
    }

    /// How busy each node is, in thousandths of the scarcer of CPU and memory.
    fn measured(&self) -> BTreeMap<NodeId, u16> {
        BTreeMap::new()
    }

    fn node_checks(&self) -> BTreeMap<NodeId, NodeChecks> {
        BTreeMap::new()
    }

    /// Whether the cluster has a key, and an agent that can take volume backups.
    fn can_back_up(&self) -> bool {
        false
    }

    fn take_contacts(&self) -> Contacts {
        Contacts::default()
    }

    fn take_load(&self) -> Load {
        Load::default()
    }

    /// The balancers' reports since the previous call. [`Self::take_load`] returns them too, for the autoscaler.
    fn take_traffic(&self) -> Vec<Arc<LoadReport>> {
        Vec::new()
    }

    /// See [`ReportQueue::confirms`]. A driver may prompt the nodes that have not confirmed their instances yet.
    fn confirm(&self, instances: &[MonitoredInstance]) -> bool {
        instances.is_empty()
    }

    fn reports(&self) -> Locked<'_, ReportQueue> {
        Box::new(Box::<ReportQueue>::default())
    }

    fn autoscaler(&self) -> Locked<'_, Autoscaler> {
        Box::new(Box::<Autoscaler>::default())
    }

    /// The time of the latest recording of metrics.
    fn recording(&self) -> Option<(Timestamp, RecordingSince)> {
        None
    }

    fn series(&self) -> Box<dyn Deref<Target = SeriesStore> + '_> {
        Box::new(Box::<SeriesStore>::default())
    }

    /// The API addresses of the masters.
    fn masters(&self) -> Vec<String> {
        Vec::new()
    }
}
