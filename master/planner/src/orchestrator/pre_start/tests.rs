//! Tests when `pre_start` steps and one-off commands run, and what serves in the meantime.

use std::{sync::Arc, time::Duration};

use skein_common::{
    ClusterId, ServiceId,
    instance::{Instance, InstancePhase},
    node::{Availability, Liveness},
    service::{
        COMMAND_RETENTION, Dependency, DependencyCondition, FailureAction, Mount, MountKind, MountOptions,
        PortPublishing, PreStartStep, RESTARTED_LABEL, ServiceSpec, rollout::RolloutControl,
    },
};
use skein_master_state::{
    CommandKind, FeatureLevel, invariant,
    status::{RunState, ServiceStatus},
};

use crate::{
    orchestrator::readiness::readiness,
    testing::{Cluster, Planning, publishing, replicated, with_image},
};

fn version(number: u32) -> ServiceSpec {
    let mut spec = with_image(replicated("web", 2), &format!("web:{number}"));
    spec.update.set_monitor(Duration::ZERO);
    let mut step = PreStartStep::default();
    step.process.command = vec!["migrate".to_owned()];
    spec.pre_start = vec![step];
    publishing(spec, 80, PortPublishing::Ingress { port: Some(80) })
}

struct Test {
    cluster: Cluster,
    web: ServiceId,
}

impl Test {
    fn new(spec: ServiceSpec) -> Self {
        let mut cluster = Cluster::new(3);
        Self { web: cluster.create(spec), cluster }
    }

    fn deployed() -> Self {
        let mut test = Self::new(version(1));
        test.exit(0);
        test
    }

    fn update(&mut self, spec: ServiceSpec) {
        self.cluster.update(self.web, spec);
    }

    fn control(&mut self, control: RolloutControl) {
        self.cluster.accept(CommandKind::ControlRollout { id: self.web, expected: None, control });
    }

    fn commands(&self) -> Vec<Arc<Instance>> {
        self.cluster.state.runs_of(self.web).flat_map(|run| self.cluster.live(run.id)).collect()
    }

    fn command(&mut self) -> Arc<Instance> {
        self.cluster.settle();
        let mut all = self.commands();
        assert_eq!(all.len(), 1);
        all.remove(0)
    }

    /// Ends the only command that runs, and returns its image.
    fn exit(&mut self, code: i64) -> String {
        let command = self.command();
        let image = self.cluster.state.spec_of(&command).unwrap().container.image.clone();
        let phase = if code == 0 { InstancePhase::Stopped } else { InstancePhase::Failed };
        self.cluster.report_exit(command.id, phase, Some(code), "");
        self.cluster.settle();
        image
    }

    /// Checks the generations of the ready instances, and the service's obstacle.
    #[track_caller]
    fn expect(&mut self, generations: &[u64], cause: &str) {
        self.cluster.settle();
        let state = &self.cluster.state;
        assert_eq!(invariant::check(state), []);
        let live = self.cluster.live(self.web);
        let ready: Vec<_> = live.iter().filter(|one| one.is_ready()).map(|one| one.generation.0).collect();
        let obstacle = readiness(state, state.service(self.web).unwrap()).obstacle;
        assert_eq!((&ready[..], obstacle.map_or("", |one| one.cause.name())), (generations, cause));
    }
}

#[test]
fn steps_run_in_order_after_the_dependencies() {
    let mut spec = version(1);
    spec.pre_start.push(PreStartStep { image: "tools".to_owned(), ..Default::default() });
    spec.depends_on = vec![Dependency { service: "db".to_owned(), condition: DependencyCondition::Healthy }];
    let mut test = Test::new(spec);
    test.expect(&[], "WaitingForDependencies");
    assert_eq!(test.commands(), []);
    test.cluster.create(replicated("db", 1));
    assert_eq!(test.exit(0), "web:1");
    test.expect(&[], "PreStartRunning");
    assert_eq!(test.exit(0), "tools");
    test.expect(&[1, 1], "");
    test.cluster.pass(COMMAND_RETENTION);
    test.expect(&[1, 1], "");
    assert_eq!(test.cluster.state.runs_of(test.web).count(), 0);
}

#[test]
fn the_previous_generation_is_maintained_until_a_retry_succeeds() {
    let mut test = Test::deployed();
    test.update(version(2));
    assert_eq!(test.exit(1), "web:2");
    test.cluster.pass(COMMAND_RETENTION * 2);
    let nodes: Vec<_> = test.cluster.live(test.web).iter().filter_map(|one| one.node).collect();
    test.cluster.judge(nodes[0], Liveness::Down);
    test.cluster.set_availability(nodes[1], Availability::Drained);
    test.expect(&[1, 1], "PreStartFailed");
    assert!(test.cluster.live(test.web).iter().all(|one| !nodes.contains(&one.node.unwrap())));
    test.control(RolloutControl::Resume);
    test.exit(1);
    test.update(version(2));
    test.exit(0);
    test.expect(&[2, 2], "");
}

#[test]
fn a_generation_whose_step_failed_never_starts() {
    let mut test = Test::new(version(1));
    test.exit(1);
    let mut restarted = version(1);
    restarted.update.failure_action = FailureAction::Rollback;
    restarted.container.labels.insert(RESTARTED_LABEL.to_owned(), "now".to_owned());
    test.update(restarted);
    test.exit(1);
    test.expect(&[], "PreStartFailed");
    test.update(version(3));
    test.exit(0);
    test.expect(&[3, 3], "");
}

#[test]
fn restarts_scaling_and_rollbacks_skip_the_steps() {
    let mut test = Test::deployed();
    let mut restarted = version(1);
    restarted.container.labels.insert(RESTARTED_LABEL.to_owned(), "now".to_owned());
    test.update(restarted);
    test.cluster.scale(test.web, 3);
    test.expect(&[2, 2, 2], "");
    let mut failing = version(2);
    failing.update.failure_action = FailureAction::Rollback;
    test.update(failing);
    test.exit(1);
    test.expect(&[2, 2], "RolledBack");
    assert_eq!(test.commands(), []);
}

#[test]
fn plans_of_two_leaders_start_a_step_once() {
    let mut test = Test::new(version(1));
    let [first, second, late] = [(); 3].map(|()| test.cluster.plan().plan);
    test.cluster.apply_plan(first);
    test.cluster.apply_plan(second);
    test.exit(0);
    test.cluster.apply_plan(late);
    assert_eq!(test.cluster.state.runs_of(test.web).count(), 1);
}

#[test]
fn a_superseded_step_stops_before_the_next_one_starts() {
    let mut test = Test::new(version(1));
    test.command();
    test.update(version(2));
    test.cluster.plan_out();
    assert_eq!(test.commands(), []);
    assert_eq!(test.exit(0), "web:2");
}

#[test]
fn a_step_runs_again_when_its_node_is_lost() {
    let mut test = Test::new(version(1));
    let node = test.command().node.unwrap();
    test.cluster.judge(node, Liveness::Down);
    test.exit(0);
    test.expect(&[1, 1], "");
}

#[test]
fn commands_use_the_volumes_of_the_first_replica() {
    let mut spec = version(1);
    spec.placement.max_replicas_per_node = Some(1);
    let (source, target) = ("{{.Service.Name}}-data".to_owned(), "/data".to_owned());
    spec.container.mounts.push(Mount {
        kind: MountKind::Volume,
        source,
        target,
        read_only: false,
        options: MountOptions::default(),
    });
    let mut test = Test::new(spec);
    let node = test.command().node;
    test.cluster.set_availability(node.unwrap(), Availability::Paused);
    test.exit(0);
    test.expect(&[1], "InstancesNotReady");
    test.cluster.set_availability(node.unwrap(), Availability::Active);
    test.expect(&[1, 1], "");
    let run = ServiceId::from_random(7);
    test.cluster.accept(CommandKind::RunOneOff { id: test.web, run, one_off: Arc::default() });
    assert_eq!([test.command().node, test.cluster.live(test.web)[0].node], [node, node]);
    let job = &test.cluster.state.service(run).unwrap().spec;
    assert_eq!((job.container.mounts[0].source.as_str(), job.ports.len()), ("web-data", 0));
    test.exit(3);
    assert!(test.cluster.state.service(run).is_some(), "its log is kept");
    test.expect(&[1, 1], "");
    test.cluster.accept(CommandKind::DeleteService { id: test.web, expected: None });
    test.cluster.settle();
    assert_eq!(test.cluster.state.services().count(), 0);
}

#[test]
fn a_first_generation_whose_step_failed_is_no_fallback() {
    let mut test = Test::new(version(1));
    test.cluster.accept(CommandKind::FormCluster {
        id: ClusterId::from_random(1),
        level: FeatureLevel::NEWEST,
        routed: false,
    });
    test.exit(1);
    let mut monitored = version(2);
    monitored.update.monitor = Duration::from_hours(1);
    test.update(monitored);
    test.exit(0);
    test.update(version(3));
    test.exit(1);
    test.cluster.judge(test.cluster.live(test.web)[0].node.unwrap(), Liveness::Down);
    test.expect(&[2, 2], "PreStartFailed");
}

#[test]
fn a_drain_leaves_a_command_whose_start_is_not_reported_yet() {
    let mut test = Test::deployed();
    let run = ServiceId::from_random(7);
    test.cluster.accept(CommandKind::RunOneOff { id: test.web, run, one_off: Arc::default() });
    test.cluster.plan_out();
    let command = test.commands().remove(0);
    test.cluster.set_availability(command.node.unwrap(), Availability::Drained);
    test.cluster.plan_out();
    assert_eq!(test.commands(), [command]);
}

#[test]
fn a_new_service_is_failing_once_its_step_has_failed() {
    let mut test = Test::new(version(1));
    let state = |test: &Test| {
        ServiceStatus::of(&test.cluster.state, test.cluster.state.service(test.web).unwrap()).state
    };
    test.command();
    assert_eq!(state(&test), RunState::Pending);
    test.exit(1);
    assert_eq!(state(&test), RunState::Failing);
}
