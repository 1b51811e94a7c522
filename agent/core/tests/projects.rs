//! Tests that a project's container outlives its attempts and instances, and when it is restarted.

use std::time::Duration;

use skein_agent_core::{ContainerHealth, ContainerStatus, Interruption, NodeState, RuntimeError};
use skein_common::{
    instance::{
        DesiredState::{self, Remove, Run, Stop},
        InstanceCause::{StartedInDocker, StoppedInDocker},
        InstancePhase::{Failed, Ready, Stopped},
        assignment::Assignment,
    },
    service::{ProjectMembership, RestartCondition, RestartPolicy},
};

use crate::model::{EngineFault, TestNode, assignment, instance, interrupted};

const MINUTE: Duration = Duration::from_mins(1);

fn member(number: u64, desired: DesiredState) -> Assignment {
    let mut own = assignment(number, desired, RestartPolicy::default());
    own.container.change_options(|options| options.project = Some(ProjectMembership::default()));
    Assignment { lineage: (number > 1).then(|| instance(1)), ..own }
}

fn started(own: Assignment) -> TestNode {
    let mut node = TestNode::default();
    node.set(vec![own]);
    node.settle();
    node.calls();
    node
}

fn with_policy(restart: RestartPolicy) -> TestNode {
    started(Assignment { restart, ..member(1, Run) })
}

#[track_caller]
fn assert_kept(node: &TestNode) {
    assert_eq!(Vec::from_iter(node.engine.containers.keys()), [&format!("{}-1", instance(1))]);
}

fn change_status(node: &mut TestNode, change: impl Fn(&mut ContainerStatus)) {
    node.engine.containers.values_mut().for_each(|container| change(&mut container.status));
    node.list();
    node.settle();
}

fn set_health(node: &mut TestNode, passes: bool) {
    change_status(node, |status| {
        let ContainerStatus::Running { health, .. } = status else { panic!("{status:?}") };
        *health = if passes {
            ContainerHealth::Healthy
        } else {
            ContainerHealth::Unhealthy { output: String::new() }
        };
    });
}

fn start_by_hand(node: &mut TestNode) {
    node.pass_time(Duration::from_secs(1));
    let started_at = node.now;
    change_status(node, |status| {
        *status = ContainerStatus::Running { health: ContainerHealth::Unchecked, started_at }
    });
}

#[test]
fn failed_steps_never_remove_the_container() {
    let (failed, rejected) = (RuntimeError::Failed(String::new()), RuntimeError::Rejected(String::new()));
    for fault in
        [EngineFault::Create(failed.clone()), EngineFault::Start(failed), EngineFault::Start(rejected)]
    {
        let mut node = started(member(1, Run));
        node.state.set_disconnected(true);
        node.engine.faults = vec![fault; 3];
        node.exit(1, 1);
        node.settle();
        node.pass_time(MINUTE);
        assert_eq!((node.progress(1).1, node.engine.faults.len()), (Ready, 0));
        assert_kept(&node);
    }
}

#[test]
fn a_successor_inherits_the_container_wherever_the_agent_dies() {
    for (steps, is_done) in (0..3).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut node = started(member(1, Run));
        node.set(vec![member(1, Stop), member(2, Run)]);
        for _ in 0..steps {
            node.pass();
            node.step(0);
        }
        node.pass();
        node.restart_agent(is_done);
        node.list();
        node.settle();
        node.set(vec![member(1, Remove), member(2, Run)]);
        node.settle();
        assert_eq!(node.progress(2), (1, Ready));
        assert_eq!(node.calls().iter().filter(|call| *call == "start").count(), 1);
        assert_kept(&node);
    }
}

#[test]
fn a_stop_during_the_handover_keeps_the_container() {
    let mut node = started(member(1, Run));
    node.set(vec![member(1, Stop)]);
    node.settle();
    node.set(vec![member(1, Stop), member(2, Run)]);
    node.pass();
    node.set(vec![member(1, Remove), member(2, Stop)]);
    node.settle();
    assert_eq!(node.progress(2), (1, Stopped));
    assert_kept(&node);
}

#[test]
fn a_prepared_container_passes_the_fence_and_the_checks_again_after_a_reboot() {
    let fenced = Assignment { fenced: true, ..member(1, Run) };
    let mut node = started(fenced.clone());
    node.exit(1, 1);
    node.pass();
    node.restart_agent(true);
    node.list();
    node.pass_time(MINUTE);
    assert_eq!(node.calls(), ["create 2"]);
    node.engine.faults.push(EngineFault::Create(RuntimeError::MissingFile("no disk".to_owned())));
    node.set(vec![fenced]);
    node.settle();
    assert_eq!(node.calls(), ["create 2"]);
    node.pass_time(MINUTE);
    assert_eq!(node.calls(), ["create 2", "start"]);
}

#[test]
fn docker_restart_is_an_attempt_that_has_not_failed() {
    for (condition, sees_exit) in [RestartCondition::Any, RestartCondition::None]
        .into_iter()
        .flat_map(|one| [(one, false), (one, true)])
    {
        let mut node =
            with_policy(RestartPolicy { condition, delay: Some(MINUTE), ..RestartPolicy::default() });
        if sees_exit {
            node.set_status(1, interrupted(143, node.now, Some(Interruption::Stopped)));
            node.settle();
            assert!(!node.observed(1).is_ready());
        }
        start_by_hand(&mut node);
        assert_eq!((node.progress(1), node.observed(1).failed_attempts()), ((2, Ready), 0));
        assert_eq!(node.observed(1).process.map(|process| process.started_at), Some(node.now));
        assert_eq!(node.calls(), ["create 2", "start"]);
    }
}

#[test]
fn a_container_that_was_started_by_hand_is_stopped_if_it_fails_a_check() {
    let mut node = started(member(1, Run));
    node.engine.faults = vec![EngineFault::Create(RuntimeError::MissingFile("a twin".to_owned())); 100];
    start_by_hand(&mut node);
    node.pass_time(MINUTE);
    assert_eq!(node.shown(1), ["1:exited"]);
}

#[test]
fn only_a_server_is_restarted_after_a_failure() {
    for (evidence, expected) in [("none", (2, Failed)), ("port", (3, Ready)), ("check", (3, Ready))] {
        let mut node = with_policy(RestartPolicy { only_servers: true, ..RestartPolicy::default() });
        match evidence {
            "port" => node.state.mark_server(instance(1), node.now),
            "check" => set_health(&mut node, true),
            _ => {}
        }
        node.set_status(1, interrupted(255, node.now, Some(Interruption::Shutdown)));
        node.settle();
        node.exit(1, 1);
        node.settle();
        assert_eq!(node.progress(1), expected, "{evidence}");
    }
}

#[test]
fn an_unhealthy_container_is_restarted_only_after_its_period_without_a_pass() {
    let mut node = with_policy(RestartPolicy {
        unhealthy_after: Some(10 * MINUTE),
        max_attempts: Some(1),
        ..RestartPolicy::default()
    });
    for passes in [false, true, false] {
        set_health(&mut node, passes);
        node.pass_time(9 * MINUTE);
        let observed = node.observed(1);
        assert_eq!(
            (observed.progress.attempt, observed.is_ready(), observed.is_last_resort()),
            (1, passes, !passes)
        );
    }
    assert_eq!(node.wake_at, Some(node.now + MINUTE));
    node.pass_time(MINUTE);
    assert_eq!(node.progress(1), (2, Ready));
    set_health(&mut node, false);
    node.pass_time(60 * MINUTE);
    assert_eq!(node.shown(1), ["2:running"], "the policy allows no further restart");
}

#[test]
fn a_worker_with_one_try_waits_for_its_dependency_after_a_reboot_but_not_forever() {
    for (delay, starts_after) in [(2, 3), (60, 6)] {
        let (mut database, mut worker) = (member(1, Run), Assignment { lineage: None, ..member(2, Run) });
        (database.service_name, database.restart.delay) = ("db".to_owned(), Some(delay * MINUTE));
        (worker.depends_on, worker.restart.only_servers) = (["db".to_owned()].into(), true);
        let mut node = TestNode::default();
        node.set(vec![database, worker]);
        node.settle();
        node.exit(1, 1);
        node.set_status(2, interrupted(255, node.now, Some(Interruption::Shutdown)));
        node.settle();
        node.pass_time(MINUTE);
        assert_eq!(node.shown(2), ["1:exited"]);
        (1..starts_after).for_each(|_| node.pass_time(MINUTE));
        assert_eq!(node.progress(2), (2, Ready));
    }
}

#[test]
fn a_clean_exit_after_a_signal_stops_a_server_and_completes_a_script() {
    for (condition, is_server) in [(RestartCondition::Any, true), (RestartCondition::OnFailure, false)] {
        let restart = RestartPolicy { condition, ..RestartPolicy::default() };
        let mut node =
            started(Assignment { container_name: Some("db".to_owned()), restart, ..member(1, Run) });
        node.set_status(1, interrupted(0, node.now, Some(Interruption::Signalled)));
        node.pass_time(MINUTE);
        assert_eq!(node.shown(1), ["1:exited"]);
        assert_eq!(node.observed(1).known_cause() == StoppedInDocker, is_server);
    }
}

#[test]
fn docker_stop_lasts_until_the_engine_restarts() {
    let mut node = started(Assignment { container_name: Some("db".to_owned()), ..member(1, Run) });
    let stopped_at = node.now;
    for (verdict, expected) in [
        (Some(Interruption::Stopped), "1:exited"),
        (None, "1:exited"),
        (Some(Interruption::Shutdown), "2:running"),
    ] {
        change_status(&mut node, |status| *status = interrupted(0, stopped_at, verdict));
        node.pass_time(60 * MINUTE);
        assert_eq!(node.shown(1), [expected]);
        assert_eq!(node.observed(1).known_cause() == StoppedInDocker, expected == "1:exited");
        node.restart_agent(true);
    }
}

#[test]
fn docker_start_of_a_stopped_instance_lasts_only_with_a_successor_that_passes_its_checks() {
    let named = |number, desired| Assignment {
        container_name: Some("db".to_owned()),
        slot: 1,
        ..member(number, desired)
    };
    let twin = EngineFault::Create(RuntimeError::MissingFile("a twin".to_owned()));
    for (successor, fault, stops) in [
        (Some(named(2, Run)), None, (false, false)),
        (Some(named(2, Run)), Some(twin), (true, false)),
        (Some(Assignment { lineage: None, ..named(2, Run) }), None, (true, false)),
        (None, None, (false, true)),
    ] {
        let has_stopped = |node: &mut TestNode| node.calls().iter().any(|call| call.starts_with("stop"));
        let mut node = started(named(1, Run));
        node.set(vec![named(1, Stop)]);
        node.settle();
        assert!(has_stopped(&mut node));
        start_by_hand(&mut node);
        assert_eq!(node.observed(1).known_cause(), StartedInDocker);
        node.engine.faults.extend(fault);
        node.set([named(1, Stop)].into_iter().chain(successor.clone()).collect());
        node.settle();
        let immediately = has_stopped(&mut node);
        node.pass_time(MINUTE);
        assert_eq!((immediately, has_stopped(&mut node)), stops);
        assert_ne!(node.observed(1).known_cause(), StartedInDocker);
        assert!(successor.is_none() || node.progress(2) == (1, Ready));
    }
}

#[test]
fn a_created_container_waits_for_the_successor_that_starts_it() {
    let created = Assignment { never_starts: true, ..member(1, Stop) };
    assert!(started(created.clone()).engine.containers.is_empty());
    let mut node = started(Assignment { awaits_creation: true, ..created.clone() });
    for (assignments, runs) in [(vec![created.clone()], false), (vec![created, member(2, Run)], true)] {
        node.set(assignments);
        node.settle();
        assert_kept(&node);
        assert!(node.engine.containers.values().all(|one| one.status.is_running() == runs));
    }
}

#[test]
fn a_stop_by_an_uninstallation_does_not_last() {
    for (noted, expected) in [(instance(1), "2:running"), (instance(2), "1:exited")] {
        let mut node = started(Assignment { container_name: Some("db".to_owned()), ..member(1, Run) });
        let mut checkpoint = node.state.checkpoint();
        checkpoint
            .records
            .values_mut()
            .for_each(|record| record.note_disconnection(&[&format!("{noted}-1")]));
        node.state = NodeState::restore(checkpoint, node.now);
        let stopped_at = node.now;
        change_status(&mut node, |status| *status = interrupted(0, stopped_at, Some(Interruption::Stopped)));
        node.pass_time(MINUTE);
        assert_eq!(node.shown(1), [expected]);
        assert_kept(&node);
    }
}
