//! What a simulated leader keeps in memory.
//!
//! Invariant: all of it is discarded with the epoch.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{InstanceId, NodeId, Timestamp, instance::InstanceReport, metric::load::LoadReport};
use skein_master_autoscaler::Autoscaler;
use skein_master_leader::{
    controller::Runner,
    dispatch::{DispatchBooks, Dispatcher},
    epoch::LeaderEpoch,
    inputs::Contacts,
    report_queue::ReportQueue,
    session::{PendingNews, SessionSync},
};
use skein_master_metrics::{
    alerting::RecordingSince, instance_counters::InstanceCounters, series::SeriesStore,
};
use skein_master_state::{ClusterState, state::StateChange};

use super::{network::StreamId, volumes::backups::VolumeDriver};
use crate::PlainRouting;

#[derive(Debug, Default)]
pub struct SimLeader {
    pub epoch: LeaderEpoch,
    /// Start of the epoch, used to check its verdicts on nodes.
    pub since: u64,
    /// The last state that it applied. It no longer changes once the master is cut off.
    pub(super) state: ClusterState,
    pub(super) sessions: BTreeMap<usize, SimSession>,
    pub(super) books: DispatchBooks<PlainRouting>,
    pub(super) dispatcher: Dispatcher<PlainRouting>,
    /// When the dispatcher's next timer fires.
    pub(super) dispatch_at: Option<u64>,
    /// Instances that balancers no longer use, so that they may be stopped.
    pub(super) released: BTreeSet<InstanceId>,
    /// Changes that the dispatcher has not processed yet.
    pub(super) feed: Vec<StateChange>,
    pub(super) hellos: BTreeMap<StreamId, Vec<InstanceReport>>,
    pub(super) controllers: Vec<SimController>,
    pub(super) contacts: RefCell<Contacts>,
    pub(super) reports: RefCell<ReportQueue>,
    pub(super) autoscaler: RefCell<Autoscaler>,
    pub(super) traffic: RefCell<Vec<Arc<LoadReport>>>,
    pub(super) metrics: LeaderMetrics,
    pub(super) held: BTreeSet<NodeId>,
    pub(super) volumes: VolumeDriver,
    /// When each node last sent a message. Kept separately from `contacts`, to check it.
    pub heard: BTreeMap<NodeId, u64>,
    /// Nodes that were late when the epoch began.
    pub late: BTreeSet<NodeId>,
    /// Half of all leaders run no periodic pass, because that would hide a missing wake-up of the planner.
    pub(super) lacks_periodic_pass: bool,
}

#[derive(Debug)]
pub struct SimSession {
    pub(super) stream: StreamId,
    pub(super) sync: SessionSync,
    pub(super) news: PendingNews,
    /// Instances for which its balancer last reported requests in flight.
    pub(super) busy: BTreeSet<InstanceId>,
    pub(super) heard: u64,
}

#[derive(Debug)]
pub struct SimController {
    pub(super) runner: RefCell<Runner>,
    /// Its commands that are not committed yet.
    pub(super) in_flight: usize,
    /// When its next pass is scheduled.
    pub(super) due_at: Option<u64>,
}

/// The series that the alert rules read.
#[derive(Debug, Default)]
pub struct LeaderMetrics {
    pub recording: Option<(Timestamp, RecordingSince)>,
    pub store: SeriesStore,
    pub(super) counters: InstanceCounters,
}
