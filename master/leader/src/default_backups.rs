//! Turns volume backups on. See `default_backups` in `master/planner` for the decision.

use std::time::Duration;

use skein_master_planner::default_backups::{activation, lacks_settings};

use crate::controller::{Controller, Output, Pass, Policy, Runner, Signal};

const PERIOD: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct DefaultBackups;

pub fn runner() -> Runner {
    let policy = Policy {
        signal: Some(Signal::Commit),
        is_slow: |_| false,
        rest_factor: 50,
        ..Policy::named("backups")
    };
    Runner::new(policy, DefaultBackups)
}

impl Controller for DefaultBackups {
    fn pass(&mut self, Pass { state, inputs, .. }: Pass<'_>) -> Output {
        if lacks_settings(state) && inputs.can_back_up() {
            // Without a pause, the settings change before a deployment returns, and not during the next command.
            Output::new(activation(state), PERIOD)
        } else {
            Output { pause: PERIOD, ..Output::new(None, PERIOD) }
        }
    }
}
