//! Tests of how probes affect an instance's lifecycle, with a virtual clock and engine.

use std::time::Duration;

use crate::model::{TestNode, assignment, instance};
use skein_agent_core::{AgentCheckpoint, ContainerHealth, ContainerStatus, NodeState, shutdown::DrainNews};
use skein_common::{
    instance::{
        DesiredState, InstanceCause, InstancePhase, PortBinding, ReadinessCounter, ReportedRestarts,
        assignment::{Assignment, ReportedFacts},
    },
    service::{Probe, ProbeKind, ProbeTest, Probes, Protocol, RestartPolicy},
};

const ALL: [ProbeKind; 3] = ProbeKind::ALL;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Every 10 s (1 s at first), three failures.
fn probe() -> Probe {
    Probe::new(ProbeTest::Tcp { port: 80 })
}

fn probed(kinds: &[ProbeKind], change: impl Fn(&mut Probe)) -> Assignment {
    let probe = |kind| {
        kinds.contains(&kind).then(|| {
            let mut probe = probe();
            change(&mut probe);
            probe
        })
    };
    let mut assignment = assignment(1, DesiredState::Run, RestartPolicy::default());
    assignment.container.probes = Probes {
        startup: probe(ProbeKind::Startup).map(Box::new),
        readiness: probe(ProbeKind::Readiness).map(Box::new),
        liveness: probe(ProbeKind::Liveness).map(Box::new),
    };
    assignment
}

fn running(assignment: Assignment, failing: &[ProbeKind]) -> TestNode {
    let mut world = TestNode { failing: failing.iter().copied().collect(), ..TestNode::default() };
    world.set(vec![assignment]);
    world.settle();
    world
}

fn is_ready(world: &TestNode) -> bool {
    world.observed(1).is_ready()
}

#[test]
fn instance_is_ready_after_startup_and_readiness_probes_pass() {
    let world = running(probed(&ALL, |_| {}), &[]);
    assert!(is_ready(&world));
    assert_eq!(world.observed(1).readiness, ReadinessCounter(0));
    let begun: Vec<_> = world.probed.iter().map(|(_, kind)| *kind).collect();
    assert_eq!(begun, [ProbeKind::Startup, ProbeKind::Readiness, ProbeKind::Liveness]);

    let mut world = running(probed(&ALL, |_| {}), &[ProbeKind::Readiness]);
    assert_eq!(world.progress(1), (1, InstancePhase::Running));
    assert_eq!(world.observed(1).message, "readiness probe: refused");
    world.pass_time(seconds(120));
    assert_eq!(world.progress(1), (1, InstancePhase::Running), "what is not ready is left alone");
    world.failing.clear();
    world.pass_time(seconds(1));
    assert!(is_ready(&world), "asked every second until the first pass");
    assert_eq!(world.observed(1).message, "");
}

#[test]
fn flapping_readiness_does_not_restart_the_container() {
    let mut world = running(probed(&[ProbeKind::Readiness], |probe| probe.successes = 2), &[]);
    assert!(!is_ready(&world), "two passes are asked for");
    world.pass_time(seconds(10));
    assert!(is_ready(&world));
    for round in 0..3 {
        world.failing = [ProbeKind::Readiness].into();
        world.pass_time(seconds(20));
        assert!(is_ready(&world), "two failures are not three");
        world.pass_time(seconds(10));
        assert!(!is_ready(&world));
        let observed = world.observed(1);
        assert_eq!((observed.progress.attempt, observed.progress.phase), (1, InstancePhase::Ready));
        assert_eq!(
            (observed.readiness, observed.message.as_str()),
            (ReadinessCounter(2 * round + 1), "readiness probe: refused")
        );
        world.failing.clear();
        world.pass_time(seconds(10));
        assert!(!is_ready(&world));
        world.pass_time(seconds(10));
        assert!(is_ready(&world));
        assert_eq!(world.observed(1).readiness, ReadinessCounter(2 * round + 2));
    }
    assert_eq!(world.shown(1), ["1:running"]);
    assert_eq!(world.calls(), ["create 1", "start"]);
}

#[test]
fn a_failing_liveness_restarts_with_grace() {
    let mut world = running(probed(&[ProbeKind::Liveness, ProbeKind::Readiness], |_| {}), &[]);
    world.calls();
    world.failing = [ProbeKind::Liveness].into();
    world.pass_time(seconds(20));
    assert!(is_ready(&world));
    world.failing = [ProbeKind::Liveness, ProbeKind::Readiness].into();
    world.pass_time(seconds(10));
    assert_eq!(world.calls(), ["stop 3s", "create 2", "start"]);
    assert_eq!(world.progress(1), (2, InstancePhase::Running), "readiness begins anew");
    world.failing.clear();
    world.pass_time(seconds(1));
    assert!(is_ready(&world));
    assert_eq!(world.observed(1).message, "previous attempt: liveness probe: refused");
    assert_eq!(world.observed(1).readiness, ReadinessCounter(0));
}

#[test]
fn startup_failures_are_ignored_only_during_the_start_period() {
    let slow = || probed(&ALL, |probe| probe.start_period = seconds(60));
    let mut world = running(slow(), &[ProbeKind::Startup, ProbeKind::Liveness, ProbeKind::Readiness]);
    world.pass_time(seconds(59));
    assert_eq!(world.progress(1), (1, InstancePhase::Running));
    assert!(world.probed.iter().all(|(_, kind)| *kind == ProbeKind::Startup), "the others wait");
    assert_eq!(world.probed.len(), 60, "at first every second");
    let mut late = world.clone();

    world.failing.clear();
    world.pass_time(seconds(1));
    assert!(is_ready(&world));
    let startups =
        |world: &TestNode| world.probed.iter().filter(|(_, kind)| *kind == ProbeKind::Startup).count();
    let before = startups(&world);
    world.pass_time(seconds(60));
    assert_eq!(startups(&world), before, "once is enough");

    late.pass_time(seconds(20));
    assert_eq!(late.progress(1), (1, InstancePhase::Running));
    late.pass_time(seconds(2));
    assert_eq!(late.progress(1).0, 2, "three failures after the period");
    assert_eq!(late.observed(1).message, "startup probe: refused");
}

#[test]
fn hanging_probe_blocks_neither_other_probes_nor_a_stop() {
    let mut world = TestNode { hangs: true, ..TestNode::default() };
    let mut other = assignment(2, DesiredState::Run, RestartPolicy::default());
    world.set(vec![probed(&ALL, |_| {}), other.clone()]);
    world.settle();
    world.pass_time(seconds(100));
    assert_eq!(world.progress(1), (1, InstancePhase::Running));
    assert_eq!(world.progress(2), (1, InstancePhase::Ready));
    assert_eq!(world.probes.len(), 1, "one at a time of each");
    let stale = world.probes.clone();
    other.desired = DesiredState::Stop;
    world.set(vec![Assignment { desired: DesiredState::Stop, ..probed(&ALL, |_| {}) }, other]);
    world.settle();
    assert_eq!(world.progress(1), (1, InstancePhase::Stopped));
    stale.into_iter().for_each(|run| world.answer(run));
    world.settle();
    assert_eq!(world.progress(1), (1, InstancePhase::Stopped));
}

#[test]
fn probes_do_not_run_while_the_image_is_pulled() {
    let mut world = TestNode { failing: ALL.into(), ..TestNode::default() };
    world.engine.images.clear();
    world.engine.faults = (0..8)
        .map(|_| crate::model::EngineFault::Pull(skein_agent_core::RuntimeError::Failed("slow".into())))
        .collect();
    world.set(vec![probed(&ALL, |_| {})]);
    world.settle();
    world.pass_time(seconds(60));
    assert_eq!((world.progress(1), world.probed.len()), ((1, InstancePhase::Pulling), 0));
}

#[test]
fn readiness_survives_an_agent_restart() {
    for failing in [&[][..], &[ProbeKind::Readiness, ProbeKind::Startup]] {
        let mut world = running(probed(&ALL, |_| {}), &[]);
        world.failing = failing.iter().copied().collect();
        world.restart_agent(false);
        world.list();
        world.hangs = true;
        world.settle();
        assert!(is_ready(&world), "until a probe says otherwise");
        assert!(world.probes.iter().all(|run| run.kind != ProbeKind::Startup), "it has started");
        world.hangs = false;
        world.settle();
        world.pass_time(seconds(10));
        assert_eq!(is_ready(&world), failing.is_empty());
        world.failing.clear();
        world.pass_time(seconds(60));
        assert!(is_ready(&world));
        assert_eq!(world.calls(), ["create 1", "start"]);
    }
}

/// The agent knows only what the masters report: whether the instance was ready, how often it restarted, and the
/// counts.
#[test]
fn probe_state_is_restored_from_the_masters_after_data_loss() {
    for (readiness, serving) in [(4, true), (5, false)] {
        let mut world = running(probed(&ALL, |_| {}), &[]);
        world.hangs = true;
        world.lose_data();
        world.settle();
        assert_eq!(world.progress(1), (1, InstancePhase::Running), "not known to have no probes");
        let restarts = ReportedRestarts { total: 7, streak: 6, ..ReportedRestarts::default() };
        let known = ReportedFacts {
            was_ready: true,
            completed: None,
            readiness: ReadinessCounter(readiness),
            restarts: restarts.clone(),
        };
        world.set(vec![Assignment { known, ..probed(&ALL, |_| {}) }]);
        world.settle();
        let observed = world.observed(1);
        assert_eq!((observed.is_ready(), observed.readiness), (serving, ReadinessCounter(readiness)));
        assert_eq!(observed.restarts, restarts);
        world.hangs = false;
        world.failing = if serving { [ProbeKind::Readiness].into() } else { [].into() };
        world.settle();
        world.pass_time(seconds(20));
        let observed = world.observed(1);
        assert_eq!((observed.is_ready(), observed.readiness), (!serving, ReadinessCounter(readiness + 1)));
    }
}

#[test]
fn restarts_are_counted_across_the_loss_of_data() {
    let policy = RestartPolicy {
        delay: Some(Duration::ZERO),
        max_attempts: Some(3),
        window: seconds(100),
        ..RestartPolicy::default()
    };
    let mut world = TestNode::running(policy);
    for _ in 0..2 {
        world.exit(1, 1);
        world.settle();
        world.pass_time(seconds(10));
    }
    let told = world.observed(1).restarts;
    assert_eq!((told.total, told.in_window, told.recent.len()), (2, 2, 2));
    world.lose_data();
    let known = ReportedFacts { was_ready: true, restarts: told.clone(), ..ReportedFacts::default() };
    world.set(vec![Assignment { known, attempt: 3, ..assignment(1, DesiredState::Run, policy) }]);
    world.settle();
    assert_eq!(world.observed(1).restarts, told);
    let mut patient = world.clone();
    for phase in [InstancePhase::Ready, InstancePhase::Failed] {
        world.exit(1, 1);
        world.settle();
        assert_eq!(world.progress(1).1, phase);
    }
    patient.pass_time(seconds(101));
    for _ in 0..3 {
        patient.exit(1, 1);
        patient.settle();
        assert_eq!(patient.progress(1).1, InstancePhase::Ready, "the window is over");
    }
}

#[test]
fn backoff_resumes_where_it_left_off() {
    let mut world = TestNode::running(RestartPolicy::default());
    while world.observed(1).restarts.streak < 6 {
        world.exit(1, 1);
        world.settle();
        if world.observed(1).restarts.streak < 6 {
            world.pass_time(seconds(60));
        }
    }
    let attempt = world.observed(1).progress.attempt;
    let told = world.observed(1).restarts;
    assert!(told.not_before > world.now + seconds(12), "16 s, less a quarter at most");
    world.lose_data();
    let known = ReportedFacts { restarts: told.clone(), ..ReportedFacts::default() };
    world.set(vec![Assignment {
        known,
        attempt,
        ..assignment(1, DesiredState::Run, RestartPolicy::default())
    }]);
    world.settle();
    assert_eq!(world.progress(1), (attempt, InstancePhase::Assigned));
    assert_eq!(world.wake_at, Some(told.not_before));
    world.pass_time(seconds(16));
    assert_eq!(world.progress(1), (attempt, InstancePhase::Ready));
    world.exit(1, 1);
    world.settle();
    assert!(world.observed(1).restarts.not_before > world.now + seconds(24), "32 s, less a quarter at most");
}

#[test]
fn probes_target_the_container_address_if_reachable() {
    let mut given = probed(&[ProbeKind::Readiness], |_| {});
    given.ports =
        vec![PortBinding { container_port: 80, host_port: 20_080, protocol: Protocol::Tcp, public: false }];
    let mut world = TestNode { hangs: true, ..TestNode::default() };
    world.set(vec![given]);
    world.settle();
    assert_eq!(world.probes[0].target, Some(([127, 0, 0, 1], 20_080).into()), "it has no address");
    let id = world.probes[0].container.clone();
    world.engine.containers.get_mut(&id).unwrap().address = Some([172, 17, 0, 9].into());
    world.list();
    let run = world.probes.pop().unwrap();
    world.answer(run);
    world.pass_time(seconds(20));
    assert_eq!(world.probes[0].target, Some(([172, 17, 0, 9], 80).into()));
}

#[test]
fn a_port_that_opens_just_after_the_start_is_noticed_quickly() {
    let woken = Assignment { awaited_ports: Some(vec![80]), ..probed(&[], |_| {}) };
    let mut world = running(woken, &[ProbeKind::Startup]);
    assert!(!is_ready(&world));
    world.failing.clear();
    world.pass_time(seconds(1) / 20);
    assert!(is_ready(&world));
}

#[test]
fn awaited_port_delays_readiness_without_restarts() {
    let moved = Assignment { awaited_ports: Some(vec![80]), ..probed(&[], |_| {}) };
    let mut world = running(moved, &[ProbeKind::Startup]);
    world.pass_time(seconds(20));
    assert_eq!(world.progress(1), (1, InstancePhase::Running));
    world.failing.clear();
    world.pass_time(seconds(1));
    assert!(is_ready(&world));
    world.probed.clear();
    world.pass_time(seconds(60));
    assert_eq!(world.probed, []);
}

#[test]
fn a_closed_route_outlasts_a_restart_of_the_agent_but_not_the_route() {
    let routed = Assignment { route_ports: vec![80], ..probed(&[], |_| {}) };
    let mut world = running(routed.clone(), &[]);
    let container = world.observed(1).container_id;
    world.state.set_closed_route(routed.instance, &container, Some("closed".to_owned()), world.now);
    let stored = world.state.checkpoint().to_bytes().unwrap();
    world.state = NodeState::restore(AgentCheckpoint::from_bytes(&stored).unwrap(), world.now);
    world.list();
    world.settle();
    assert!(world.observed(1).has_closed_route);

    world.set(vec![Assignment { route_ports: Vec::new(), ..routed }]);
    world.settle();
    assert!(!world.observed(1).has_closed_route);
}

#[test]
fn an_instance_that_a_shutdown_has_withdrawn_is_not_probed() {
    let mut world = running(probed(&[ProbeKind::Liveness], |probe| probe.interval = seconds(1)), &[]);
    world.state.shut_down(world.now);
    world.settle();
    world.probed.clear();
    for _ in 0..3 {
        world.state.note_drain(instance(1), DrainNews::InUse, world.now);
        world.pass_time(seconds(1));
    }
    assert_eq!((world.progress(1), world.probed), ((1, InstancePhase::Draining), vec![]));
}

#[test]
fn the_listeners_of_a_running_container_are_reported() {
    let assignment = probed(&[], |_| {});
    let mut world = running(assignment.clone(), &[]);
    let container = world.observed(1).container_id;
    for (checked, port) in [(container.as_str(), 9090), ("replaced", 80)] {
        world.state.set_listening(assignment.instance, checked, &[port].into(), world.now);
        world.settle();
        assert_eq!(world.observed(1).listened, Some(vec![9090]));
    }
}

#[test]
fn a_paused_container_is_not_ready_and_no_probe_restarts_it() {
    let set_health = |world: &mut TestNode, new: ContainerHealth| {
        for container in world.engine.containers.values_mut() {
            if let ContainerStatus::Running { health, .. } = &mut container.status {
                *health = new.clone();
            }
        }
        world.list();
        world.settle();
    };
    let mut world = running(probed(&ALL, |_| {}), &[]);
    world.failing = ALL.into();
    for _ in 0..2 {
        set_health(&mut world, ContainerHealth::Paused);
        world.pass_time(seconds(600));
        assert_eq!((is_ready(&world), world.observed(1).known_cause()), (false, InstanceCause::Paused));
        world.restart_agent(true);
    }
    world.failing.clear();
    set_health(&mut world, ContainerHealth::Unchecked);
    assert_eq!((is_ready(&world), world.observed(1).message.as_str()), (true, ""));
    assert_eq!(world.calls(), ["create 1", "start"]);
}
