//! Tests the start order of dependent services, and that it applies only to the first instances.

use std::{sync::Arc, time::Duration};

use skein_common::{
    InstanceId, ServiceId,
    instance::InstancePhase,
    node::Liveness,
    service::{Dependency, DependencyCondition, RestartCondition, ServiceMode, ServiceSpec},
};
use skein_master_state::{CommandKind, Rejection, invariant};

use crate::testing::{Cluster, Planning, replicated, spec, with_image};

fn after(mut spec: ServiceSpec, others: &[(&str, DependencyCondition)]) -> ServiceSpec {
    let dependency = |(service, condition): &(&str, DependencyCondition)| Dependency {
        service: (*service).to_owned(),
        condition: *condition,
    };
    spec.depends_on = others.iter().map(dependency).collect();
    spec
}

fn job(name: &str) -> ServiceSpec {
    let mut spec = ServiceSpec { mode: ServiceMode::Job { completions: 1, parallelism: 0 }, ..spec(name) };
    spec.restart.condition = RestartCondition::OnFailure;
    spec
}

fn reasons(cluster: &Cluster, service: ServiceId) -> Vec<String> {
    cluster.live(service).iter().map(|instance| instance.explanation.clone()).collect()
}

fn report(cluster: &mut Cluster, service: ServiceId, phase: InstancePhase, exit_code: Option<i64>) {
    let all: Vec<InstanceId> = cluster.live(service).iter().map(|instance| instance.id).collect();
    all.into_iter().for_each(|id| cluster.report_exit(id, phase, exit_code, ""));
    cluster.plan_out();
    assert_eq!(invariant::check(&cluster.state), []);
}

fn is_placed(cluster: &Cluster, service: ServiceId) -> bool {
    let live = cluster.live(service);
    !live.is_empty() && live.iter().all(|instance| instance.node.is_some())
}

use DependencyCondition::{CompletedSuccessfully, Healthy, Started};

#[test]
fn first_instances_wait_for_dependencies() {
    let mut cluster = Cluster::new(2);
    let web =
        cluster.create(after(replicated("web", 2), &[("db", Healthy), ("migrate", CompletedSuccessfully)]));
    let app = cluster.create(after(replicated("app", 1), &[("db", Started)]));
    cluster.plan_out();
    let both = "waiting for db, which does not exist and migrate, which does not exist";
    assert_eq!(reasons(&cluster, web), [both, both]);
    let db = cluster.create(replicated("db", 1));
    let migrate = cluster.create(after(job("migrate"), &[("db", Healthy)]));
    cluster.plan_out();
    assert_eq!(reasons(&cluster, app), ["waiting for db to start"]);
    assert_eq!(reasons(&cluster, migrate), ["waiting for db to be healthy"]);
    report(&mut cluster, db, InstancePhase::Running, None);
    assert!(is_placed(&cluster, app), "{:?}", reasons(&cluster, app));
    assert!(!is_placed(&cluster, migrate));
    report(&mut cluster, db, InstancePhase::Ready, None);
    assert!(is_placed(&cluster, migrate));
    let one = "waiting for migrate to complete";
    assert_eq!(reasons(&cluster, web), [one, one]);
    report(&mut cluster, migrate, InstancePhase::Stopped, Some(0));
    assert!(is_placed(&cluster, web));
    assert!(!cluster.state.service(web).is_some_and(|service| service.is_waiting()));
}

#[test]
fn in_a_project_a_dependency_that_has_failed_has_started() {
    let mut cluster = Cluster::new(1);
    let mut init = replicated("init", 1);
    init.restart.condition = RestartCondition::None;
    init.container.change_options(|options| options.project = Some(Default::default()));
    let init = cluster.create(init);
    let web = cluster.create(after(replicated("web", 1), &[("init", Started)]));
    cluster.plan_out();
    assert!(!is_placed(&cluster, web));
    report(&mut cluster, init, InstancePhase::Failed, Some(1));
    assert!(is_placed(&cluster, web), "{:?}", reasons(&cluster, web));
}

#[test]
fn an_optional_dependency_is_awaited_until_it_fails() {
    for (mut other, condition) in [(replicated("cache", 1), Healthy), (job("cache"), CompletedSuccessfully)] {
        let mut cluster = Cluster::new(1);
        (other.restart.condition, other.job.backoff_limit) =
            (RestartCondition::None, if other.mode.is_job() { 0 } else { other.job.backoff_limit });
        let other = cluster.create(other);
        let mut web = after(replicated("web", 1), &[("cache", condition)]);
        web.set_optional_dependencies(&["cache".to_owned()]);
        let web = cluster.create(web);
        let strict = cluster.create(after(replicated("strict", 1), &[("cache", condition)]));
        cluster.plan_out();
        assert!(!is_placed(&cluster, web));
        report(&mut cluster, other, InstancePhase::Failed, Some(1));
        assert!(is_placed(&cluster, web) && !is_placed(&cluster, strict), "{:?}", reasons(&cluster, web));
    }
}

#[test]
fn dependencies_block_only_the_initial_start() {
    let mut cluster = Cluster::new(2);
    let db = cluster.create(replicated("db", 1));
    let web = cluster.create(after(replicated("web", 2), &[("db", Healthy)]));
    cluster.settle();
    assert!(is_placed(&cluster, web));
    // Both lose their node. db has no other node for now, but web is rescheduled immediately.
    cluster.accept(CommandKind::DeleteService { id: db, expected: None });
    cluster.judge(cluster.node("n1"), Liveness::Down);
    cluster.scale(web, 4);
    cluster.plan_out();
    assert!(is_placed(&cluster, web), "{:?}", reasons(&cluster, web));
}

/// A typical deployment: the job that migrates the tables runs again, and the new web waits for it while the old one
/// continues.
#[test]
fn each_generation_waits_for_dependencies_again() {
    let mut cluster = Cluster::new(2);
    let migrate = cluster.create(job("migrate"));
    let web = cluster.create(after(replicated("web", 2), &[("migrate", CompletedSuccessfully)]));
    cluster.settle();
    report(&mut cluster, migrate, InstancePhase::Stopped, Some(0));
    cluster.settle();
    cluster.update(migrate, with_image(job("migrate"), "skein-sample:2"));
    let waits = |name| {
        let mut spec = after(replicated("web", 2), &[(name, CompletedSuccessfully)]);
        spec.update.set_monitor(Duration::ZERO);
        spec
    };
    cluster.update(web, with_image(waits("migrate"), "skein-sample:2"));
    cluster.settle();
    let generations = |cluster: &Cluster| -> Vec<_> {
        cluster.live(web).iter().map(|i| (i.generation.0, i.observed.progress.phase)).collect()
    };
    assert_eq!(generations(&cluster), [(1, InstancePhase::Ready), (1, InstancePhase::Ready)]);
    report(&mut cluster, migrate, InstancePhase::Stopped, Some(0));
    cluster.settle();
    assert_eq!(generations(&cluster), [(2, InstancePhase::Ready), (2, InstancePhase::Ready)]);
    // A rollback waits for nothing.
    cluster.update(migrate, with_image(job("migrate"), "skein-sample:3"));
    cluster.update(web, with_image(waits("migrate"), "skein-sample:3"));
    cluster.settle();
    let control = skein_common::service::rollout::RolloutControl::Undo { to: None };
    cluster.accept(CommandKind::ControlRollout { id: web, expected: None, control });
    assert!(!cluster.state.service(web).is_some_and(|service| service.is_waiting()));
}

#[test]
fn dependency_cycles_are_rejected() {
    let mut cluster = Cluster::new(1);
    cluster.create(after(spec("a"), &[("b", Started)]));
    cluster.create(after(spec("b"), &[("c", Started)]));
    let id = ServiceId::from_random(77);
    for (name, on) in [("c", "a"), ("c", "b")] {
        let kind = CommandKind::CreateService { id, spec: Arc::new(after(spec(name), &[(on, Started)])) };
        let outcome = cluster.apply(kind).outcome;
        let Err(Rejection::Invalid { violations }) = outcome else { panic!("{outcome:?}") };
        assert_eq!(violations[0].field, "spec.depends_on[0].service");
        assert!(violations[0].description.contains("dependency cycle"));
    }
    let kind = CommandKind::CreateService { id, spec: Arc::new(after(spec("c"), &[("c", Started)])) };
    assert!(matches!(cluster.apply(kind).outcome, Err(Rejection::Invalid { .. })));
    cluster.create(after(spec("c"), &[("d", Started)]));
}

#[test]
fn job_deadline_starts_when_dependencies_are_met() {
    let mut cluster = Cluster::new(1);
    let db = cluster.create(replicated("db", 1));
    let mut spec = after(job("sum"), &[("db", Healthy)]);
    spec.job.active_deadline = Some(std::time::Duration::from_secs(10));
    let sum = cluster.create(spec);
    cluster.plan_out();
    cluster.pass(std::time::Duration::from_secs(60));
    cluster.plan_out();
    assert_eq!(reasons(&cluster, sum), ["waiting for db to be healthy"]);
    report(&mut cluster, db, InstancePhase::Ready, None);
    let started = cluster.state.service(sum).and_then(|s| s.job.clone()).map(|run| run.started_at);
    assert_eq!(started, Some(cluster.now));
    assert!(is_placed(&cluster, sum));
}
