//! Computes replica counts from load and usage: periodically, and immediately when requests are waiting for a service
//! that is scaled to zero, or when an agent sees demand jump.
//!
//! Invariant: when the system clock jumps, the time windows restart with the available data. The results of a pass
//! apply only to services that have not changed since, so a pass that commits late has no effect.
//!
//! See `skein_master_autoscaler` for the decisions.

use std::time::Duration;

use skein_common::batches::by_size;
use skein_master_autoscaler::Observations;
use skein_master_planner::node_pools;
use skein_master_state::CommandKind;

use crate::{
    controller::{Controller, Output, Pass, Policy, Runner, Signal},
    inputs::Load,
};

/// Minimum interval between passes, even when a pass is requested.
const SHORTEST: Duration = Duration::from_millis(200);
/// In a large cluster, passes take longer and are requested more often, so each node adds to that interval.
const PAUSE_PER_NODE: Duration = Duration::from_micros(500);
/// The period while a service has just fallen behind its requests.
const ALERT_PERIOD: Duration = Duration::from_secs(1);
/// Maximum number of decisions in one command; each takes a few kilobytes.
const DECISIONS: usize = 1_000;
/// Maximum number of forecasters that are rebuilt in one pass.
const REFITS: usize = 8;

#[derive(Debug)]
struct Autoscaling {
    period: Duration,
    due_at: Duration,
}

pub fn runner(period: Duration) -> Runner {
    let warning = Some("autoscaling decisions not committed; retrying");
    let policy = Policy { warning, signal: Some(Signal::Demand), ..Policy::named("autoscaler") };
    Runner::new(policy, Autoscaling { period, due_at: Duration::ZERO })
}

impl Controller for Autoscaling {
    fn pass(&mut self, Pass { state, now, elapsed, inputs, .. }: Pass<'_>) -> Output {
        if self.due_at <= elapsed {
            self.due_at = elapsed + self.period;
        }
        let Load { reports, external, has_clock_jumped } = inputs.take_load();
        let seen =
            Observations { now, reports: &reports, usage: &|one| inputs.usage(one), external: &external };
        let mut autoscaler = inputs.autoscaler();
        if has_clock_jumped {
            autoscaler.reset_windows();
        }
        let decisions = autoscaler.pass(state, &seen);
        let recorded = autoscaler.update_forecasts(state, &seen);
        let refits = autoscaler.refits(state, node_pools::start_time(state), now);
        if autoscaler.is_alert(now) {
            self.due_at = self.due_at.min(elapsed + ALERT_PERIOD);
        }
        drop(autoscaler);
        // Each refit takes milliseconds, so it runs without the lock.
        for refit in refits.iter().take(REFITS) {
            let built = refit.run();
            inputs.autoscaler().install(refit, built);
        }
        let decisions = by_size(decisions, DECISIONS, |_| 1);
        let decisions = decisions.into_iter().map(|decisions| CommandKind::Autoscale { decisions });
        let recorded = recorded.map(|(bucket, demands)| CommandKind::RecordDemand { bucket, demands });
        Output {
            pause: SHORTEST.max(PAUSE_PER_NODE * u32::try_from(state.nodes().count()).unwrap_or(u32::MAX)),
            ..Output::new(decisions.chain(recorded), self.due_at.saturating_sub(elapsed))
        }
    }
}
