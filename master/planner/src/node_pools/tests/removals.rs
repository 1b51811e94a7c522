//! Tests the pace at which a pool removes machines.

use skein_common::{node::maintenance::MachineStatus, pool::PoolObstacle};
use skein_master_state::{FeatureLevel, maintenance::MaintenanceCommand};

use super::*;

/// A pool that has lost its minimum. Its nodes never confirm that their traffic has stopped.
fn oversized(nodes: u32) -> (PoolTestCluster, PoolId) {
    let mut test = PoolTestCluster::new(1);
    test.cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
    let id = test.add(pool("burst", nodes, nodes));
    test.run(1);
    for node in test.nodes(id) {
        let status = MachineStatus { boot: "first".to_owned(), ..MachineStatus::default() };
        test.cluster.accept(CommandKind::Maintenance(MaintenanceCommand::Report {
            node,
            incarnation: 1,
            status,
        }));
    }
    test.cluster.accept(CommandKind::UpdatePool { id, expected: None, spec: pool("burst", 0, nodes).into() });
    (test, id)
}

#[test]
fn at_most_five_nodes_leave_at_a_time() {
    let (mut test, id) = oversized(7);
    test.pass(seconds(1));
    test.pass(QUIET);
    assert_eq!(test.pool(id).count(|phase| phase == PoolPhase::Cordoned), 5);
}

#[test]
fn a_cordoned_node_reports_that_it_waits_for_its_traffic() {
    let (mut test, id) = oversized(1);
    test.cluster.create(crate::testing::global("proxy"));
    test.pass(seconds(1));
    test.pass(QUIET);
    assert_eq!(test.phases(id), [PoolPhase::Cordoned]);
    let note = &test.keeper.notes[&id];
    assert!(note.ends_with("is waiting for its traffic to stop"), "{note}");
}

#[test]
fn the_timeout_for_the_machine_of_a_removed_node_counts_from_its_join() {
    let (mut test, mut spec) = (PoolTestCluster::new(1), pool("burst", 1, 1));
    spec.pace.provision_timeout = Some(seconds(100));
    let id = test.add(spec);
    (0..8).for_each(|_| test.pass(seconds(10)));
    test.live(seconds(1));
    test.cluster.accept(CommandKind::DeleteNode { id: test.nodes(id)[0], expected: None, force: true });
    test.pass(seconds(99));
    assert_eq!(test.phases(id), [PoolPhase::Joined]);
    test.pass(seconds(1));
    assert_eq!(test.phases(id), [PoolPhase::Deleting]);
}

#[test]
fn a_running_job_does_not_hide_the_singleton_that_keeps_a_node() {
    let (mut test, id) = oversized(1);
    let mut job = replicated("job", 1);
    (job.mode, job.restart.condition) =
        (ServiceMode::Job { completions: 1, parallelism: 0 }, RestartCondition::OnFailure);
    test.cluster.set_availability(test.cluster.node("n1"), Availability::Paused);
    [job, replicated("redis", 1)].into_iter().for_each(|spec| _ = test.cluster.create(spec));
    test.cluster.settle();
    test.cluster.set_availability(test.cluster.node("n1"), Availability::Active);
    test.pass(seconds(1));
    test.pass(QUIET);
    assert_eq!(test.phases(id), [PoolPhase::Joined]);
    assert!(test.obstacle(id, PoolObstacle::Service).contains("redis.1 cannot move"));
}
