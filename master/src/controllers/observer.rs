//! Collects the reports from all sessions and proposes them, one command at a time.
//!
//! Invariant: accepted reports are retried until they are committed or leadership is lost. In the latter case all
//! sessions are also closed, and agents report everything again in their next Hello. Proposing a report twice is
//! harmless, because progress is monotonic. Sessions never wait for a commit, so a leader that is behind still responds
//! to heartbeats.

mod report_queue;

use std::{collections::BTreeSet, error::Error, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_common::{NodeId, batches::by_size, instance::ReportedStatus};
use skein_master_consensus::store::{MAX_COMMAND_BYTES, Store};
use skein_master_planner::monitored::MonitoredInstance;
use skein_master_state::{
    Command, CommandKind,
    command::{Actor, AgentInstanceReport},
};
use tokio::{sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;

use self::report_queue::ReportQueue;

/// Maximum number of reports in one command. A report is a few hundred bytes ...
const MAX_REPORTS: usize = 4096;
/// ... unless it contains a long error message, so the size is limited as well.
const MAX_BYTES: usize = MAX_COMMAND_BYTES / 4;
/// Delay before a command that was not committed is retried.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Pause after a batch, per 100 reports. Controllers scan every service that a command touches. During a burst, the
/// pause collects enough reports that each command touches only a few services.
const PAUSE_PER_HUNDRED: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The leader's observer.
#[derive(Debug)]
pub struct Observer {
    store: Store,
    queue: Mutex<ReportQueue>,
    queued: Notify,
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

    /// Runs until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        tokio::select! {
            () = self.observe() => {}
            () = stop.cancelled() => {}
        }
    }

    async fn observe(&self) {
        loop {
            self.queued.notified().await;
            let reports = self.queue.lock().take_batch();
            let hundreds = u32::try_from(reports.len() / 100).unwrap_or(u32::MAX);
            for part in by_size(reports, MAX_BYTES, weight) {
                self.commit(&part).await;
            }
            self.queue.lock().batch_applied();
            if hundreds > 0 {
                sleep(PAUSE_PER_HUNDRED.saturating_mul(hundreds).min(LONGEST_PAUSE)).await;
            }
        }
    }

    /// Returns when this master has applied the reports.
    async fn commit(&self, reports: &[AgentInstanceReport]) {
        loop {
            let kind = CommandKind::Observe { reports: reports.to_vec() };
            let actor = Actor::Controller("observer".to_owned());
            let command = Command::by(actor, kind);
            match self.store.propose(command).await {
                Ok(committed) => {
                    // Fails only when the master is stopping.
                    let _ = self.store.changed().wait_for(|applied| *applied >= committed.revision).await;
                    return;
                }
                Err(error) => {
                    tracing::warn!(error = &error as &dyn Error, "agent reports not committed; retrying");
                    sleep(RETRY_AFTER).await;
                }
            }
        }
    }
}

/// Approximate size of a report in a command.
fn weight(report: &AgentInstanceReport) -> usize {
    MAX_BYTES / MAX_REPORTS
        + match &report.news {
            ReportedStatus::Observed(observed) => observed.message.len() + observed.container_id.len(),
            ReportedStatus::Gone => 0,
        }
}
