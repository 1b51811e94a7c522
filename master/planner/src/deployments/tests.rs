//! Tests deployments from the command to their outcome, with the planner and agents that run every instance.

mod completions;
mod containers;
mod deadlines;
mod detached;
mod jobs;
mod lifecycle;
mod partial;
mod reverts;
mod rollbacks;
mod rotations;
mod traffic;

use std::time::Duration;

use skein_common::{
    ClusterId,
    config::{ConfigMount, ConfigSpec},
    instance::InstancePhase,
    service::{
        AutoscaleMetric, AutoscalePolicy, Dependency, DependencyCondition, PortPublishing, PreStartStep,
        Route, STACK_LABEL, ServiceMode, ServiceSpec,
    },
};
use skein_master_state::{
    CommandKind, FeatureLevel, Rejection, invariant,
    state::Service,
    workloads::deployments::{
        DeploymentOutcome::{Failed, InProgress, Succeeded, Superseded},
        KEPT_DEPLOYMENTS,
    },
};

use super::*;
use crate::testing::{Cluster, Planning, publishing, spec, with_image};

const STACK: &str = "shop";
/// Containers of this image exit with an error.
const BROKEN: &str = "broken";

fn service(name: &str, image: &str) -> ServiceSpec {
    let labels = [(STACK_LABEL.to_owned(), STACK.to_owned())].into();
    ServiceSpec { labels, ..with_image(spec(name), image) }
}

fn with_migration(mut spec: ServiceSpec, image: &str) -> ServiceSpec {
    spec.pre_start = vec![PreStartStep { image: image.to_owned(), ..PreStartStep::default() }];
    spec
}

fn after(dependency: &str, mut spec: ServiceSpec) -> ServiceSpec {
    let condition = DependencyCondition::Healthy;
    spec.depends_on = vec![Dependency { service: dependency.to_owned(), condition }];
    spec
}

fn config(name: &str) -> Arc<ConfigSpec> {
    Arc::new(ConfigSpec { name: name.to_owned(), labels: service(name, "").labels, content: vec![1].into() })
}

fn mounting(config: &str, mut spec: ServiceSpec) -> ServiceSpec {
    let (config, target) = (config.to_owned(), String::new());
    let mount =
        ConfigMount { config, id: None, target, uid: 0, gid: 0, mode: None, template: false, secret: false };
    spec.container.configs.push(mount);
    spec
}

fn stack<const N: usize>(services: [ServiceSpec; N]) -> DeployStack {
    let services = services.map(Arc::new).to_vec();
    DeployStack { stack: STACK.to_owned(), services, prune: true, ..DeployStack::default() }
}

struct Test {
    cluster: Cluster,
    judge: DeploymentJudge,
    /// The images of the jobs and steps that have run.
    runs: Vec<String>,
}

impl Test {
    fn new() -> Self {
        Self::at(FeatureLevel::NEWEST)
    }

    fn at(level: FeatureLevel) -> Self {
        let mut cluster = Cluster::unformed(2);
        let id = ClusterId::from_random(1);
        cluster.accept(CommandKind::FormCluster { id, level, routed: false });
        Self { cluster, judge: DeploymentJudge::default(), runs: Vec::new() }
    }

    fn deployed(deploy: DeployStack) -> Self {
        let mut test = Self::new();
        assert_eq!(test.finish(deploy), Succeeded);
        test
    }

    fn deploy(&mut self, deploy: DeployStack) -> Result<(), Rejection> {
        let deploy = Arc::new(DeployStack { id_seed: self.cluster.bits(), ..deploy });
        self.cluster.apply(CommandKind::DeployStack(deploy)).outcome.map(drop)
    }

    /// Deploys, and returns the outcome after a minute.
    fn finish(&mut self, deploy: DeployStack) -> DeploymentOutcome {
        self.deploy(deploy).unwrap();
        let number = self.latest().number;
        self.run(60);
        self.cluster.state.deployment(STACK, number).unwrap().result.outcome
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.cluster.settle();
            self.end_containers();
            self.cluster.plan_out();
            let seed = self.cluster.bits();
            for draft in self.judge.pass(&self.cluster.state, self.cluster.now, seed) {
                self.cluster.accept(CommandKind::ConcludeDeployment(Arc::new(draft.verdict)));
            }
            assert_eq!(invariant::check(&self.cluster.state), []);
            self.cluster.pass(Duration::from_secs(1));
        }
    }

    fn end_containers(&mut self) {
        let state = self.cluster.state.clone();
        for instance in state.instances().filter(|one| one.is_live() && one.is_ready()) {
            let spec = state.spec_of(instance).unwrap();
            self.runs.extend(spec.mode.is_job().then(|| spec.container.image.clone()));
            if spec.container.image == BROKEN {
                self.cluster.report_exit(instance.id, InstancePhase::Failed, Some(1), "exit code 1");
            } else if spec.mode.is_job() {
                self.cluster.report_exit(instance.id, InstancePhase::Stopped, Some(0), "");
            }
        }
    }

    fn latest(&self) -> &Deployment {
        self.cluster.state.deployments(STACK).last().unwrap()
    }

    fn outcomes(&self) -> Vec<DeploymentOutcome> {
        self.cluster.state.deployments(STACK).iter().map(|one| one.result.outcome).collect()
    }

    fn service(&self, name: &str) -> &Service {
        self.cluster.state.service_by_name(name).unwrap()
    }

    /// `service=image` for each ready instance.
    fn running(&self) -> Vec<String> {
        let state = &self.cluster.state;
        let ready = state.instances().filter(|one| one.is_live() && one.is_ready());
        let specs = ready.filter_map(|one| state.spec_of(one));
        let mut all: Vec<_> = specs.map(|spec| format!("{}={}", spec.name, spec.container.image)).collect();
        all.sort();
        all
    }
}

#[test]
fn a_rejected_deployment_changes_nothing() {
    let port = |name| publishing(service(name, "v2"), 80, PortPublishing::Ingress { port: Some(8080) });
    let mut test = Test::deployed(stack([service("a", "v1"), service("old", "v1")]));
    for (services, cause) in [
        ([port("a"), port("b")], "8080"),
        ([after("b", service("a", "v2")), after("a", service("b", "v2"))], "services[1].depends_on"),
        ([service("a", "v2"), mounting("missing", service("b", "v2"))], "missing"),
        ([service("a", "v2"), service("a", "v3")], "listed twice"),
    ] {
        let rejection =
            test.deploy(DeployStack { configs: vec![config("new")], ..stack(services) }).unwrap_err();
        assert!(rejection.to_string().contains(cause), "{rejection}");
        test.run(10);
        assert_eq!(
            (test.running(), test.outcomes()),
            (vec!["a=v1".into(), "old=v1".into()], vec![Succeeded])
        );
        assert_eq!(test.cluster.state.configs().count(), 0);
    }
}

#[test]
fn only_the_final_state_must_be_valid() {
    let mut test = Test::deployed(stack([after("b", service("a", "v1")), service("b", "v1")]));
    assert_eq!(test.finish(stack([after("a", service("b", "v2")), service("a", "v2")])), Succeeded);
    // Services that share a port must trust the same proxies.
    let routed = |name: &str, proxies: &[&str]| {
        let mut spec = publishing(service(name, "v3"), 80, PortPublishing::Ingress { port: None });
        spec.routes.push(Route::new(format!("{name}.example"), "/", 80));
        spec.balance.proxy_from = proxies.iter().map(|range| range.parse().unwrap()).collect();
        spec
    };
    for proxies in [&[][..], &["10.0.0.0/8"]] {
        assert_eq!(test.finish(stack([routed("a", proxies), routed("b", proxies)])), Succeeded);
    }
}

#[test]
fn a_deployment_is_superseded_only_by_a_change_to_its_services() {
    let part = |spec| DeployStack { prune: false, ..stack([spec]) };
    let mut test = Test::new();
    for spec in [service("a", "v1"), service("b", "v1"), service("a", "v2")] {
        test.deploy(part(spec)).unwrap();
    }
    assert_eq!(test.outcomes(), [Superseded, InProgress, InProgress]);
    test.cluster.update(test.service("b").id, service("b", "by-hand"));
    test.run(60);
    assert_eq!(test.outcomes(), [Superseded, Superseded, Succeeded]);
}

#[test]
fn a_new_service_that_keeps_exiting_fails_its_deployment() {
    let mut test = Test::new();
    test.deploy(stack([service("a", "v1"), service("b", BROKEN)])).unwrap();
    test.run(200);
    assert_eq!(test.outcomes(), [Failed]);
    assert!(test.latest().result.reason.starts_with("b: b.1 keeps exiting"), "{:?}", test.latest().result);
    assert_eq!(test.latest().result.failures[0].log_source, "b.1");
}

/// As with `compose up -d`, nothing is monitored.
#[test]
fn a_dependency_that_keeps_crashing_ends_the_wait_and_the_next_one() {
    for condition in [DependencyCondition::Healthy, DependencyCondition::Started] {
        let (mut test, mut web) = (Test::new(), after("db", service("web", "v1")));
        web.depends_on[0].condition = condition;
        let mut up = stack([web, service("db", "v1")]);
        up.info.monitor = Some(Duration::ZERO);
        test.deploy(up.clone()).unwrap();
        test.cluster.plan_out();
        let db = test.cluster.live(test.service("db").id)[0].id;
        test.cluster.report(db, InstancePhase::Running);
        test.cluster.plan_out();
        for _ in 0..3 {
            assert_eq!(test.judge.pass(&test.cluster.state, test.cluster.now, 0), []);
            test.cluster.report_crash(db, "exit code 1", Duration::from_mins(5));
        }
        for _ in 0..2 {
            let verdict = test.judge.pass(&test.cluster.state, test.cluster.now, 0).remove(0).verdict;
            assert_eq!(verdict.result.reason, "db: db.1 keeps exiting: exit code 1");
            test.cluster.accept(CommandKind::ConcludeDeployment(Arc::new(verdict)));
            test.deploy(up.clone()).unwrap();
        }
    }
}

#[test]
fn a_failed_migration_is_reported_before_its_dependents() {
    let mut test = Test::new();
    let api = with_migration(service("api", "v1"), BROKEN);
    assert_eq!(test.finish(stack([after("api", service("web", "v1")), api])), Failed);
    let causes = test.latest().result.failures.iter().map(|one| (one.service.as_str(), one.cause.as_str()));
    assert_eq!(Vec::from_iter(causes), [("api", "PreStartFailed"), ("web", "DependencyFailed")]);
}

#[test]
fn a_service_at_zero_is_judged_by_running_it() {
    let asleep = |image| {
        let policy =
            AutoscalePolicy { min: 0, ..AutoscalePolicy::new(3) }.with(AutoscaleMetric::Requests, 10);
        let mut spec = publishing(service("web", image), 80, PortPublishing::Ingress { port: None });
        spec.mode = ServiceMode::Replicated { replicas: 0 };
        ServiceSpec { autoscale: Some(Box::new(policy)), ..spec }
    };
    let mut test = Test::deployed(stack([asleep("v1")]));
    assert_eq!(test.finish(stack([asleep(BROKEN)])), Failed);
}

#[test]
fn the_history_is_bounded_and_keeps_what_a_rollback_needs() {
    let version = |name: &str, image| DeployStack {
        configs: vec![config(name)],
        ..stack([mounting(name, service("web", image))])
    };
    let mut test = Test::deployed(version("good", "v1"));
    for number in 0..2 * KEPT_DEPLOYMENTS {
        assert_eq!(test.finish(version(&format!("bad-{number}"), BROKEN)), Failed);
    }
    let state = &test.cluster.state;
    assert_eq!(state.deployments(STACK).len(), KEPT_DEPLOYMENTS);
    assert_eq!(state.stack_rollback_target(STACK).unwrap().number, 1);
    assert!(state.config_by_name("good").is_some() && state.config_by_name("bad-0").is_none());

    test.cluster.accept(CommandKind::DeleteService { id: test.service("web").id, expected: None });
    assert_eq!(test.outcomes(), []);
}

#[test]
fn a_path_that_no_node_has_ends_the_wait() {
    let mut test = Test::new();
    test.deploy(stack([service("web", "v1")])).unwrap();
    let cause = "bind source path does not exist: /srv/typo";
    for expected in [InProgress, Failed] {
        test.cluster.pass(Duration::from_secs(10));
        test.cluster.plan_out();
        let instance = test.cluster.live(test.service("web").id).remove(0);
        test.cluster.report_exit(instance.id, InstancePhase::Rejected, None, cause);
        test.cluster.plan_out();
        let verdicts = test.judge.pass(&test.cluster.state, test.cluster.now, 0);
        let result = verdicts.first().map(|draft| draft.verdict.result.clone()).unwrap_or_default();
        assert_eq!(
            (result.outcome, result.failures.iter().any(|one| one.message.ends_with(cause))),
            (expected, expected == Failed)
        );
    }
}

#[test]
fn a_config_that_no_deployment_created_is_not_pruned() {
    let mut test =
        Test::deployed(DeployStack { configs: vec![config("listed")], ..stack([service("web", "v1")]) });
    test.cluster.accept(CommandKind::CreateConfig {
        id: skein_common::ConfigId::from_random(9),
        spec: config("manual"),
    });
    test.finish(stack([service("web", "v2")]));
    assert_eq!(
        ["listed", "manual"].map(|name| test.cluster.state.config_by_name(name).is_some()),
        [false, true]
    );
}

#[test]
fn a_migration_may_take_longer_than_the_progress_deadline() {
    for mut test in [Test::new(), Test::deployed(stack([service("web", "web:1")]))] {
        test.deploy(stack([with_migration(service("web", "web:2"), "migrate")])).unwrap();
        test.cluster.settle();
        test.cluster.pass(Duration::from_mins(15));
        test.end_containers();
        for _ in 0..5 {
            test.cluster.step();
            assert!(test.judge.pass(&test.cluster.state, test.cluster.now, 1).is_empty());
        }
        test.run(60);
        assert_eq!(test.latest().result.outcome, Succeeded);
    }
}
