//! Tests of drains that Skein has chosen.

use skein_common::instance::{InstancePhase, assignment::AssignmentContent};
use skein_master_state::{assignment_sync::SentAssignments, drain::ConnectionDrains};

use super::*;

/// Runs the service on `nodes` nodes, optionally adds an empty one, and lets a pool drain n1.
fn draining(spec: ServiceSpec, nodes: usize, spare: bool) -> (Cluster, ServiceId) {
    let (mut cluster, service) = pooled(spec, nodes);
    if spare {
        cluster.add_node(node("spare"));
    }
    advance(&mut cluster, [PoolChange::Cordon, PoolChange::Drain]);
    cluster.plan_out();
    (cluster, service)
}

fn serving_nodes(cluster: &Cluster, service: ServiceId) -> Vec<String> {
    let serving = cluster.state.instances_of(service).filter(|one| cluster.state.is_serving(one));
    serving.map(|one| cluster.state.node_name(one.node.unwrap())).collect()
}

fn blocker(cluster: &Cluster) -> String {
    blockers(cluster, Purpose::ScaleDown).into_iter().map(|found| found.reason).collect()
}

#[test]
fn single_replica_serves_until_its_replacement_listens() {
    for disruption in [None, Some(DisruptionBudget::MinAvailable(1))] {
        let web = publishing(movable("true"), 80, PortPublishing::Ingress { port: None });
        let (mut cluster, web) = draining(ServiceSpec { disruption, ..web }, 1, true);
        let update = SentAssignments::new(cluster.node("spare"), 1)
            .full_update(&cluster.state, &ConnectionDrains::default());
        let AssignmentContent::Full(assigned) = update.content else { panic!("{update:?}") };
        assert_eq!(assigned[0].awaited_ports, Some(vec![80]));
        cluster.report(assigned[0].instance, InstancePhase::Running);
        cluster.plan_out();
        assert_eq!(serving_nodes(&cluster, web), ["n1"]);
        cluster.settle();
        assert_eq!(serving_nodes(&cluster, web), ["spare"]);
    }
}

#[test]
fn instances_with_an_obstacle_keep_running() {
    let shared = DataPolicy { shared: ["/data".to_owned()].into(), ..DataPolicy::default() };
    let on_shared_storage = |replicas, source| ServiceSpec {
        data: Some(Box::new(shared.clone())),
        ..mounting(replicated("web", replicas), MountKind::Bind, source)
    };
    for (spec, expected) in [
        (mounting(movable("true"), MountKind::Volume, "data"), "has data"),
        (mounting(movable("true"), MountKind::Bind, "/srv/data"), "has data"),
        (publishing(movable("true"), 80, PortPublishing::Host { port: 80 }), "host mode"),
        (movable("false"), "movable=false"),
        (on_shared_storage(1, "/nfs/db"), "movable=true"),
        (on_shared_storage(2, "/nfs/db-{{.Task.Slot}}"), "movable=true"),
    ] {
        let (mut cluster, web) = draining(spec, 1, true);
        cluster.settle();
        assert!(
            cluster.state.instances_of(web).all(|one| one.is_ready() && one.node == Some(cluster.node("n1")))
        );
        assert!(blocker(&cluster).contains(expected), "{}", blocker(&cluster));
    }
}

#[test]
fn without_room_only_a_dispensable_replica_stops_first() {
    let two = publishing(replicated("web", 2), 80, PortPublishing::Host { port: 80 });
    let both_needed = ServiceSpec { disruption: Some(DisruptionBudget::MinAvailable(2)), ..two.clone() };
    for (spec, nodes, stays) in [(movable("true"), 1, true), (two, 2, false), (both_needed, 2, true)] {
        let (mut cluster, web) = draining(spec, nodes, false);
        assert_eq!((serving_nodes(&cluster, web).len(), blocker(&cluster)), (nodes, String::new()));
        cluster.pass(PLACEMENT_TIMEOUT);
        cluster.settle();
        assert_eq!(serving_nodes(&cluster, web).contains(&"n1".to_owned()), stays);
        assert_eq!(blocker(&cluster).contains("does not fit on any node"), stays);
    }
}

#[test]
fn replacement_that_never_becomes_ready_is_abandoned() {
    let (mut cluster, web) = draining(movable("true"), 1, true);
    cluster.pass(movable("true").update.progress_deadline);
    cluster.plan_out();
    assert_eq!(blocker(&cluster), "web.1 cannot move: its replacement is not ready");
    cluster.set_availability(cluster.node("n1"), Availability::Active);
    cluster.plan_out();
    assert_eq!((serving_nodes(&cluster, web), cluster.live(web).len()), (vec!["n1".to_owned()], 1));
}

#[test]
fn a_requested_replacement_stops_a_singleton_first_once_it_has_a_node_to_go_to() {
    let (mut cluster, db) = pooled(replicated("db", 1), 1);
    cluster.accept(CommandKind::ControlPool { id: pool_id(), control: PoolControl::Replace });
    let plan =
        Purpose::Replacement.assess(&cluster.state, cluster.now).restarts(cluster.node("n1"), |_| true);
    assert_eq!(plan, ["db.1 restarts on another node"]);
    advance(&mut cluster, [PoolChange::Retire, PoolChange::Drain]);
    cluster.settle();
    assert_eq!(serving_nodes(&cluster, db), ["n1"]);
    cluster.add_node(node("spare"));
    cluster.plan_out();
    assert_eq!(cluster.live(db).iter().map(|one| one.node).collect::<Vec<_>>(), [None]);
    cluster.settle();
    assert_eq!(serving_nodes(&cluster, db), ["spare"]);
}

#[test]
fn a_user_takes_a_drain_over_and_the_pool_does_not_undo_it() {
    let (mut cluster, db) = draining(replicated("db", 1), 1, true);
    let drained_by = |cluster: &Cluster| cluster.state.drained_by(cluster.state.node_by_name("n1").unwrap());
    assert_eq!(drained_by(&cluster), Some(DrainedBy::Pool));
    cluster.set_availability(cluster.node("n1"), Availability::Drained);
    cluster.settle();
    assert_eq!(serving_nodes(&cluster, db), ["spare"]);
    advance(&mut cluster, [PoolChange::Keep]);
    assert_eq!(drained_by(&cluster), Some(DrainedBy::User));
}
