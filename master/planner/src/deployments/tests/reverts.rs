//! What runs after a user or the masters have abandoned a release.

use skein_common::{ServiceId, service::RESTARTED_LABEL};
use skein_master_state::workloads::lifecycle::StackAction;

use super::{
    jobs::job,
    lifecycle::start,
    rollbacks::{with_rollback, yearly},
    *,
};

fn with_canary(image: &str) -> DeployStack {
    let mut spec = service("web", image);
    (spec.mode, spec.update.canary) = (ServiceMode::Replicated { replicas: 2 }, 1);
    stack([spec])
}

#[test]
fn a_waiting_run_does_not_start_with_the_abandoned_release() {
    let version = |migration, image| {
        let bill = ServiceSpec { name: "bill".to_owned(), ..with_image(yearly(false), image) };
        stack([job(migration), after("job", bill)])
    };
    let mut test = Test::deployed(version("migrate", "v1"));
    assert_eq!(test.finish(version(BROKEN, "v2")), Failed);
    let id = test.service("bill").id;
    test.cluster.accept(CommandKind::RunJob { id, expected: None, run: ServiceId::from_random(7) });
    test.run(5);
    test.runs.clear();
    assert_eq!(test.roll_back(), Succeeded);
    assert_eq!(test.runs, ["v1"]);
}

#[test]
fn a_rollback_undoes_the_failed_repetition_of_a_job() {
    let (mut test, mut again) = (Test::deployed(stack([job("v1"), service("web", "v1")])), job("v1"));
    again.container.labels.insert(RESTARTED_LABEL.to_owned(), "1".to_owned());
    test.deploy(stack([again, service("web", "v2")])).unwrap();
    test.fail_job();
    test.run(60);
    assert_eq!((test.roll_back(), test.runs.len()), (Succeeded, 1));
}

#[test]
fn only_a_manual_rollback_leaves_a_release_that_was_deployed_again() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    test.finish(stack([service("web", "v2")]));
    test.deploy(stack([service("web", "v2")])).unwrap();
    let automatic = rollback::after_failure(&test.cluster.state, test.latest(), 0).unwrap();
    assert_eq!(automatic.info.restores, Some(2));
    assert_eq!(test.roll_back(), Succeeded);
    assert_eq!(test.running(), ["web=v1"]);
}

#[test]
fn a_rollback_returns_to_a_release_that_was_repaired_by_hand() {
    let version = |web, worker| stack([service("web", web), service("worker", worker)]);
    let mut test = Test::deployed(version("v1", "v1"));
    assert_eq!(test.finish(version("v2", BROKEN)), Failed);
    test.cluster.update(test.service("worker").id, service("worker", "fixed"));
    test.run(60);
    assert_eq!(test.finish(with_rollback(version("v2", BROKEN))), Failed);
    assert_eq!(test.running(), ["web=v2", "worker=fixed"]);
}

#[test]
fn deploying_the_previous_version_removes_a_canary() {
    let mut test = Test::deployed(with_canary("v1"));
    assert_eq!(["v2", "v1"].map(|image| test.finish(with_canary(image))), [InProgress, Succeeded]);
    assert_eq!(test.running(), ["web=v1", "web=v1"]);
}

#[test]
fn a_waiting_canary_returns_after_a_stop() {
    let mut test = Test::deployed(with_canary("v1"));
    test.finish(with_canary("v2"));
    for action in [StackAction::Stop, start(false)] {
        test.control(action);
        test.run(30);
    }
    assert_eq!(test.running(), ["web=v1", "web=v2"]);
}

#[test]
fn a_lost_canary_does_not_take_the_only_slot() {
    let mut test = Test::deployed(with_canary("v1"));
    test.finish(with_canary("v2"));
    for replicas in [0, 1] {
        test.cluster.scale(test.service("web").id, replicas);
        test.run(30);
    }
    assert!(test.service("web").rollout.as_ref().unwrap().is_waiting_for_user());
}

#[test]
fn a_service_rollback_keeps_a_schedule_suspended() {
    let mut test = Test::deployed(stack([yearly(false)]));
    test.finish(stack([with_image(yearly(false), "v2")]));
    let id = test.service("job").id;
    test.cluster.accept(CommandKind::ControlSchedule { id, expected: None, suspend: true });
    test.roll_back_service("job");
    assert_eq!(test.service("job").spec.schedule, yearly(true).schedule);
}
