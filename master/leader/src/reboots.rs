//! Advances rolling reboots. Agents act only on committed steps, which their sessions deliver.
//!
//! See `reboots` in `master/planner` for the decisions.

use std::time::Duration;

use skein_master_planner::reboots::RebootPlanner;
use skein_master_state::{ClusterState, CommandKind};

use crate::{
    controller::{Controller, Output, Pass, Policy, Runner},
    effect::{Effect, Event},
};

const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Reboots;

pub fn runner() -> Runner {
    // In a large cluster, the trial drains of a blocked node must not occupy a core.
    let policy = Policy {
        is_slow: has_reboots,
        rest_factor: 4,
        sleeps_after_commit: true,
        ..Policy::named("reboots")
    };
    Runner::new(policy, Reboots)
}

fn has_reboots(state: &ClusterState) -> bool {
    state.nodes().any(|node| node.reboot().is_some())
}

impl Controller for Reboots {
    fn pass(&mut self, Pass { state, now, events, .. }: Pass<'_>) -> Output {
        let command = match events.last() {
            Some(Event::MastersQueried(masters)) => RebootPlanner { state, masters, now }.next_command(),
            _ if has_reboots(state) => {
                return Output { effects: vec![Effect::QueryMasters], ..Output::default() };
            }
            _ => RebootPlanner { state, masters: &[], now }.queue_required().map(CommandKind::Maintenance),
        };
        Output::new(command, PERIOD)
    }
}
