//! Tests watches that break or flood.
//!
//! See `compose/deployments.rs` in `tests/tests/integration` for deployments.

use std::{collections::VecDeque, os::unix::process::CommandExt as _, time::Duration};

use skein_proto::v1::{self, Phase};
use tonic::{Code, Status};

use super::{
    add_service, command,
    fake::{changed, serve, snapshot, status, synced},
    instance, output_of, service, skein, world,
};

#[tokio::test]
async fn watch_resumes_after_the_last_revision() {
    let world = world();
    add_service(&world, service("web", 2));
    let (a, b) = (serve("a", &world).await, serve("b", &world).await);
    {
        let mut world = world.lock().unwrap();
        world.instance_watches = VecDeque::from([
            vec![
                Ok(snapshot(instance("web", 1, Phase::Pulling))),
                Ok(synced(5)),
                Ok(changed(6, instance("web", 1, Phase::Ready))),
                Err(Status::unavailable("the master goes down")),
            ],
            vec![
                Ok(changed(7, instance("web", 2, Phase::Starting))),
                Ok(changed(9, instance("web", 2, Phase::Ready))),
            ],
        ]);
    }
    let ended = skein(&[&a, &b], "service scale web=2").await;
    assert_eq!(ended.code, 0, "{}", ended.err);
    assert!(ended.err.ends_with("web 2/2 ready\n"), "{}", ended.err);
    let world = world.lock().unwrap();
    assert_eq!(world.keys("watch_instances"), ["0", "6"]);
    assert_eq!(world.masters_called("watch_instances"), ["a", "b"]);
}

#[tokio::test]
async fn slow_master_is_not_queried_for_every_change() {
    const CHANGES: u64 = 40;
    let world = world();
    add_service(&world, service("web", 1));
    let a = serve("a", &world).await;
    {
        let mut script = vec![Ok(snapshot(instance("web", 1, Phase::Pulling))), Ok(synced(1))];
        script
            .extend((2..=CHANGES).map(|revision| Ok(changed(revision, instance("web", 1, Phase::Starting)))));
        script.push(Err(status(Code::PermissionDenied, "DENIED", "the end of the script")));
        let mut world = world.lock().unwrap();
        world.instance_watches = VecDeque::from([script]);
        // Longer than the interval in which the command batches changes.
        world.read_time = Duration::from_millis(150);
    }
    let ended = skein(&[&a], "service scale web=1").await;
    assert!(ended.err.contains("the end of the script"), "{}", ended.err);
    let reads = world.lock().unwrap().keys("get_service").len();
    assert!(reads < 10, "{reads} reads for {CHANGES} changes");
}

#[tokio::test]
async fn a_watched_list_is_fetched_once_for_a_burst_of_changes() {
    const CHANGES: u64 = 40;
    let world = world();
    add_service(&world, service("web", 1));
    let a = serve("a", &world).await;
    {
        let mut script = vec![Ok(synced(1))];
        script.extend((2..=CHANGES).map(|revision| Ok(changed(revision, instance("web", 1, Phase::Ready)))));
        script.push(Err(status(Code::PermissionDenied, "DENIED", "the end of the script")));
        let mut world = world.lock().unwrap();
        world.instance_watches = VecDeque::from([script]);
        // Longer than the pause between two fetches.
        world.read_time = Duration::from_millis(250);
    }
    let ended = skein(&[&a], "service ps web --watch").await;
    assert!(ended.err.contains("the end of the script"), "{}", ended.err);
    let reads = world.lock().unwrap().keys("get_service").len();
    assert!(reads < 10, "{reads} reads for {CHANGES} changes");
}

#[tokio::test]
async fn watch_restarts_after_compaction() {
    let world = world();
    add_service(&world, service("web", 1));
    let a = serve("a", &world).await;
    {
        let mut world = world.lock().unwrap();
        world.instance_watches = VecDeque::from([
            vec![
                Ok(snapshot(instance("old", 1, Phase::Ready))),
                Ok(synced(5)),
                Err(Status::unavailable("bye")),
            ],
            vec![Err(status(Code::OutOfRange, "COMPACTED", "too old"))],
            vec![Ok(snapshot(instance("web", 1, Phase::Ready))), Ok(synced(80))],
        ]);
        // Longer than the interval in which the command checks the service.
        world.open_time = Duration::from_millis(200);
    }
    let ended = skein(&[&a], "service scale web=1").await;
    assert_eq!(ended.code, 0, "{}", ended.err);
    assert_eq!(world.lock().unwrap().keys("watch_instances"), ["0", "5", "0"]);
}

#[tokio::test]
async fn a_start_is_not_judged_by_a_watch_that_lags_behind_the_service() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("compose.yaml"), "name: shop\nservices: { web: { image: x } }\n")
        .unwrap();
    for (phase, exit_code, expected) in [(Phase::Failed, Some(7), 0), (Phase::Rejected, None, 1)] {
        let world = world();
        let readiness = v1::Readiness { state: v1::ReadinessState::Failed.into(), ..Default::default() };
        let status = v1::ServiceStatus { desired: 1, readiness: Some(readiness), ..Default::default() };
        add_service(&world, v1::Service { status: Some(status), ..service("shop_web", 1) });
        let a = serve("a", &world).await;
        {
            let mut current = instance("shop_web", 1, phase);
            current.observed.as_mut().unwrap().exit_code = exit_code;
            let outdated = instance("shop_web", 1, Phase::Assigned);
            let mut world = world.lock().unwrap();
            world.instances = vec![current];
            world.instance_watches = VecDeque::from([vec![Ok(snapshot(outdated)), Ok(synced(1))]]);
        }
        let mut restart = command(directory.path(), &[&a], "restart");
        let ended = output_of(restart.arg0("docker-compose"), std::future::pending()).await;
        assert_eq!(ended.code, expected, "{phase:?}: {}", ended.err);
    }
}

#[tokio::test]
async fn update_applies_to_the_latest_spec() {
    let world = world();
    let mut known = service("shop_web", 1);
    known.etag = "7".to_owned();
    add_service(&world, known);
    let a = serve("a", &world).await;
    let conflict = status(Code::Aborted, "ETAG_MISMATCH", "it has changed");
    world.lock().unwrap().refusals.entry("update_service").or_default().push_back(conflict);
    let ended = skein(&[&a], "service update shop_web --image nginx@sha256:2 --env A=1 --detach").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "shop_web updated\n"), "{}", ended.err);
    let world = world.lock().unwrap();
    assert_eq!(world.keys("update_service"), ["id-shop_web etag 7", "id-shop_web etag 7"]);
    let container = world.services["shop_web"].spec.clone().unwrap().container.unwrap();
    assert_eq!((container.image.as_str(), container.environment["A"].as_str()), ("nginx@sha256:2", "1"));
}
