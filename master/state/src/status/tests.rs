//! One row for each state of a service.

use std::time::Duration;

use skein_common::{
    InstanceId,
    instance::{InstancePhase, OUT_OF_MEMORY},
    node::Liveness,
    service::{PortPublishing, RestartCondition},
};

use super::*;
use crate::testing::{Cluster, publishing, spec};

type Event = fn(&mut Cluster, InstanceId);

fn running(port: Option<u16>) -> (Cluster, InstanceId) {
    let (mut cluster, mut web) =
        (Cluster::new(1), publishing(spec("web"), 80, PortPublishing::Ingress { port }));
    web.restart.condition = RestartCondition::None;
    let service = cluster.create(web);
    cluster.settle();
    let instance = cluster.live(service)[0].id;
    (cluster, instance)
}

/// After a reboot, the next container never passes its health check.
fn start_unhealthy(cluster: &mut Cluster, id: InstanceId) {
    cluster.report_change(id, |one| {
        (one.progress.attempt, one.progress.phase, one.restarts.interrupted) = (2, InstancePhase::Running, 1);
        (one.warns, one.message) = (true, "unhealthy".to_owned());
    });
}

fn status(cluster: &Cluster) -> ServiceStatus {
    ServiceStatus::of(&cluster.state, cluster.state.service_by_name("web").unwrap())
}

#[test]
fn a_service_is_unavailable_unless_it_is_ready_or_has_nothing_to_do() {
    use RunState::{Completed, Exited, Failing, Idle, Ready, Unknown};
    let succeed: Event = |c, id| c.report_exit(id, InstancePhase::Stopped, Some(0), "exit code 0");
    #[rustfmt::skip]
    let rows: [(Option<u16>, Event, RunState, &str); 10] = [
        (None, |_, _| {}, Ready, ""),
        (None, succeed, Completed, ""),
        (Some(80), succeed, Exited, "web.1: exit code 0"),
        (None, |c, id| c.report_exit(id, InstancePhase::Failed, Some(3), "exit code 3"), Exited, "web.1: exit code 3"),
        (None, |c, id| c.report_crash(id, "exit code 1", Duration::ZERO), Failing, "web.1: exit code 1"),
        (None, |c, id| c.report_change(id, |one| one.has_closed_route = true), Failing, ""),
        (None, start_unhealthy, Failing, "web.1: unhealthy"),
        (None, |c, _| c.judge(c.node("n1"), Liveness::Unknown), Unknown, "web.1: its node is not responding"),
        (None, |c, _| c.judge(c.node("n1"), Liveness::Down), Unknown, "web.1: its node is down"),
        (None, |c, id| c.scale(c.state.instance(id).unwrap().service, 0), Idle, ""),
    ];
    for (port, event, state, cause) in rows {
        let (mut cluster, id) = running(port);
        event(&mut cluster, id);
        let (found, is_down) = (status(&cluster), matches!(state, Exited | Failing | Unknown));
        assert_eq!((found.state, found.message.split(';').next()), (state, Some(cause)));
        assert_eq!(
            (found.is_unavailable(cluster.now), found.missing(cluster.now)),
            (is_down, is_down.into()),
            "{found:?}"
        );
    }
}

#[test]
fn a_start_in_a_crash_loop_is_neither_a_recovery_nor_another_oom_kill() {
    let ((mut cluster, id), backoff) = (running(None), Duration::from_mins(5));
    for _ in 0..20 {
        cluster.report_crash(id, OUT_OF_MEMORY, backoff);
        let killed = cluster.state.time();
        cluster.pass(backoff);
        cluster.run_agents();
        assert_eq!(status(&cluster).last_oom_kill, Some(killed));
    }
    let found = status(&cluster);
    assert!(found.is_unavailable(cluster.now) && !found.is_unavailable(cluster.now + backoff));
}

#[test]
fn a_further_replica_of_a_crashing_version_is_no_recovery() {
    let (mut cluster, id) = running(None);
    let service = cluster.state.instance(id).unwrap().service;
    cluster.scale(service, 2);
    cluster.settle();
    (0..3).for_each(|_| cluster.report_crash(id, "exit code 1", Duration::ZERO));
    let found = status(&cluster);
    assert!(found.is_unavailable(cluster.now) && !found.is_unavailable(cluster.now + Duration::from_mins(1)));
}

#[test]
fn only_the_cause_of_an_exit_makes_it_an_oom_kill() {
    let (mut cluster, id) = running(None);
    cluster.report_crash(id, "unhealthy: the cache is out of memory", Duration::ZERO);
    assert_eq!(status(&cluster).last_oom_kill, None);
    cluster.report_change(id, |one| {
        one.progress.attempt += 1;
        one.reported_cause = Some(skein_common::instance::InstanceCause::OutOfMemory);
    });
    assert_eq!(status(&cluster).last_oom_kill, Some(cluster.state.time()));
}

#[test]
fn later_transitions_do_not_make_an_old_oom_kill_recent() {
    let (mut cluster, id) = running(None);
    cluster.report_crash(id, OUT_OF_MEMORY, Duration::ZERO);
    let killed = cluster.state.time();
    cluster.run_agents();
    for _ in 0..20 {
        cluster.pass(Duration::from_hours(1));
        cluster.report_change(id, |one| one.readiness.0 += 1);
        assert!(status(&cluster).last_oom_kill.is_none_or(|at| at == killed));
    }
}
