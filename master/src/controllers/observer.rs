//! Collects the reports from all sessions and proposes them, one command at a time.
//!
//! Invariant: accepted reports are retried until they are committed or leadership is lost. In the latter case all
//! sessions are also closed, and agents report everything again in their next Hello. Proposing a report twice is
//! harmless, because progress is monotonic. Reports that arrive while a command is committing form the next command.

use std::{error::Error, time::Duration};

use skein_common::{batches::by_size, instance::ReportedStatus};
use skein_master_consensus::store::{MAX_COMMAND_BYTES, Store};
use skein_master_state::{
    ClusterState, Command, CommandKind,
    command::{Actor, AgentInstanceReport},
};
use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::CancellationToken;

/// Capacity of the observer's queue. A full queue applies backpressure to the sessions and their agents.
const QUEUE: usize = 1024;
/// Maximum number of reports in one command. A report is a few hundred bytes ...
const MAX_REPORTS: usize = 4096;
/// ... unless it contains a long error message, so the size is limited as well.
const MAX_BYTES: usize = MAX_COMMAND_BYTES / 4;
/// Delay before a command that was not committed is retried.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The queue into which sessions put the reports of their agents.
#[derive(Debug, Clone)]
pub struct ReportSender(mpsc::Sender<Vec<AgentInstanceReport>>);

impl ReportSender {
    /// Waits for capacity in the queue. Returns `false` if the observer has stopped.
    pub async fn send(&self, reports: Vec<AgentInstanceReport>) -> bool {
        reports.is_empty() || self.0.send(reports).await.is_ok()
    }
}

/// The leader's observer.
#[derive(Debug)]
pub struct Observer {
    store: Store,
    queue: mpsc::Receiver<Vec<AgentInstanceReport>>,
}

impl Observer {
    #[must_use]
    pub fn new(store: Store) -> (Self, ReportSender) {
        let (sender, queue) = mpsc::channel(QUEUE);
        (Self { store, queue }, ReportSender(sender))
    }

    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        tokio::select! {
            () = self.observe() => {}
            () = stop.cancelled() => {}
        }
    }

    async fn observe(&mut self) {
        while let Some(mut reports) = self.queue.recv().await {
            while reports.len() < MAX_REPORTS
                && let Ok(more) = self.queue.try_recv()
            {
                reports.extend(more);
            }
            let state = self.store.snapshot();
            reports.retain(|report| changes_state(&state, report));
            drop(state);
            // A single Hello may contain more reports than fit into a command.
            for part in by_size(reports, MAX_BYTES, weight) {
                self.commit(&part).await;
            }
        }
    }

    async fn commit(&self, reports: &[AgentInstanceReport]) {
        loop {
            let kind = CommandKind::Observe { reports: reports.to_vec() };
            let actor = Actor::Controller("observer".to_owned());
            let command = Command::by(actor, kind);
            match self.store.propose(command).await {
                Ok(_) => return,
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

/// Whether the report would change the state. After a leader change, agents resend all their reports.
fn changes_state(state: &ClusterState, report: &AgentInstanceReport) -> bool {
    state.instance(report.instance).is_some_and(|instance| match &report.news {
        _ if instance.node != Some(report.node) => false,
        ReportedStatus::Gone => true,
        ReportedStatus::Observed(observed) => instance.observed != *observed,
    })
}
