//! Tests that neither a lost node nor a preemption repeats work that must run only once.

use skein_common::{
    NodeId, ServiceId,
    instance::Slot,
    node::{Availability, Liveness},
    service::{MOVABLE_LABEL, RESTARTED_LABEL, RestartCondition, ServiceMode, ServiceSpec},
};
use skein_master_state::{CommandKind, FeatureLevel};

use crate::testing::{Cluster, Planning, reserving, spec};

/// A service without restarts, and a job without retries.
fn run_once() -> [ServiceSpec; 2] {
    let (mut import, mut job) = (spec("import"), spec("import"));
    (import.restart.condition, job.restart.condition) = (RestartCondition::None, RestartCondition::OnFailure);
    (job.mode, job.job.backoff_limit) = (ServiceMode::Job { completions: 1, parallelism: 0 }, 0);
    [import, job]
}

fn started(spec: ServiceSpec) -> (Cluster, ServiceId) {
    let mut cluster = Cluster::new(2);
    cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
    let id = cluster.create(spec);
    cluster.settle();
    (cluster, id)
}

/// Loses the node of the only instance, and checks that its replacement waits.
fn lose_node(cluster: &mut Cluster, id: ServiceId) -> NodeId {
    let node = cluster.live(id)[0].node.unwrap();
    cluster.judge(node, Liveness::Down);
    cluster.settle();
    let why = cluster.live(id)[0].explanation.clone();
    assert!(why.contains("must not run twice"), "{why:?}");
    node
}

#[test]
fn a_lost_instance_continues_when_its_node_returns() {
    for spec in run_once() {
        let (mut cluster, id) = started(spec);
        let first = cluster.live(id)[0].id;
        let node = lose_node(&mut cluster, id);
        cluster.judge(node, Liveness::Ready);
        cluster.settle();
        assert_eq!(Vec::from_iter(cluster.state.instances().map(|one| one.id)), [first]);
    }
}

#[test]
fn a_user_can_run_a_lost_instance_again() {
    for (mut spec, request) in
        ["drain", "remove", "restart"].into_iter().flat_map(|one| run_once().map(|spec| (spec, one)))
    {
        let (mut cluster, id) = started(spec.clone());
        let node = lose_node(&mut cluster, id);
        match request {
            "drain" => cluster.set_availability(node, Availability::Drained),
            "remove" => {
                drop(cluster.accept(CommandKind::DeleteNode { id: node, expected: None, force: true }));
            }
            _ => {
                spec.container.labels.insert(RESTARTED_LABEL.to_owned(), "now".to_owned());
                cluster.update(id, spec);
            }
        }
        cluster.settle();
        assert!(cluster.live(id)[0].is_ready(), "{request}");
    }
}

#[test]
fn a_replacement_does_not_avoid_the_wait_in_a_lower_slot() {
    let [import, _] = run_once();
    let (mut cluster, id) = started(ServiceSpec { mode: ServiceMode::Replicated { replicas: 2 }, ..import });
    cluster.report_change(cluster.live(id)[0].id, |observed| {
        observed.readiness = observed.readiness.with(false);
    });
    cluster.scale(id, 1);
    cluster.settle();
    assert_eq!(cluster.live(id)[0].slot, Slot::Number(2));
    lose_node(&mut cluster, id);
}

#[test]
fn preemption_spares_what_must_not_start_over_or_move() {
    let pinned =
        ServiceSpec { labels: [(MOVABLE_LABEL.to_owned(), "false".to_owned())].into(), ..spec("cache") };
    let spared = run_once().into_iter().chain([pinned]).map(|spec| (spec, true));
    for (low, is_spared) in spared.chain([(spec("other"), false)]) {
        let mut cluster = Cluster::new(1);
        let low = cluster.create(reserving(low, 3_000, 0));
        cluster.settle();
        let mut high = reserving(spec("web"), 3_000, 0);
        high.placement.priority = 90;
        cluster.create(high);
        cluster.settle();
        assert_eq!(cluster.live(low)[0].is_ready(), is_spared);
    }
}
