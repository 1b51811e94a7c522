//! Collects the reports from all sessions for the controller that commits them.
//!
//! Invariant: sessions never wait for a commit, so a leader that is behind still responds to heartbeats.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use skein_common::NodeId;
use skein_master_consensus::store::Store;
use skein_master_leader::report_queue::ReportQueue;
use skein_master_planner::monitored::MonitoredInstance;
use skein_master_state::command::AgentInstanceReport;
use tokio::sync::Notify;

/// The leader's observer.
#[derive(Debug)]
pub struct Observer {
    store: Store,
    pub(crate) queue: Mutex<ReportQueue>,
    pub(crate) queued: Notify,
}

impl Observer {
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self { store, queue: Mutex::default(), queued: Notify::new() }
    }

    /// Queues the reports that would change the state.
    pub fn record(&self, reports: impl IntoIterator<Item = AgentInstanceReport>) {
        let mut queue = self.queue.lock();
        // Taken under the lock, so that it contains every batch that the queue has forgotten.
        let state = self.store.snapshot();
        reports.into_iter().for_each(|report| queue.push(&state, report));
        self.queued.notify_one();
    }

    /// Records that the node has nothing more to report now.
    pub fn mark_current(&self, node: NodeId) {
        let now = self.store.now();
        self.queue.lock().reported_until.insert(node, now);
    }

    /// Forgets a node whose session has closed.
    pub fn forget(&self, node: NodeId) {
        self.queue.lock().reported_until.remove(&node);
    }

    /// The nodes of the instances that are not known to have kept their status until the given time.
    pub fn unconfirmed(&self, instances: &[MonitoredInstance]) -> BTreeSet<NodeId> {
        let queue = self.queue.lock();
        let state = self.store.snapshot();
        let unconfirmed = instances.iter().filter(|(one, at)| !queue.confirms(&state, one, *at));
        unconfirmed.filter_map(|(one, _)| one.node).collect()
    }
}
