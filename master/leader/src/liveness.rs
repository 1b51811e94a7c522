//! Determines which unresponsive nodes are late or down.
//!
//! Invariant: the time since a heartbeat is monotonic, and heartbeats that a previous leader received do not count.
//!
//! See `skein_master_planner::liveness` for the rules for late, down and held nodes.

use std::{mem, time::Duration};

use skein_master_planner::liveness::{FailureDetector, LivenessConfig, LivenessEvaluation};
use skein_master_state::{ClusterState, CommandKind};

use crate::{
    controller::{Controller, LeaderTime, Output, Pass, Policy, Runner},
    effect::Effect,
};

/// Interval between checks, and thus the maximum extra delay before an unresponsive node is marked as down.
const JUDGE_EVERY: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct Liveness {
    detector: FailureDetector,
    held: usize,
}

pub fn runner(config: LivenessConfig, state: &ClusterState, time: LeaderTime) -> Runner {
    let detector = FailureDetector::new(config, time.elapsed, state.nodes().map(AsRef::as_ref));
    let warning = Some("node states not committed; retrying");
    Runner::new(
        Policy { warning, is_slow: |_| false, ..Policy::named("liveness") },
        Liveness { detector, held: 0 },
    )
}

impl Controller for Liveness {
    fn pass(&mut self, Pass { state, elapsed, inputs, .. }: Pass<'_>) -> Output {
        let contacts = inputs.take_contacts();
        for (node, at) in contacts.heartbeats {
            self.detector.record_heartbeat(node, at);
        }
        for (witness, (silent, at)) in contacts.witnesses {
            self.detector.record_silent_machines(witness, silent, at);
        }
        self.detector.silent_engines = contacts.silent_engines;
        self.detector.rejections = contacts.rejections;
        let LivenessEvaluation { verdicts, held } = self.detector.judge(state, elapsed);
        let command = (!verdicts.is_empty()).then_some(CommandKind::JudgeNodes { verdicts });
        let mut output = Output::new(command, JUDGE_EVERY);
        if mem::replace(&mut self.held, held.len()) != held.len() {
            output.effects.push(Effect::PublishHeldNodes(held));
        }
        output
    }
}
