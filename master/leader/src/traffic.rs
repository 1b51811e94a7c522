//! Commits the verdicts that the balancers' reports allow on releases.
//!
//! See `traffic` in `skein-master-planner` for the decisions.

use std::time::Duration;

use skein_master_planner::traffic::TrafficJudge;
use skein_master_state::{CommandKind, command::Plan};

use crate::controller::{Controller, Output, Pass, Policy, Runner, Signal};

/// Reports that arrive in between share a pass.
const PAUSE: Duration = Duration::from_millis(200);

pub fn runner() -> Runner {
    let policy = Policy {
        warning: Some("verdict on a release not committed; retrying"),
        signal: Some(Signal::Traffic),
        ..Policy::named("traffic")
    };
    Runner::new(policy, TrafficJudge::default())
}

impl Controller for TrafficJudge {
    fn pass(&mut self, Pass { state, now, elapsed, inputs, .. }: Pass<'_>) -> Output {
        let traffic = self.judge(state, &inputs.take_traffic(), now, elapsed);
        let plan = (!traffic.is_empty()).then(|| CommandKind::Plan(Plan { traffic, ..Plan::default() }));
        Output { commands: plan.into_iter().collect(), pause: PAUSE, ..Output::default() }
    }
}
