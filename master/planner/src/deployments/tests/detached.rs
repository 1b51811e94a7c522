//! Tests what follows `up -d`, which returns while the masters still monitor its rollouts.

use skein_common::service::{
    RestartCondition,
    rollout::{RolloutControl, RolloutPhase},
};

use super::*;

fn up(web: &str, worker: &str) -> DeployStack {
    let mut deploy = stack([("web", web), ("worker", worker)].map(|(name, image)| {
        let mut spec = service(name, image);
        spec.container.change_options(|options| options.project = Some(Default::default()));
        spec
    }));
    deploy.info.monitor = Some(Duration::ZERO);
    deploy
}

fn server(image: &str, port: Option<u16>) -> DeployStack {
    let mut deploy = up(image, "v1");
    let web = ServiceSpec::clone(&deploy.services[0]);
    let mut web = publishing(web, 80, PortPublishing::Ingress { port });
    (web.mode, web.restart.condition) =
        (ServiceMode::Replicated { replicas: 3 }, RestartCondition::OnFailure);
    deploy.services[0] = Arc::new(web);
    deploy
}

impl Test {
    /// The first of three replicas has exited with 0 in a rollout.
    fn after_a_clean_exit(port: Option<u16>) -> Self {
        let mut test = Self::deployed(server("v1", port));
        test.deploy(server("v2", port)).unwrap();
        test.run(1);
        let live = test.cluster.live(test.service("web").id);
        let new = live.iter().find(|one| test.cluster.state.is_current(one)).unwrap().id;
        test.cluster.report_exit(new, InstancePhase::Stopped, Some(0), "");
        test.run(60);
        test
    }

    /// The second deployment has been ready for this long.
    fn updated(deploy: DeployStack, seconds: u32) -> Self {
        let mut test = Self::deployed(up("v1", "v1"));
        test.deploy(deploy).unwrap();
        test.run(seconds);
        test
    }

    fn crash(&mut self, name: &str) {
        let instance = self.cluster.live(self.service(name).id)[0].id;
        self.cluster.report_crash(instance, "exit code 1", Duration::ZERO);
        self.cluster.plan_out();
    }

    fn phase(&self, name: &str) -> RolloutPhase {
        self.service(name).rollout.as_ref().unwrap().phase
    }

    fn target(&self) -> u64 {
        self.cluster.state.stack_rollback_target(STACK).unwrap().number
    }
}

#[test]
fn a_deployment_that_was_reported_as_ready_stays_a_target() {
    let mut waiting = up("v2", "v1");
    waiting.info.monitor = None;
    for (second, seconds, target) in
        [(up("v2", "v1"), 2, 2), (up("v2", "v1"), 0, 1), (up("v2", BROKEN), 2, 1), (waiting, 2, 1)]
    {
        let mut test = Test::updated(second, seconds);
        assert_eq!(test.outcomes(), [Succeeded, InProgress]);
        assert_eq!((test.finish(up("v3", "v1")), test.target()), (Succeeded, target));
    }
}

#[test]
fn the_removal_of_a_ready_service_does_not_supersede_its_deployment() {
    let mut test = Test::updated(up("v2", "v1"), 2);
    let id = test.service("worker").id;
    test.cluster.accept(CommandKind::DeleteService { id, expected: None });
    test.run(10);
    assert_eq!(test.outcomes(), [Succeeded; 2]);
}

#[test]
fn a_crash_in_the_rest_of_the_monitoring_withdraws_the_success() {
    let mut test = Test::updated(up("v2", "v1"), 2);
    test.deploy(up("v2", "v2")).unwrap();
    assert_eq!(test.target(), 2);
    test.crash("web");
    assert_eq!((test.outcomes()[1], test.target()), (Failed, 1));
}

#[test]
fn a_withdrawn_version_leaves_the_deployments_that_omitted_it() {
    let mut test = Test::updated(up("v2", "v1"), 2);
    let mut worker = DeployStack { prune: false, ..up("v2", "v2") };
    worker.services.remove(0);
    test.deploy(worker).unwrap();
    let recorded = |test: &Test| test.latest().services[1].spec.container.image.clone();
    assert_eq!(recorded(&test), "v2");
    test.crash("web");
    assert_eq!(recorded(&test), "v1");
}

#[test]
fn up_does_not_resume_a_server_that_exits_with_zero() {
    let mut test = Test::after_a_clean_exit(Some(8080));
    assert_eq!((test.finish(server("v2", Some(8080))), test.phase("web")), (Failed, RolloutPhase::Paused));
    assert_eq!(test.running(), ["web=v1", "web=v1", "worker=v1"]);
}

#[test]
fn a_worker_that_exits_with_zero_does_not_replace_those_that_run() {
    let test = Test::after_a_clean_exit(None);
    assert_eq!((test.outcomes()[1], test.phase("web")), (Failed, RolloutPhase::Paused));
    assert_eq!(test.running(), ["web=v1", "web=v1", "worker=v1"]);
}

#[test]
fn up_resumes_a_failed_rollout_once_its_instances_have_recovered() {
    let mut test = Test::updated(up("v2", "v1"), 2);
    test.crash("web");
    test.run(2);
    assert_eq!((test.finish(up("v2", "v1")), test.phase("web")), (Failed, RolloutPhase::Paused));
    assert_eq!((test.finish(up("v2", "v1")), test.phase("web")), (Succeeded, RolloutPhase::Completed));
}

#[test]
fn up_resumes_neither_a_version_that_keeps_failing_nor_the_pause_of_a_user() {
    let mut test = Test::updated(up(BROKEN, "v1"), 60);
    test.deploy(up(BROKEN, "v1")).unwrap();
    assert_eq!(test.phase("web"), RolloutPhase::Paused);

    let mut test = Test::updated(up("v2", "v1"), 2);
    let (id, control) = (test.service("web").id, RolloutControl::Pause);
    test.cluster.accept(CommandKind::ControlRollout { id, expected: None, control });
    test.run(60);
    test.deploy(up("v2", "v1")).unwrap();
    assert_eq!(test.phase("web"), RolloutPhase::Paused);
}
