//! What counts as a lack of progress.

use skein_common::{
    VolumeTaskId,
    instance::{InstanceCause, InstancePhase, Slot},
    service::FailureAction,
};
use skein_master_state::storage::volume_tasks::{
    RestoreWork, TaskStep, VolumeTask, VolumeUpdate, VolumeWork,
};

use super::{jobs::job, *};
use crate::testing::{GIB, reserving};

fn impatient(mut spec: ServiceSpec) -> ServiceSpec {
    spec.update.progress_deadline = Duration::from_secs(10);
    spec
}

#[test]
fn a_delay_may_exceed_the_progress_deadline() {
    let version = |image| {
        let mut spec = impatient(service("web", image));
        (spec.mode, spec.update.delay) = (ServiceMode::Replicated { replicas: 2 }, Duration::from_secs(30));
        stack([spec])
    };
    assert_eq!(Test::deployed(version("v1")).finish(version("v2")), Succeeded);
}

#[test]
fn a_grace_period_may_exceed_the_progress_deadline() {
    let version = |image| {
        let mut spec = impatient(service("web", image));
        spec.container.stop_grace = Duration::from_mins(5);
        stack([spec])
    };
    let mut test = Test::deployed(version("v1"));
    test.deploy(version("v2")).unwrap();
    test.cluster.plan_out();
    test.cluster.pass(Duration::from_mins(4));
    test.run(60);
    assert_eq!(test.outcomes(), [Succeeded; 2]);
}

#[test]
fn a_rollout_that_continues_without_progress_fails_its_deployment() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    let mut spec = impatient(service("web", "v2"));
    spec.update.failure_action = FailureAction::Continue;
    spec.placement.constraints = vec!["node.labels.gpu == yes".parse().unwrap()];
    assert_eq!(test.finish(stack([spec])), Failed);
}

#[test]
fn a_job_without_a_node_fails_its_deployment() {
    for mode in [job("v1").mode, ServiceMode::GlobalJob] {
        let mut spec = ServiceSpec { mode, ..impatient(job("v1")) };
        spec.placement.constraints = vec!["node.labels.gpu == yes".parse().unwrap()];
        assert_eq!(Test::new().finish(stack([spec])), Failed, "{mode:?}");
    }
}

#[test]
fn a_job_may_wait_for_its_turn_beyond_the_progress_deadline() {
    let large = |spec| reserving(spec, 100, 6 * GIB);
    let web = large(ServiceSpec { mode: ServiceMode::Replicated { replicas: 2 }, ..service("web", "v1") });
    let mut test = Test::deployed(stack([web.clone()]));
    assert_eq!(test.finish(stack([web, large(impatient(job("v1")))])), InProgress);
}

#[test]
fn a_predecessor_that_cannot_be_stopped_fails_the_deployment() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    let old = test.cluster.live(test.service("web").id)[0].id;
    test.deploy(stack([service("web", "v2")])).unwrap();
    test.cluster.plan_out();
    let steps = [(0, InstanceCause::Stalled), (60, InstanceCause::Other), (1, InstanceCause::Stalled)];
    let [early, patient, failed] = steps.map(|(seconds, cause)| {
        test.cluster.pass(Duration::from_secs(seconds));
        test.cluster.report_change(old, |observed| {
            (observed.progress.phase, observed.reported_cause) = (InstancePhase::Stopping, Some(cause));
        });
        test.judge.pass(&test.cluster.state, test.cluster.now, 0).pop().map(|draft| draft.verdict.result)
    });
    assert_eq!((early, patient), (None, None));
    assert!(failed.is_some_and(|one| one.outcome == Failed && one.reason.contains("cannot be stopped")));
}

#[test]
fn a_client_need_not_wait_for_an_unchanged_service_whose_node_is_lost() {
    let db = |image| {
        let mut db = service("db", image);
        db.container.mounts = crate::data_placement::tests::project("db", &["rows"]).container.mounts;
        stack([db])
    };
    let mut test = Test::deployed(db("v1"));
    let node = test.cluster.live(test.latest().services[0].id)[0].node.unwrap();
    test.cluster.judge(node, skein_common::node::Liveness::Down);
    for (image, expected) in [("v1", Some(Duration::ZERO)), ("v2", None), ("v2", None)] {
        assert_eq!(test.finish(db(image)), InProgress);
        let state = &test.cluster.state;
        let deployment = state.deployment(STACK, test.latest().number).unwrap();
        assert_eq!(progress(state, deployment, test.cluster.now).next().unwrap().startup_period, expected);
    }
}

#[test]
fn a_rollout_that_waits_for_a_paused_node_fails_its_deployment() {
    let db = |image| {
        let mut db = impatient(service("db", image));
        db.container.mounts = crate::data_placement::tests::project("db", &["rows"]).container.mounts;
        stack([db])
    };
    let mut test = Test::deployed(db("v1"));
    let old = test.cluster.live(test.latest().services[0].id)[0].clone();
    test.cluster.set_availability(old.node.unwrap(), skein_common::node::Availability::Paused);
    assert_eq!(test.finish(db("v2")), Failed);
    assert!(test.latest().result.reason.contains("accepts no new instances"));
    assert!(test.cluster.state.instance(old.id).unwrap().is_ready());
}

#[test]
fn a_restore_may_exceed_the_progress_deadline() {
    for mut test in [Test::new(), Test::deployed(stack([service("db", "v1")]))] {
        let mut spec = impatient(service("db", "v2"));
        spec.placement.constraints = vec!["node.labels.gpu == yes".parse().unwrap()];
        test.deploy(stack([spec])).unwrap();
        let restore = RestoreWork {
            service: test.service("db").id,
            slot: Slot::Number(1),
            backup: None,
            volumes: Vec::new(),
            path: String::new(),
            lost: None,
            saves_first: false,
        };
        let task = VolumeTask {
            id: VolumeTaskId::from_random(1),
            version: 1,
            work: VolumeWork::Restore(restore),
            target: "db.1".to_owned(),
            stack: STACK.to_owned(),
            node: test.cluster.node("n1"),
            step: TaskStep::Queued,
            attempts: 0,
            created_at: test.cluster.now,
            deadline: test.cluster.now + Duration::from_secs(30),
            problem: String::new(),
        };
        let (sequence, task) = (test.cluster.state.volume_tasks().sequence, Some(Arc::new(task)));
        test.cluster.accept(CommandKind::VolumeTask(VolumeUpdate { sequence, task, effects: Vec::new() }));
        test.run(35);
        assert_eq!(test.latest().result.outcome, InProgress);
        test.run(60);
        assert_eq!(test.latest().result.outcome, Failed);
    }
}
