//! Readiness as deployments see it: one row for each state of a service.

use skein_common::{
    ServiceId,
    instance::InstancePhase,
    node::Liveness,
    service::{
        AutoscalePolicy, Dependency, DependencyCondition, FailureAction, RestartCondition, ServiceMode,
        ServiceSpec, UpdatePolicy, rollout::RolloutControl,
    },
};
use skein_master_state::{CommandKind, command::AgentInstanceReport};

use super::{DeploymentStatus, ObstacleCause, for_deployment, readiness};
use crate::testing::{Cluster, Planning, global, replicated, reserving, with_image};

fn of(cluster: &Cluster, service: ServiceId) -> (DeploymentStatus, Option<ObstacleCause>, String) {
    let service = cluster.state.service(service).expect("the service is there");
    let readiness = readiness(&cluster.state, service);
    let standing = readiness.deployment_status();
    let obstacle = readiness.obstacle;
    (standing, obstacle.as_ref().map(|one| one.cause), obstacle.map(|one| one.message).unwrap_or_default())
}

fn look(cluster: &Cluster, service: ServiceId) -> (DeploymentStatus, Option<ObstacleCause>) {
    let (standing, cause, _) = of(cluster, service);
    (standing, cause)
}

const HEALTHY: (DeploymentStatus, Option<ObstacleCause>) = (DeploymentStatus::Healthy, None);

/// Lets time pass until the planner has nothing more to wait for.
fn roll(cluster: &mut Cluster) {
    for _ in 0..100 {
        cluster.settle();
        match cluster.plan().wake_at {
            Some(later) if later > cluster.now => cluster.now = later,
            _ => return,
        }
    }
}

fn updating(replicas: u32, update: UpdatePolicy) -> ServiceSpec {
    ServiceSpec { update, ..replicated("web", replicas) }
}

/// The instance of the new generation that was placed first fails.
fn fail_one(cluster: &mut Cluster, service: ServiceId) {
    cluster.plan_out();
    cluster.run_agents();
    cluster.plan_out();
    let generation = cluster.state.service(service).expect("known").generation;
    let live = cluster.live(service);
    let victim = live.iter().find(|one| one.generation == generation && one.node.is_some()).expect("one");
    cluster.report_exit(victim.id, InstancePhase::Failed, Some(3), "exit code 3");
}

#[test]
fn a_new_service_is_healthy_when_all_its_instances_are_ready() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(replicated("web", 2));
    let none = (
        DeploymentStatus::Converging,
        Some(ObstacleCause::InstancesNotReady),
        "0 of 2 instances are ready".to_owned(),
    );
    assert_eq!(of(&cluster, service), none, "nothing has been planned yet");
    cluster.settle();
    assert_eq!(look(&cluster, service), HEALTHY);
    let first = cluster.live(service)[0].id;
    cluster.report_exit(first, InstancePhase::Failed, Some(1), "exit code 1");
    let (standing, cause, message) = of(&cluster, service);
    assert_eq!((standing, cause), (DeploymentStatus::Converging, Some(ObstacleCause::InstancesNotReady)));
    assert_eq!(message, "1 of 2 instances are ready; web.1: exit code 1");
    cluster.scale(service, 0);
    cluster.settle();
    assert_eq!(look(&cluster, service), HEALTHY, "a service at rest");
    cluster.accept(CommandKind::DeleteService { id: service, expected: None });
    if let Some(service) = cluster.state.service(service) {
        assert_eq!(readiness(&cluster.state, service).deployment_status(), DeploymentStatus::Converging);
    }
}

#[test]
fn a_rollout_is_healthy_when_it_is_complete() {
    let mut cluster = Cluster::new(2);
    let spec = updating(3, UpdatePolicy::default());
    let service = cluster.create(spec.clone());
    cluster.settle();
    cluster.update(service, with_image(spec, "sample:2"));
    cluster.plan_out();
    assert_eq!(look(&cluster, service), (DeploymentStatus::Converging, Some(ObstacleCause::RollingOut)));
    roll(&mut cluster);
    assert_eq!(look(&cluster, service), HEALTHY);
    let control = RolloutControl::Undo { to: None };
    cluster.accept(CommandKind::ControlRollout { id: service, expected: None, control });
    assert_eq!(look(&cluster, service), (DeploymentStatus::Converging, Some(ObstacleCause::RollingBack)));
    roll(&mut cluster);
    assert_eq!(look(&cluster, service), HEALTHY, "a user asked for the earlier spec");
}

#[test]
fn automatic_rollback_is_a_failure_until_the_next_user_change() {
    let mut cluster = Cluster::new(2);
    let update = UpdatePolicy { failure_action: FailureAction::Rollback, ..UpdatePolicy::default() };
    let service = cluster.create(updating(2, update));
    cluster.settle();
    cluster.update(service, with_image(updating(2, update), "sample:2"));
    fail_one(&mut cluster, service);
    roll(&mut cluster);
    let (standing, cause, message) = of(&cluster, service);
    assert_eq!((standing, cause), (DeploymentStatus::Failed, Some(ObstacleCause::RolledBack)));
    assert_eq!(message, "the last rollout failed and was rolled back: slot 1 failed: exit code 3");
    cluster.pass(std::time::Duration::from_secs(1));
    cluster.scale(service, 3);
    cluster.settle();
    assert_eq!(look(&cluster, service), HEALTHY, "three instances are what the user asked for last");
}

#[test]
fn paused_and_canary_rollouts_report_their_status() {
    let mut cluster = Cluster::new(2);
    for (update, fails, expected) in [
        (UpdatePolicy::default(), true, (DeploymentStatus::Failed, Some(ObstacleCause::RolloutPaused))),
        (
            UpdatePolicy { canary: 1, ..UpdatePolicy::default() },
            false,
            (DeploymentStatus::AwaitingPromotion, Some(ObstacleCause::AwaitingPromotion)),
        ),
    ] {
        let name = if fails { "paused" } else { "canary" };
        let spec = ServiceSpec { name: name.to_owned(), ..updating(2, update) };
        let service = cluster.create(spec.clone());
        cluster.settle();
        cluster.update(service, with_image(spec, "sample:2"));
        if fails {
            fail_one(&mut cluster, service);
        }
        roll(&mut cluster);
        assert_eq!(look(&cluster, service), expected, "{name}");
    }
}

#[test]
fn exhausted_restarts_fail_the_deployment() {
    let mut cluster = Cluster::new(1);
    let mut spec = replicated("web", 1);
    spec.restart.max_attempts = Some(0);
    let service = cluster.create(spec);
    cluster.settle();
    let mut failed = cluster.live(service)[0].observed.clone();
    failed.progress.phase = InstancePhase::Failed;
    failed.container_id = "c1".to_owned();
    failed.message = "exit code 1".to_owned();
    let instance = cluster.live(service)[0].clone();
    let news = skein_common::instance::ReportedStatus::Observed(failed);
    let report = AgentInstanceReport { node: instance.node.expect("placed"), instance: instance.id, news };
    cluster.accept(CommandKind::Observe { reports: vec![report] });
    roll(&mut cluster);
    let (standing, cause, message) = of(&cluster, service);
    assert_eq!((standing, cause), (DeploymentStatus::Failed, Some(ObstacleCause::RestartsExhausted)));
    assert_eq!(message, "web.1 has reached its restart limit: exit code 1");
}

#[test]
fn readiness_of_jobs_and_their_dependents() {
    let mut cluster = Cluster::new(1);
    let mut migrate = ServiceSpec {
        name: "migrate".to_owned(),
        mode: ServiceMode::Job { completions: 1, parallelism: 0 },
        ..replicated("migrate", 1)
    };
    migrate.job.backoff_limit = 0;
    migrate.restart.condition = RestartCondition::OnFailure;
    let migrate = cluster.create(migrate);
    let mut web = replicated("web", 1);
    let condition = DependencyCondition::CompletedSuccessfully;
    web.depends_on = vec![Dependency { service: "migrate".to_owned(), condition }];
    let web = cluster.create(web);
    cluster.plan_out();
    assert_eq!(look(&cluster, migrate), (DeploymentStatus::Converging, Some(ObstacleCause::JobRunning)));
    assert_eq!(
        look(&cluster, web),
        (DeploymentStatus::Converging, Some(ObstacleCause::WaitingForDependencies))
    );
    let instance = cluster.live(migrate)[0].id;
    cluster.report_exit(instance, InstancePhase::Failed, Some(1), "exit code 1");
    cluster.plan_out();
    assert_eq!(look(&cluster, migrate), (DeploymentStatus::Failed, Some(ObstacleCause::JobFailed)));
    assert_eq!(look(&cluster, web), (DeploymentStatus::Failed, Some(ObstacleCause::DependencyFailed)));
    cluster.accept(CommandKind::RunJob { id: migrate, expected: None, run: ServiceId::from_random(7) });
    cluster.plan_out();
    let instance = cluster.live(migrate)[0].id;
    cluster.report_exit(instance, InstancePhase::Stopped, Some(0), "");
    cluster.settle();
    assert_eq!(look(&cluster, migrate), HEALTHY);
    assert_eq!(look(&cluster, web), HEALTHY);
}

#[test]
fn a_global_service_does_not_wait_for_nodes_that_are_down() {
    let mut cluster = Cluster::new(3);
    let service = cluster.create(global("every"));
    let none = (
        DeploymentStatus::Converging,
        Some(ObstacleCause::InstancesNotReady),
        "0 of 3 instances are ready".to_owned(),
    );
    assert_eq!(of(&cluster, service), none, "nothing has been planned yet");
    cluster.settle();
    assert_eq!(look(&cluster, service), HEALTHY);
    let gone = cluster.node("n3");
    cluster.judge(gone, Liveness::Down);
    assert_eq!(look(&cluster, service), HEALTHY);
}

#[test]
fn replicas_that_only_the_autoscaler_wants_may_wait_for_capacity() {
    let mut cluster = Cluster::new(1);
    // Two replicas fit.
    let scaled = |given| ServiceSpec {
        autoscale: Some(Box::new(AutoscalePolicy::new(9))),
        ..reserving(replicated("web", given), 1_500, 0)
    };
    let web = cluster.create(scaled(4));
    let deployed = |cluster: &Cluster| {
        for_deployment(&cluster.state, cluster.state.service(web).unwrap()).deployment_status()
    };
    // A later spec changes what the user has requested, but not the count.
    for (given, expected) in [(3, DeploymentStatus::Converging), (1, DeploymentStatus::Healthy)] {
        cluster.update(web, scaled(given));
        cluster.settle();
        assert_eq!((deployed(&cluster), cluster.state.pending().count()), (expected, 2));
        assert_eq!(look(&cluster, web).0, DeploymentStatus::Converging);
    }
    cluster.scale(web, 5);
    cluster.settle();
    assert_eq!(deployed(&cluster), DeploymentStatus::Converging);
}
