//! Checks what follows a command that was not committed. The simulator covers the controllers as a whole.

use std::{cell::RefCell, time::Duration};

use skein_common::{
    instance::{Instance, ReportedStatus},
    metric::usage::InstanceUsage,
};
use skein_master_planner::testing::*;
use skein_master_state::{CommandKind, command::AgentInstanceReport};

use crate::{
    controller::{LeaderTime, Runner},
    inputs::{Inputs, Locked},
    observer, planner,
    report_queue::ReportQueue,
};

#[derive(Default)]
struct Queue(RefCell<ReportQueue>);

impl Inputs for Queue {
    fn random(&self) -> u64 {
        7
    }

    fn usage(&self, _: &Instance) -> Option<InstanceUsage> {
        None
    }

    fn reports(&self) -> Locked<'_, ReportQueue> {
        Box::new(self.0.borrow_mut())
    }
}

/// Runs the next pass without applying its commands. Returns its time in milliseconds.
fn pass(
    runner: &mut Runner,
    cluster: &Cluster,
    queue: &Queue,
    is_committed: bool,
) -> (u128, Vec<CommandKind>) {
    let elapsed = runner.next_pass().unwrap();
    let output = runner.pass(&cluster.state, LeaderTime { now: cluster.now, elapsed }, queue);
    runner.finish(is_committed, Duration::ZERO, elapsed);
    (elapsed.as_millis(), output.commands)
}

#[test]
fn a_failed_plan_is_followed_by_a_full_pass() {
    let (mut cluster, queue) = (Cluster::new(1), Queue::default());
    cluster.create(spec("web"));
    let mut runner = planner::runner(Duration::from_secs(30), |normal, _| normal);
    let passes = [false, true, true].map(|is_committed| pass(&mut runner, &cluster, &queue, is_committed));
    assert_eq!(passes.map(|(at, commands)| (at, commands.len())), [(0, 1), (200, 1), (30_200, 1)]);
}

#[test]
fn reports_are_retried_until_they_are_committed() {
    let (mut cluster, queue, mut runner) = (Cluster::new(1), Queue::default(), observer::runner());
    let web = cluster.create(spec("web"));
    cluster.settle();
    let (node, instance) = (cluster.node("n1"), cluster.live(web)[0].id);
    let report = AgentInstanceReport { node, instance, news: ReportedStatus::Gone };
    queue.reports().push(&cluster.state, report.clone());
    let observe = vec![CommandKind::Observe { reports: vec![report] }];
    let passes =
        [false, true, true, true].map(|is_committed| pass(&mut runner, &cluster, &queue, is_committed));
    assert_eq!(passes, [(0, observe.clone()), (100, observe), (100, vec![]), (100, vec![])]);
    assert_eq!(runner.next_pass(), None);
}
