//! Tells the entry point's provider which nodes should receive visitors.
//!
//! Invariant: calls do not overlap, and each carries the complete set. A repetition therefore corrects a former leader's
//! late call, and a change by hand.

use std::time::Duration;

use skein_common::Revision;
use skein_master_state::{
    ClusterState, CommandKind,
    entry_point::{EntryNodes, EntryPointReport},
    maintenance::MaintenanceCommand,
};

use crate::{
    controller::{Controller, LeaderTime, Output, Pass, Policy, Runner},
    effect::{Effect, EntryPointCall, Event},
};

const PERIOD: Duration = Duration::from_millis(200);
const PERIOD_WITHOUT_PROVIDER: Duration = Duration::from_secs(2);
const REPEAT_AFTER: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct EntryPoint {
    /// The revision of the settings and the nodes of the latest call.
    last: (Revision, EntryNodes),
    /// `None` during a call.
    repeat_at: Option<Duration>,
    /// Doubles while the same call fails, because a provider may block a client that calls too often.
    retry_after: Duration,
}

/// A new leader does not start with a call, which would delay the one that removes the old leader's machine.
pub fn runner(state: &ClusterState, time: LeaderTime) -> Runner {
    let last = (state.settings().modified_revision, state.settings().entry_point.published.clone());
    let controller =
        EntryPoint { last, repeat_at: Some(time.elapsed + 2 * RETRY_AFTER), retry_after: RETRY_AFTER };
    Runner::new(Policy { is_slow: |_| false, ..Policy::named("entry point") }, controller)
}

impl Controller for EntryPoint {
    fn pass(&mut self, Pass { state, elapsed, events, has_failed, .. }: Pass<'_>) -> Output {
        let settings = state.settings();
        if let Some(Event::EntryPointMoved(call, result)) = events.into_iter().last() {
            self.repeat_at = Some(elapsed + if result.is_ok() { REPEAT_AFTER } else { self.retry_after });
            self.retry_after =
                if result.is_ok() { RETRY_AFTER } else { REPEAT_AFTER.min(2 * self.retry_after) };
            let report =
                EntryPointReport { drawn_from: self.last.0, nodes: call.nodes, problem: result.err() };
            let is_news = settings.entry_point.is_changed_by(&report);
            let command = is_news.then_some(CommandKind::Maintenance(MaintenanceCommand::EntryPoint(report)));
            return Output::new(command, Duration::ZERO);
        }
        let config = &settings.config;
        if config.entry_point.provider.is_none() {
            return Output::new(None, PERIOD_WITHOUT_PROVIDER);
        }
        let mut output = Output::new(None, PERIOD);
        let Some((nodes, repeat_at)) = state.entry_nodes(&config.entry_point).zip(self.repeat_at) else {
            return output;
        };
        let wanted = (settings.modified_revision, nodes.clone());
        if wanted != self.last {
            self.retry_after = RETRY_AFTER;
        }
        if wanted != self.last || repeat_at <= elapsed || has_failed {
            (self.last, self.repeat_at) = (wanted, None);
            let owns_ipv6 = state.has_ipv6_entry(&config.entry_point);
            output.effects.push(Effect::MoveEntryPoint(EntryPointCall {
                config: config.clone(),
                nodes,
                owns_ipv6,
            }));
        }
        output
    }
}
