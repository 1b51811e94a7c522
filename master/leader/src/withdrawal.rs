//! Withdraws and restores nodes. See `withdrawal` in `skein-master-planner` for the verdicts.

use skein_master_planner::withdrawal::{PASS_EVERY, WithdrawalJudge};

use crate::controller::{Controller, LeaderTime, Output, Pass, Policy, Runner};

pub fn runner(time: LeaderTime) -> Runner {
    let policy = Policy {
        is_slow: |_| false,
        stops_at_failure: true,
        sleeps_after_commit: true,
        ..Policy::named("withdrawal")
    };
    Runner::new(policy, WithdrawalJudge::default()).paused_until(time.elapsed + PASS_EVERY)
}

impl Controller for WithdrawalJudge {
    fn pass(&mut self, Pass { state, inputs, .. }: Pass<'_>) -> Output {
        Output::new(Self::pass(self, state, &inputs.node_checks()), PASS_EVERY)
    }
}
