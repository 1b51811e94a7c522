//! Withdraws and restores nodes. See `withdrawal` in `skein-master-planner` for the verdicts.

use skein_master_planner::withdrawal::{PASS_EVERY, WithdrawalJudge};
use skein_master_state::command::required_level;

use crate::controller::{Controller, LeaderTime, Output, Pass, Policy, Runner};

fn policy() -> Policy {
    Policy {
        is_slow: |_| false,
        stops_at_failure: true,
        sleeps_after_commit: true,
        ..Policy::named("withdrawal")
    }
}

pub fn runner(time: LeaderTime) -> Runner {
    Runner::new(policy(), WithdrawalJudge::default()).paused_until(time.elapsed + PASS_EVERY)
}

impl Controller for WithdrawalJudge {
    fn pass(&mut self, Pass { state, inputs, .. }: Pass<'_>) -> Output {
        let mut verdicts = Self::pass(self, state, &inputs.node_checks());
        verdicts.retain(|kind| required_level(&policy().command(kind.clone())) <= state.level());
        Output::new(verdicts, PASS_EVERY)
    }
}
