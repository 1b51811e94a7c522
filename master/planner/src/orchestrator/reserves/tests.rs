//! Tests of the instances that stay warm during a release.

use std::time::Duration;

use skein_common::{
    ClusterId, InstanceId, ServiceId,
    instance::{
        DesiredState, InstancePhase,
        assignment::{Assignment, AssignmentContent},
    },
    node::Availability,
    service::{
        DEFAULT_MONITOR, FailureAction, PortPublishing, ServiceSpec, UpdateOrder, rollout::RolloutControl,
    },
};
use skein_master_state::{
    CommandKind, FeatureLevel, assignment_sync::SentAssignments, command::ReserveStep,
    drain::ConnectionDrains,
};

use crate::{
    orchestrator::readiness::{readiness, startup_period},
    testing::{Cluster, GIB, Planning, publishing, replicated, reserving, with_image},
};

fn server(replicas: u32) -> ServiceSpec {
    let mut spec = publishing(replicated("web", replicas), 80, PortPublishing::Ingress { port: Some(80) });
    (spec.update.order, spec.update.failure_action) = (UpdateOrder::StartFirst, FailureAction::Rollback);
    spec
}

/// A release whose first successor has just become ready.
struct Release {
    cluster: Cluster,
    id: ServiceId,
    old: InstanceId,
    new: InstanceId,
}

impl Release {
    fn of(spec: ServiceSpec) -> Self {
        Self::at(FeatureLevel::NEWEST, spec)
    }

    fn at(level: FeatureLevel, spec: ServiceSpec) -> Self {
        let mut cluster = Cluster::unformed(1);
        cluster.accept(CommandKind::FormCluster { id: ClusterId::from_random(1), level, routed: false });
        let id = cluster.create(spec.clone());
        cluster.settle();
        cluster.pass(Duration::from_mins(1));
        cluster.update(id, with_image(spec, "web:2"));
        cluster.plan_out();
        let (old, new) = cluster.live(id).iter().find_map(|one| Some((one.beside?, one.id))).unwrap();
        cluster.report(new, InstancePhase::Ready);
        cluster.plan_out();
        Self { cluster, id, old, new }
    }

    fn endpoints(&self) -> Vec<InstanceId> {
        let ports = self.cluster.state.endpoints_of(self.id).unwrap().ports;
        ports[0].endpoints.iter().map(|one| one.instance).collect()
    }

    /// Whether the agent is told to run the old instance, although no balancer uses it.
    fn old_runs(&self) -> bool {
        let (state, now) = (&self.cluster.state, self.cluster.now);
        let mut drains = ConnectionDrains::default();
        drains.track_instance(state.instance(self.old).unwrap(), 1, Duration::ZERO, now);
        drains.release(now + Duration::from_mins(1), skein_master_state::drain::balancers(state));
        let update = SentAssignments::new(self.cluster.node("n1"), 1).full_update(state, &drains);
        let AssignmentContent::Full(all) = update.content else { panic!("a whole set") };
        all.iter().any(|one: &Assignment| one.instance == self.old && one.desired == DesiredState::Run)
    }
}

#[test]
fn the_old_instance_runs_without_traffic_until_its_successor_is_monitored() {
    let mut release = Release::of(server(1));
    assert_eq!((release.endpoints(), release.old_runs()), (vec![release.new], true));
    assert_eq!(release.cluster.plan().wake_at, Some(release.cluster.now + DEFAULT_MONITOR));
    let (state, service) = (&release.cluster.state, release.cluster.state.service(release.id).unwrap());
    assert!(startup_period(state, service, &readiness(state, service)).is_some(), "up -d does not wait");
    release.cluster.pass(DEFAULT_MONITOR);
    release.cluster.plan_out();
    assert_eq!((release.endpoints(), release.old_runs()), (vec![release.new], false));
}

#[test]
fn a_rollback_or_a_crash_only_switches_the_traffic() {
    let roll_back: fn(&mut Release) = |release| {
        let control = RolloutControl::Undo { to: None };
        release.cluster.accept(CommandKind::ControlRollout { id: release.id, expected: None, control });
    };
    let crash: fn(&mut Release) =
        |release| release.cluster.report_crash(release.new, "exit code 1", Duration::from_secs(1));
    for event in [roll_back, crash] {
        let mut release = Release::of(server(1));
        event(&mut release);
        release.cluster.plan_out();
        assert_eq!((release.endpoints(), release.old_runs()), (vec![release.old], true));
        release.cluster.pass(Duration::from_mins(1));
        release.cluster.settle();
        let live = Vec::from_iter(release.cluster.live(release.id).iter().map(|one| one.id));
        assert_eq!(live, [release.old]);
    }
}

#[test]
fn the_old_instance_yields_to_whatever_needs_its_place() {
    let check = |case: &str, event: fn(&mut Cluster, ServiceId)| {
        let mut release = Release::of(reserving(server(1), 0, 3 * GIB));
        assert!(release.old_runs(), "{case}");
        event(&mut release.cluster, release.id);
        release.cluster.plan_out();
        assert!(!release.old_runs(), "{case}");
    };
    check("a second release", |cluster, id| cluster.update(id, with_image(server(1), "web:3")));
    check("a scale-down", |cluster, id| cluster.scale(id, 0));
    check("a scale-up without room", |cluster, id| cluster.scale(id, 2));
    check("another service", |cluster, _| _ = cluster.create(reserving(replicated("db", 1), 0, 3 * GIB)));
    check("a drain", |cluster, _| cluster.set_availability(cluster.node("n1"), Availability::Drained));
}

#[test]
fn a_worker_stops_immediately_and_so_does_a_server_during_an_upgrade() {
    let mut worker = server(1);
    worker.ports.clear();
    assert!(!Release::of(worker).old_runs());
    assert!(!Release::at(FeatureLevel::SEVENTH, server(1)).old_runs());
}

#[test]
fn later_batches_do_not_wait_for_the_warm_instances() {
    let Release { mut cluster, id, new, .. } = Release::of(server(4));
    cluster.report_change(new, |observed| observed.has_served = true);
    cluster.pass(DEFAULT_MONITOR);
    for _ in 0..3 {
        cluster.plan_out();
        let next = cluster.live(id).iter().find(|one| !one.is_ready()).unwrap().id;
        cluster.report(next, InstancePhase::Ready);
    }
    cluster.plan_out();
    assert_eq!(cluster.state.instances_of(id).filter(|one| one.is_warm()).count(), 3);
}

#[test]
fn a_stale_plan_cannot_return_a_released_instance() {
    let mut release = Release::of(server(1));
    release.cluster.pass(DEFAULT_MONITOR);
    release.cluster.plan_out();
    let mut plan = release.cluster.plan().plan;
    plan.reserves.push((release.old, ReserveStep::Return));
    release.cluster.accept(CommandKind::Plan(plan));
    assert_eq!((release.endpoints(), release.old_runs()), (vec![release.new], false));
}
