//! Jobs in deployments: their results, their dependents, and rollbacks while they run.

use skein_common::{
    ServiceId,
    node::{Availability, Liveness},
    service::{JobPhase, Mount, MountKind, MountOptions, RestartCondition},
};
use skein_master_state::workloads::lifecycle::StackAction;

use super::*;

const TTL: Option<Duration> = Some(Duration::from_secs(2));

pub(super) fn job(image: &str) -> ServiceSpec {
    let mut spec = service("job", image);
    spec.mode = ServiceMode::Job { completions: 1, parallelism: 0 };
    (spec.restart.condition, spec.job.backoff_limit) = (RestartCondition::OnFailure, 0);
    spec
}

fn release(migration: &str, web: &str) -> DeployStack {
    stack([job(migration), after("job", service("web", web))])
}

impl Test {
    fn node_of_web(&self) -> skein_common::NodeId {
        self.cluster.live(self.service("web").id)[0].node.unwrap()
    }

    pub(super) fn fail_job(&mut self) {
        self.cluster.settle();
        let instance = self.cluster.live(self.service("job").id)[0].id;
        self.cluster.report_exit(instance, InstancePhase::Failed, Some(1), "exit code 1");
        self.cluster.settle();
    }
}

#[test]
fn the_previous_version_is_maintained_while_its_successor_waits_for_a_failed_job() {
    let mut test = Test::deployed(release("v1", "v1"));
    assert_eq!([test.finish(release(BROKEN, "v2")), test.finish(release(BROKEN, "v3"))], [Failed; 2]);
    let drained = test.node_of_web();
    test.cluster.set_availability(drained, Availability::Drained);
    test.run(5);
    assert_ne!(test.node_of_web(), drained);
    test.cluster.set_availability(drained, Availability::Active);
    test.cluster.judge(test.node_of_web(), Liveness::Down);
    test.cluster.scale(test.service("web").id, 2);
    test.run(5);
    assert_eq!(test.running(), ["web=v1", "web=v1"]);
    assert_eq!(test.finish(release("v3", "v3")), Succeeded);
    assert_eq!(test.running(), ["web=v3"]);
}

#[test]
fn a_version_that_was_stopped_or_never_started_is_no_fallback() {
    let mut stopped = Test::deployed(release("v1", "v1"));
    stopped.control(StackAction::Stop);
    stopped.run(5);
    let mut new = Test::new();
    new.finish(release(BROKEN, "v1"));
    for mut test in [stopped, new] {
        assert_eq!(test.finish(release(BROKEN, "v2")), Failed);
        assert_eq!(test.running(), [""; 0]);
    }
}

#[test]
fn an_automatic_rollback_lets_a_migration_finish() {
    let as_step = |image| with_migration(service("api", image), image);
    for (before, migration) in
        [(job("v1"), job("v2")), (service("api", "v1"), job("v2")), (as_step("v1"), as_step("v2"))]
    {
        let mut test = Test::deployed(stack([before, service("web", "v1")]));
        let mut next = stack([migration, service("web", BROKEN)]);
        next.info.rollback_on_failure = true;
        test.deploy(next).unwrap();
        test.cluster.settle();
        let web = test.cluster.live(test.service("web").id)[0].id;
        test.cluster.report_exit(web, InstancePhase::Failed, Some(1), "exit code 1");
        test.cluster.settle();
        assert_eq!(test.judge.pass(&test.cluster.state, test.cluster.now, 0), []);
        let late = test.judge.pass(&test.cluster.state, test.cluster.now + Duration::from_hours(1), 0);
        assert!(
            late[0].verdict.rollback.is_none() && late[0].verdict.result.reason.contains("is still running")
        );
        test.run(60);
        assert_eq!(test.outcomes(), [Succeeded, Failed, Succeeded]);
    }
}

#[test]
fn a_deployment_stays_failed_when_its_failed_job_expires() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    let mut expiring = job(BROKEN);
    expiring.job.ttl_after_finished = TTL;
    // The rollout of web outlasts the TTL.
    assert_eq!(test.finish(stack([expiring, service("web", "v2")])), Failed);
    assert!(test.cluster.state.service_by_name("job").is_none());
}

#[test]
fn a_job_does_not_expire_while_a_service_depends_on_it() {
    let mut seed = job("seed");
    seed.job.ttl_after_finished = TTL;
    let mut test = Test::deployed(stack([seed.clone(), after("job", service("web", "v1"))]));
    test.cluster.update(test.service("web").id, after("job", service("web", "v2")));
    test.run(30);
    assert_eq!(test.running(), ["web=v2"]);
    assert_eq!(test.finish(stack([seed])), Succeeded);
    assert_eq!((test.runs.len(), test.cluster.state.services().count()), (1, 0));
}

#[test]
fn only_a_higher_limit_runs_a_failed_job_again() {
    let limited = |seconds| {
        let mut spec = job("v1");
        spec.job.active_deadline = Some(Duration::from_secs(seconds));
        stack([spec])
    };
    let mut test = Test::new();
    test.deploy(limited(30)).unwrap();
    test.fail_job();
    assert_eq!(
        [30, 20, 40, 50].map(|seconds| test.finish(limited(seconds))),
        [Failed, Failed, Succeeded, Succeeded]
    );
    assert_eq!(test.runs.len(), 1);
}

#[test]
fn a_run_that_a_user_started_does_not_fail_later_deployments() {
    let version = |image| stack([job("v1"), service("web", image)]);
    let mut test = Test::deployed(version("v1"));
    let id = test.service("job").id;
    test.cluster.accept(CommandKind::RunJob { id, expected: None, run: ServiceId::from_random(7) });
    test.fail_job();
    assert_eq!([BROKEN, "v2"].map(|image| test.finish(version(image))), [Failed, Succeeded]);
    assert_eq!(test.service("job").job.as_ref().unwrap().phase, JobPhase::Failed);
}

#[test]
fn a_deployment_does_not_wait_forever_for_the_lost_node_of_a_job() {
    let mut test = Test::new();
    test.deploy(stack([job("v1")])).unwrap();
    test.cluster.settle();
    let node = test.cluster.live(test.service("job").id)[0].node.unwrap();
    test.cluster.judge(node, Liveness::Down);
    test.run(5);
    assert_eq!(test.outcomes(), [InProgress]);
    test.cluster.pass(Duration::from_hours(1));
    test.run(1);
    assert!(test.latest().result.reason.contains("drain or remove the node"), "{:?}", test.latest().result);
}

#[test]
fn tuning_a_job_repeats_no_work() {
    let tuned = |parallelism| {
        stack([ServiceSpec { mode: ServiceMode::Job { completions: 3, parallelism }, ..job("v1") }])
    };
    let mut test = Test::new();
    test.deploy(tuned(1)).unwrap();
    test.run(1);
    assert_eq!([2, 3].map(|parallelism| test.finish(tuned(parallelism))), [Succeeded; 2]);
    assert_eq!(test.runs.len(), 3);
}

#[test]
fn an_automatic_rollback_lets_a_one_shot_finish() {
    let version = |migration, web| {
        let one_shot = ServiceSpec { mode: ServiceMode::Replicated { replicas: 1 }, ..job(migration) };
        super::rollbacks::with_rollback(stack([one_shot, service("web", web)]))
    };
    let mut test = Test::new();
    for (deploy, outcome) in [(version("v1", "v1"), Succeeded), (version("v2", BROKEN), InProgress)] {
        assert_eq!(test.finish(deploy), outcome);
        let instance = test.cluster.live(test.service("job").id)[0].id;
        test.cluster.report_exit(instance, InstancePhase::Stopped, Some(0), "");
        test.run(60);
    }
    assert_eq!(test.outcomes(), [Succeeded, Failed, Succeeded]);
}

#[test]
fn the_runs_of_a_schedule_share_a_volume_that_is_named_after_the_service() {
    for (level, is_shared) in [(FeatureLevel::NEWEST, true), (FeatureLevel::FOURTH, false)] {
        let (mut test, mut spec) = (Test::at(level), rollbacks::yearly(false));
        spec.container.mounts.push(Mount {
            kind: MountKind::Volume,
            source: "{{.Service.Name}}-{{.Instance.Name}}".to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            options: MountOptions::default(),
        });
        let id = test.cluster.create(spec);
        test.cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
        let run = ServiceId::from_random(test.cluster.bits());
        test.cluster.accept(CommandKind::RunJob { id, expected: None, run });
        let source = &test.cluster.state.service(run).unwrap().spec.container.mounts[0].source;
        assert_eq!(source == "job-job.{{.Instance.Slot}}", is_shared, "{source}");
    }
}

#[test]
fn an_expired_job_runs_again_only_if_it_has_changed_or_failed() {
    let expiring = |image| {
        let mut spec = job(image);
        spec.job.ttl_after_finished = TTL;
        spec
    };
    let mut test = Test::new();
    let outcomes = ["v1", "v1", "v1", "v2", "v1", BROKEN, BROKEN].map(|image| {
        let outcome = test.finish(stack([expiring(image), service("web", "v1")]));
        assert!(test.cluster.state.service_by_name("job").is_none());
        outcome
    });
    assert_eq!(outcomes[..5], [Succeeded; 5]);
    assert_eq!(test.runs, ["v1", "v2", "v1", BROKEN, BROKEN]);

    let mut alone = Test::deployed(stack([expiring("v1")]));
    alone.finish(stack([expiring("v1")]));
    assert_eq!(alone.runs.len(), 2, "the stack was gone");

    let (mut old, release) =
        (Test::at(FeatureLevel::FOURTH), || stack([expiring("v1"), service("web", "v1")]));
    old.finish(release());
    old.cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
    old.finish(release());
    old.finish(release());
    assert_eq!(old.runs.len(), 3, "a stack from version 0.4 keeps its behavior");
}
