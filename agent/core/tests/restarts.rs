//! Tests of when a container is restarted, from which image, and what counts as a failure.

use std::time::Duration;

use crate::model::{EngineFault, TestNode, assignment, interrupted};
use skein_agent_core::{ContainerHealth, ContainerStatus, Interruption, RuntimeError};
use skein_common::{
    instance::{
        DesiredState, InstancePhase,
        assignment::{Assignment, ReportedFacts},
    },
    routed::InstanceNetwork,
    service::{
        Mount, MountKind, MountOptions, ProcessOverrides, PullPolicy, RestartCondition, RestartPolicy,
    },
};

fn policy(condition: RestartCondition) -> RestartPolicy {
    RestartPolicy { condition, ..RestartPolicy::default() }
}

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn a_backoff_outlives_a_restart_of_the_agent() {
    let mut world = TestNode::running(RestartPolicy { delay: Some(seconds(5)), ..RestartPolicy::default() });
    world.exit(1, 1);
    world.settle();
    world.restart_agent(false);
    world.list();
    world.settle();
    assert_eq!(world.progress(1), (2, InstancePhase::Assigned));
    world.pass_time(seconds(5));
    assert_eq!(world.progress(1), (2, InstancePhase::Ready));
}

#[test]
fn unhealthy_container_is_stopped_even_if_it_recovers() {
    let mut world = TestNode::running(RestartPolicy::default());
    world.calls();
    let health = ContainerHealth::Unhealthy { output: String::new() };
    world.engine.faults.push(EngineFault::Stop(RuntimeError::Failed("try again".to_owned())));
    world.set_status(1, ContainerStatus::Running { health, started_at: world.now });
    world.settle();
    world.set_status(1, ContainerStatus::Running { health: ContainerHealth::Healthy, started_at: world.now });
    world.pass_time(seconds(1));
    assert_eq!(world.calls(), ["stop 3s", "stop 3s", "create 2", "start"]);
}

#[test]
fn interrupted_attempt_is_retried_and_not_counted_as_failure() {
    use Interruption::{Shutdown, Stopped};
    use RestartCondition::{Any, None, OnFailure};
    for (condition, interruption, exit_code, then) in [
        (OnFailure, Shutdown, 0, (2, InstancePhase::Ready)),
        (OnFailure, Stopped, 0, (2, InstancePhase::Ready)),
        (OnFailure, Shutdown, 255, (2, InstancePhase::Ready)),
        (Any, Shutdown, 143, (2, InstancePhase::Ready)),
        // The instance may not run twice, and it has not done its work.
        (None, Shutdown, 0, (1, InstancePhase::Failed)),
    ] {
        let mut world = TestNode::running(RestartPolicy { max_attempts: Some(0), ..policy(condition) });
        world.set_status(1, interrupted(exit_code, world.now, Some(interruption)));
        world.settle();
        let observed = world.observed(1);
        assert_eq!(world.progress(1), then, "{condition:?}, {interruption:?}, exit code {exit_code}");
        assert_eq!(observed.failed_attempts(), 0);
        assert_eq!((observed.restarts.total, observed.restarts.interrupted), (0, then.0 - 1));
        assert!(observed.message.contains(&interruption.to_string()), "{}", observed.message);
        // The next attempt exits on its own.
        if then.1 == InstancePhase::Ready {
            world.exit(1, 1);
            world.settle();
            assert_eq!(world.progress(1), (2, InstancePhase::Failed), "no restarts are allowed");
        }
    }
}

#[test]
fn reboots_restart_immediately_but_external_stops_back_off() {
    for (interruption, waits) in [(Interruption::Shutdown, false), (Interruption::Stopped, true)] {
        let mut world = TestNode::running(policy(RestartCondition::OnFailure));
        for _ in 0..3 {
            let now = world.now;
            if world.progress(1).1 == InstancePhase::Ready {
                world.set_status(1, interrupted(0, now, Some(interruption)));
                world.settle();
            }
        }
        assert_eq!(world.progress(1).1 == InstancePhase::Assigned, waits, "{interruption:?}");
        world.pass_time(seconds(10));
        assert_eq!(world.progress(1).1, InstancePhase::Ready, "{interruption:?}");
    }
}

#[test]
fn interruptions_stay_uncounted_after_agent_data_loss() {
    let mut world = TestNode::running(policy(RestartCondition::OnFailure));
    world.set_status(1, interrupted(0, world.now, Some(Interruption::Shutdown)));
    world.settle();
    let restarts = world.observed(1).restarts;
    world.lose_data();
    let known = ReportedFacts { restarts, ..ReportedFacts::default() };
    world.set(vec![Assignment {
        attempt: 2,
        known,
        ..assignment(1, DesiredState::Run, policy(RestartCondition::OnFailure))
    }]);
    world.settle();
    assert_eq!((world.progress(1).0, world.observed(1).failed_attempts()), (2, 0));
}

#[test]
fn oom_killed_child_does_not_fail_a_successful_process() {
    for (exit_code, then, message) in [
        (0, InstancePhase::Stopped, "exit code 0, after a child process ran out of memory"),
        (137, InstancePhase::Failed, "out of memory (exit code 137); gave up after 0 restarts"),
    ] {
        let mut world =
            TestNode::running(RestartPolicy { max_attempts: Some(0), ..policy(RestartCondition::OnFailure) });
        let status = ContainerStatus::Exited {
            exit_code,
            oom_killed: true,
            finished_at: world.now,
            message: String::new(),
            interruption: None,
        };
        world.set_status(1, status);
        world.settle();
        assert_eq!((world.progress(1).1, world.observed(1).message.as_str()), (then, message));
        assert_eq!(
            world.observed(1).reported_cause,
            Some(skein_common::instance::InstanceCause::OutOfMemory)
        );
        assert_eq!(world.state.oom_kills(crate::model::instance(1)), 1);
    }
}

#[test]
fn only_running_time_advances_the_restart_window() {
    let policy = RestartPolicy {
        delay: Some(seconds(5)),
        max_attempts: Some(2),
        window: seconds(5),
        ..RestartPolicy::default()
    };
    let mut world = TestNode::running(policy);
    for attempt in [2, 3] {
        world.exit(1, 1);
        world.settle();
        // The engine is also slow.
        world.engine.faults = vec![EngineFault::Create(RuntimeError::Unavailable("busy".to_owned())); 5];
        world.pass_time(seconds(9));
        assert_eq!(world.progress(1), (attempt, InstancePhase::Ready));
        let started_at = world.now;
        world.set_status(1, ContainerStatus::Running { health: ContainerHealth::Unchecked, started_at });
    }
    let mut lasting = world.clone();
    world.exit(1, 1);
    world.settle();
    assert_eq!(world.progress(1), (3, InstancePhase::Failed));

    // An attempt that outlives the window counts for nothing.
    lasting.pass_time(seconds(5));
    lasting.exit(1, 1);
    lasting.settle();
    assert_eq!(lasting.progress(1), (4, InstancePhase::Assigned));
}

#[test]
fn restart_reuses_the_same_image() {
    let mut world = TestNode::default();
    world.engine.image_id = "sha256:1".to_owned();
    world.set(vec![assignment(1, DesiredState::Run, RestartPolicy::default())]);
    world.settle();
    world.list();
    world.settle();
    // The name refers to another image now, or to none.
    world.engine.image_id = "sha256:2".to_owned();
    world.engine.images.clear();
    world.exit(1, 1);
    world.settle();
    world.restart_agent(false);
    world.list();
    world.settle();
    assert_eq!(world.progress(1), (2, InstancePhase::Ready));
    let images: Vec<_> = world.engine.containers.values().map(|each| each.image.as_str()).collect();
    assert_eq!(images, ["sha256:1", "sha256:1"]);
    // Another instance gets the image that the name refers to.
    world.engine.images.insert(crate::model::IMAGE.to_owned());
    world.set(vec![assignment(2, DesiredState::Run, RestartPolicy::default())]);
    world.settle();
    assert!(world.engine.containers.values().any(|each| each.image == "sha256:2"));
}

#[test]
fn rejected_instance_is_retried_while_masters_are_unreachable() {
    let rejected = || RuntimeError::Rejected("bind source path does not exist".to_owned());
    for fault in [EngineFault::Create(rejected()), EngineFault::Start(rejected())] {
        let mut world = TestNode::default();
        world.state.set_disconnected(true);
        world.engine.faults = vec![fault.clone(); 3];
        world.set(vec![assignment(1, DesiredState::Run, RestartPolicy::default())]);
        world.settle();
        for wait in [1, 2, 4] {
            assert!(world.progress(1).1 < InstancePhase::Running, "{fault:?}");
            assert_eq!(world.observed(1).message, "bind source path does not exist");
            assert_eq!(world.wake_at, Some(world.now + seconds(wait)), "{fault:?}");
            world.pass_time(seconds(wait));
        }
        assert_eq!(world.progress(1), (1, InstancePhase::Ready), "{fault:?}");
        assert_eq!(world.observed(1).message, "");
    }
}

#[test]
fn rejection_is_reported_as_soon_as_a_master_is_reachable() {
    let mut world = TestNode::default();
    world.state.set_disconnected(true);
    world.engine.faults = vec![EngineFault::Create(RuntimeError::Rejected("port 80 is taken".to_owned())); 9];
    world.set(vec![assignment(1, DesiredState::Run, RestartPolicy::default())]);
    world.settle();
    world.pass_time(seconds(8));
    assert!(world.progress(1).1 < InstancePhase::Running);
    world.state.set_disconnected(false);
    world.pass_time(seconds(5));
    assert_eq!(world.progress(1), (1, InstancePhase::Rejected));
}

#[test]
fn pull_is_retried_while_masters_are_unreachable() {
    for pull in [PullPolicy::ByTag, PullPolicy::Never] {
        let mut world = TestNode::default();
        world.state.set_disconnected(true);
        world.engine.images.clear();
        let missing =
            RuntimeError::Image { image: crate::model::IMAGE.to_owned(), reason: "no link".to_owned() };
        world.engine.faults = vec![EngineFault::Pull(missing); 20];
        let mut assignment = assignment(1, DesiredState::Run, RestartPolicy::default());
        assignment.container.pull = pull;
        world.set(vec![assignment]);
        world.settle();
        world.pass_time(seconds(600));
        assert!(world.progress(1).1 < InstancePhase::Running, "{pull:?}");
        // The image was loaded manually, or the network has recovered.
        world.engine.images.insert(crate::model::IMAGE.to_owned());
        world.engine.faults.clear();
        world.pass_time(seconds(60));
        assert_eq!(world.progress(1), (1, InstancePhase::Ready), "{pull:?}");
    }
}

#[test]
fn node_warning_is_reported_with_a_healthy_instance() {
    let mut world = TestNode::running(RestartPolicy::default());
    let service = assignment(1, DesiredState::Run, RestartPolicy::default()).service;
    for (warnings, message) in
        [(vec![(service, "port 80 is taken".to_owned())], "port 80 is taken"), (vec![], "")]
    {
        let warns = !warnings.is_empty();
        world.state.set_warnings(warnings.into_iter().collect());
        world.settle();
        let observed = world.observed(1);
        assert_eq!((observed.message.as_str(), observed.warns, observed.is_ready()), (message, warns, true));
    }
}

#[test]
fn a_container_at_an_address_that_the_node_lost_is_replaced() {
    for (condition, then) in [
        (RestartCondition::OnFailure, (2, InstancePhase::Ready)),
        (RestartCondition::None, (1, InstancePhase::Ready)),
    ] {
        let mut world = TestNode::running(policy(condition));
        let health = ContainerHealth::Unreachable { address: "10.0.0.5".parse().expect("an address") };
        world.set_status(1, ContainerStatus::Running { health, started_at: world.now });
        world.settle();
        assert_eq!(world.progress(1), then, "{condition:?}");
        assert_eq!(world.observed(1).failed_attempts(), 0);
    }
}

/// An agent that has restarted without a master. It has not listed its containers yet.
fn restarted(fenced: bool) -> (TestNode, Assignment) {
    let mut world = TestNode::running(RestartPolicy::default());
    let db = Assignment { fenced, ..assignment(1, DesiredState::Run, RestartPolicy::default()) };
    world.set(vec![db.clone()]);
    world.restart_agent(false);
    world.calls();
    (world, db)
}

fn starts_within_an_hour(world: &mut TestNode) -> bool {
    world.list();
    world.settle();
    world.pass_time(seconds(3600));
    world.calls().iter().any(|call| call == "start")
}

#[test]
fn fenced_instance_waits_for_its_assignment_after_a_boot() {
    for (fenced, has_moved) in [(true, true), (true, false), (false, false)] {
        let (mut world, db) = restarted(fenced);
        for container in world.engine.containers.values_mut() {
            container.status = interrupted(255, world.now, Some(Interruption::Shutdown));
        }
        // A session alone confirms nothing.
        world.state.begin_session(world.state.assignments().term()).unwrap();
        assert_eq!(starts_within_an_hour(&mut world), !fenced);
        assert_eq!(world.observed(1).message.contains("waiting for a master"), fenced);
        world.set(if has_moved { Vec::new() } else { vec![db] });
        assert_eq!(starts_within_an_hour(&mut world), fenced && !has_moved);
    }
}

#[test]
fn a_replaceable_instance_with_data_waits_briefly_for_a_master_after_a_boot() {
    for (has_data, is_removed) in [(true, false), (false, false), (true, true)] {
        let mut world = TestNode::running(RestartPolicy::default());
        let mut db =
            Assignment { replaceable: true, ..assignment(1, DesiredState::Run, RestartPolicy::default()) };
        let (source, target, options) = ("data".to_owned(), "/data".to_owned(), MountOptions::default());
        let mount = Mount { kind: MountKind::Volume, source, target, read_only: false, options };
        db.container.mounts.extend(has_data.then_some(mount));
        world.set(vec![db]);
        world.restart_agent(false);
        for container in world.engine.containers.values_mut() {
            container.status = interrupted(255, world.now, Some(Interruption::Shutdown));
        }
        world.calls();
        world.list();
        world.settle();
        world.pass_time(seconds(29));
        assert_eq!(world.calls().iter().any(|call| call == "start"), !has_data);
        if is_removed {
            world.state.note_removal();
        }
        assert_eq!(starts_within_an_hour(&mut world), has_data && !is_removed);
    }
}

#[test]
fn a_removed_node_stops_its_containers_and_keeps_them_stopped() {
    let mut world = TestNode::running(RestartPolicy::default());
    world.calls();
    world.state.note_removal();
    world.settle();
    world.restart_agent(false);
    assert!(!starts_within_an_hour(&mut world));
    let kept = Vec::from_iter(world.engine.containers.values().map(|one| one.status.is_running()));
    assert_eq!(kept, [false]);
}

#[test]
fn fenced_instance_that_outlived_the_agent_restarts_without_a_master() {
    let (mut world, _) = restarted(true);
    assert!(!starts_within_an_hour(&mut world));
    world.exit(1, 1);
    assert!(starts_within_an_hour(&mut world));
}

#[test]
fn a_command_that_only_the_masters_remember_does_not_run_again() {
    for (was_ready, expected) in [(true, InstancePhase::Failed), (false, InstancePhase::Ready)] {
        let mut world = TestNode::default();
        let known = ReportedFacts { was_ready, ..ReportedFacts::default() };
        world.set(vec![Assignment {
            known,
            ..assignment(1, DesiredState::Run, policy(RestartCondition::None))
        }]);
        world.settle();
        assert_eq!(world.progress(1), (1, expected));
    }
}

#[test]
fn only_failures_and_immediate_exits_increase_the_backoff() {
    for (ran, exit_code, streak) in [(60, 0, 1), (60, 1, 3), (5, 0, 3)] {
        let mut world = TestNode::running(policy(RestartCondition::Any));
        for _ in 0..3 {
            world.pass_time(seconds(ran));
            world.exit(1, exit_code);
            world.settle();
        }
        assert_eq!(world.observed(1).restarts.streak, streak, "exit code {exit_code} after {ran} s");
    }
}

#[test]
fn readiness_waits_for_hooks_only_if_they_can_reach_their_own_service() {
    let routed = InstanceNetwork::Routed([10, 0, 0, 2].into());
    for (network, volume_epoch, waits) in
        [(routed, Some(0), true), (routed, None, false), (InstanceNetwork::HostPorts, Some(0), false)]
    {
        let mut world = TestNode::default();
        let mut own = Assignment { network, ..assignment(1, DesiredState::Run, RestartPolicy::default()) };
        own.container.change_options(|options| {
            (options.post_start, options.project) = (
                vec![ProcessOverrides::default()],
                volume_epoch.map(|volume_epoch| skein_common::service::ProjectMembership { volume_epoch }),
            );
        });
        world.set(vec![own]);
        world.list();
        world.pass();
        while world.progress(1).1 < InstancePhase::Starting {
            world.step(0);
            world.pass();
        }
        let running = ContainerStatus::Running { health: ContainerHealth::Unchecked, started_at: world.now };
        world.engine.containers.values_mut().for_each(|one| one.status = running.clone());
        world.list();
        world.pass();
        assert_eq!(world.progress(1) == (1, InstancePhase::Starting), waits, "{network:?} {volume_epoch:?}");
        world.settle();
        assert_eq!(world.progress(1), (1, InstancePhase::Ready));
    }
}
