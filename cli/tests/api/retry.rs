//! Tests retries and messages when masters crash, have no leader, or cannot determine the outcome of a request.

use std::{collections::VecDeque, path::Path};

use tokio::net::TcpListener;
use tonic::{Code, Status};

use super::{
    add_service,
    fake::{self, serve, status},
    service, skein, skein_in, world,
};

#[tokio::test]
async fn write_is_retried_with_the_same_request_id() {
    let world = world();
    add_service(&world, service("web", 3));
    let (a, b) = (serve("a", &world).await, serve("b", &world).await);
    world.lock().unwrap().refusals.insert(
        "scale_service",
        VecDeque::from([
            status(Code::Unavailable, "NO_LEADER", "no leader"),
            status(Code::Unknown, "OUTCOME_UNKNOWN", "the leader went away"),
            Status::unavailable("going down"),
        ]),
    );
    let ended = skein(&[&a, &b], "service scale web=3 --detach").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "web scaled to 3\n"), "{}", ended.err);
    let world = world.lock().unwrap();
    let ids = world.keys("scale_service");
    assert_eq!(ids.len(), 4);
    assert!(ids.iter().all(|id| *id == ids[0] && id.len() > 30), "{ids:?}");
    assert_eq!(world.masters_called("scale_service"), ["a", "b", "a", "b"]);
}

#[tokio::test]
async fn every_intended_write_has_its_own_request_id() {
    let world = world();
    add_service(&world, service("web", 3));
    add_service(&world, service("db", 1));
    let a = serve("a", &world).await;
    assert_eq!(skein(&[&a], "service scale web=3 db=1 --detach").await.code, 0);
    let world = world.lock().unwrap();
    let ids = world.keys("scale_service");
    assert_eq!(ids.len(), 2);
    assert_ne!(ids[0], ids[1]);
}

#[tokio::test]
async fn unreachable_master_is_skipped() {
    let world = world();
    add_service(&world, service("web", 3));
    let a = serve("a", &world).await;
    let ended = skein(&["127.0.0.1:1", &a], "service ls -o name").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "web\n"), "{}", ended.err);
}

#[tokio::test]
async fn reports_when_no_master_is_reachable() {
    let ended = skein(&["127.0.0.1:1", "127.0.0.1:2"], "node ls --timeout 2s").await;
    assert_eq!((ended.code, ended.out.as_str()), (69, ""));
    let expected = "skein: no master is reachable\n  127.0.0.1:1: Connection refused (os error 111)\n  \
                    127.0.0.1:2: Connection refused (os error 111)\n\
                    next: specify the masters with --master HOST:PORT[,...] or SKEIN_MASTERS, or see skein context --help; \
                    to set up this machine, run skein init or skein join, or skein up for a trial\n";
    // After a second the command reports that it is still waiting.
    assert!(ended.err.ends_with(expected), "{}", ended.err);
}

#[tokio::test]
async fn times_out_without_a_leader() {
    let world = world();
    let a = serve("a", &world).await;
    let refusals = std::iter::repeat_with(|| status(Code::Unavailable, "NO_LEADER", "no leader")).take(1000);
    world.lock().unwrap().refusals.insert("list_nodes", refusals.collect());
    let ended = skein(&[&a], "node ls --timeout 2s").await;
    assert_eq!(ended.code, 1);
    let expected = format!(
        "; the last error was {a}: no leader\nnext: skein cluster status, or add --stale to read without a leader\n"
    );
    assert!(
        ended.err.contains("no master could handle the request within ") && ended.err.ends_with(&expected),
        "{}",
        ended.err
    );
}

#[tokio::test]
async fn unknown_outcome_is_reported() {
    let world = world();
    let a = serve("a", &world).await;
    let refusals = std::iter::repeat_with(|| status(Code::Unknown, "OUTCOME_UNKNOWN", "lost")).take(1000);
    world.lock().unwrap().refusals.insert("scale_service", refusals.collect());
    let ended = skein(&[&a], "service scale web=3 --timeout 2s").await;
    assert_eq!(ended.code, 1);
    assert!(ended.err.contains("the change may have been applied"), "{}", ended.err);
}

#[tokio::test]
async fn non_idempotent_call_is_not_retried_after_an_unknown_outcome() {
    let world = world();
    let a = serve("a", &world).await;
    let line = "cluster transfer-leadership m2";
    world
        .lock()
        .unwrap()
        .refusals
        .insert("transfer_leadership", VecDeque::from([Status::unavailable("lost")]));
    assert_eq!(skein(&[&a], line).await.code, 1);
    assert_eq!(world.lock().unwrap().keys("transfer_leadership").len(), 1);
}

#[tokio::test]
async fn a_lost_connection_is_reported_as_an_unknown_outcome() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            connection.readable().await.unwrap();
        }
    });
    let ended = skein(&[&address], "cluster transfer-leadership m2").await;
    assert_eq!(ended.code, 1, "{}", ended.err);
    assert!(ended.err.contains(&format!("the connection to {address} was lost")), "{}", ended.err);
    assert!(ended.err.contains("may have taken effect"), "{}", ended.err);
}

#[tokio::test]
async fn a_timeout_is_reported_as_an_unknown_outcome() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let ended = skein(&[&address], "--timeout 1s cluster transfer-leadership m2").await;
    assert_eq!(ended.code, 1, "{}", ended.err);
    assert!(ended.err.contains("no response within"), "{}", ended.err);
    assert!(ended.err.contains("may have taken effect"), "{}", ended.err);
}

#[tokio::test]
async fn membership_change_is_retried_after_transient_errors() {
    let world = world();
    let a = serve("a", &world).await;
    let lost = [Status::unavailable("lost"), status(Code::Unavailable, "NO_LEADER", "no leader")];
    world.lock().unwrap().refusals.insert("add_master", VecDeque::from(lost));
    let ended = skein(&[&a], "cluster add-master m4 --api-address h:1 --cluster-address h:2").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "m4 is now a voting member\n"));
    assert_eq!(world.lock().unwrap().keys("add_master").len(), 3);
}

#[tokio::test]
async fn rejections_show_the_reason_and_the_next_command() {
    let world = world();
    let a = serve("a", &world).await;
    for (line, refusal, said) in [
        ("service scale web=3", None, "skein: there is no service web (NOT_FOUND)\nnext: skein service ls\n"),
        (
            "service scale web=3",
            Some(status(Code::Aborted, "STALE_ETAG", "changed since")),
            "skein: changed since (STALE_ETAG)\nnext: check the current state, then retry the command\n",
        ),
        (
            "service scale web=3",
            Some(fake::violations(&[("replicas", "too many"), ("etag", "is no etag")])),
            "skein: 2 fields are invalid\n  replicas: too many\n  etag: is no etag\n",
        ),
        ("node inspect n9", None, "skein: there is no node n9 (NOT_FOUND)\nnext: skein node ls\n"),
    ] {
        if let Some(refusal) = refusal {
            world.lock().unwrap().refusals.insert("scale_service", VecDeque::from([refusal]));
        }
        let ended = skein(&[&a], line).await;
        assert_eq!((ended.code, ended.err.as_str()), (1, said), "{line}");
    }
}

#[tokio::test]
async fn usage_errors_exit_with_64() {
    for line in ["servce ls", "service scale web", "node ls -o xml", "apply -f /no/such/file.yaml"] {
        let ended = skein(&["127.0.0.1:1"], line).await;
        assert_eq!((ended.code, ended.out.as_str()), (64, ""), "{line}");
        assert!(!ended.err.is_empty());
    }
    assert_eq!(skein_in(Path::new("/"), &["https://x"], "node ls", std::future::pending()).await.code, 64);
    assert_eq!(skein(&["127.0.0.1:1"], "--help").await.code, 0);
    assert_eq!(skein(&["127.0.0.1:1"], "version --client -o name").await.code, 0);
}
