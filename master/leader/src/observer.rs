//! Proposes the reports from all sessions, one command at a time.
//!
//! Invariant: accepted reports are retried until they are committed or leadership is lost. In the latter case all
//! sessions are also closed, and agents report everything again in their next Hello. Proposing a report twice is
//! harmless, because progress is monotonic.

use std::{collections::VecDeque, time::Duration};

use skein_common::{batches::by_size, instance::ReportedStatus};
use skein_master_state::{
    CommandKind,
    command::{Actor, AgentInstanceReport},
};

use crate::controller::{BATCH_BYTES, Controller, Output, Pass, Policy, Runner, Signal};

/// Maximum number of reports in one command. A report is a few hundred bytes, unless it has a long error message.
const MAX_REPORTS: usize = 4096;
/// Pause after a batch, per 100 reports. Controllers scan every service that a command touches. During a burst, the
/// pause collects enough reports that each command touches only a few services.
const PAUSE_PER_HUNDRED: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Observer {
    /// The rest of the current batch. The first part is in flight.
    parts: VecDeque<Vec<AgentInstanceReport>>,
    /// The pause after that batch.
    pause: Duration,
}

pub fn runner() -> Runner {
    let policy = Policy {
        warning: Some("agent reports not committed; retrying"),
        signal: Some(Signal::Reports),
        is_slow: |_| false,
        retry_after: Some(Duration::from_millis(100)),
        ..Policy::named(Actor::OBSERVER)
    };
    Runner::new(policy, Observer::default())
}

impl Controller for Observer {
    fn pass(&mut self, Pass { inputs, has_failed, .. }: Pass<'_>) -> Output {
        if self.parts.is_empty() {
            let reports = inputs.reports().take_batch();
            let hundreds = u32::try_from(reports.len() / 100).unwrap_or(u32::MAX);
            self.pause = PAUSE_PER_HUNDRED.saturating_mul(hundreds).min(LONGEST_PAUSE);
            self.parts = by_size(reports, BATCH_BYTES, weight).into();
        } else if !has_failed {
            self.parts.pop_front();
            if self.parts.is_empty() {
                inputs.reports().batch_applied();
                return Output { pause: self.pause, ..Output::new([], Duration::ZERO) };
            }
        }
        let Some(reports) = self.parts.front().cloned() else { return Output::default() };
        Output::new([CommandKind::Observe { reports }], Duration::ZERO)
    }
}

/// Approximate size of a report in a command.
fn weight(report: &AgentInstanceReport) -> usize {
    BATCH_BYTES / MAX_REPORTS
        + match &report.news {
            ReportedStatus::Observed(observed) => observed.message.len() + observed.container_id.len(),
            ReportedStatus::Gone => 0,
        }
}
