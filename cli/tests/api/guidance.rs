//! Tests the messages for unknown names, invalid files, and clusters that are not ready.

use std::collections::VecDeque;

use skein_proto::v1;
use tonic::Code;

use super::{
    add_service,
    fake::{serve, status},
    node, service, skein, skein_in, world,
};

#[tokio::test]
async fn mistyped_name_gets_a_suggestion() {
    let world = world();
    add_service(&world, service("shop_web", 1));
    world.lock().unwrap().nodes = vec![node("storage-1")];
    let a = serve("a", &world).await;
    for (line, question) in [
        ("service inspect shop_wbe", "did you mean shop_web?"),
        ("service ps web", "did you mean shop_web?"),
        ("logs shop_wbe.3", "did you mean shop_web.3?"),
        ("node inspect storge-1", "did you mean storage-1?"),
        ("stack ps shpo", "did you mean shop?"),
        ("instance inspect shop_wbe.1", "did you mean shop_web.1?"),
        ("cluster config --set scheduling.stratgy=spread", "did you mean scheduling.strategy?"),
    ] {
        let ended = skein(&[&a], line).await;
        assert_ne!(ended.code, 0, "{line}");
        assert!(ended.err.lines().any(|said| said == question), "{line}: {}", ended.err);
    }
    let ended = skein(&[&a], "service rm shop_wbe shop_wbb").await;
    assert_eq!(ended.err.matches("did you mean shop_web?").count(), 2, "{}", ended.err);
    let ended = skein(&[&a], "service inspect payments").await;
    assert!(!ended.err.contains("did you mean"), "{}", ended.err);
}

#[tokio::test]
async fn node_removal_lists_lost_volumes() {
    let world = world();
    let mut broken = node("n3");
    broken.data = vec![v1::NodeData {
        kind: v1::DataKind::Volume.into(),
        source: "shop_data".to_owned(),
        owner: "shop_db.1".to_owned(),
        need: v1::DataNeed::InUse.into(),
        best_copy: false,
    }];
    world.lock().unwrap().nodes = vec![broken];
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "node rm n3 --force").await;
    let said = "n3 removed; its services have lost this data: shop_db.1 (volume shop_data)\n";
    assert_eq!((ended.code, ended.out.as_str()), (0, said), "{}", ended.err);
    assert!(
        ended.err.starts_with("warning: n3 has the only copy of shop_db.1 (volume shop_data)"),
        "{}",
        ended.err
    );
    assert_eq!(world.lock().unwrap().keys("delete_node"), ["n3 force true"]);
}

#[tokio::test]
async fn a_hint_does_not_depend_on_the_name_of_the_missing_object() {
    let a = serve("a", &world()).await;
    let ended = skein(&[&a], "service scale node-exporter=3").await;
    assert!(ended.err.ends_with("next: skein service ls\n"), "{}", ended.err);
}

#[tokio::test]
async fn failed_node_removal_suggests_force() {
    let world = world();
    let liveness = skein_proto::v1::Liveness::Unknown.into();
    world.lock().unwrap().nodes = vec![skein_proto::v1::Node { liveness, ..node("n1") }];
    let said = "node n1 is Unknown: stop its agent and wait until the node is Down, or use force";
    let refusal = status(Code::FailedPrecondition, "FAILED_PRECONDITION", said);
    world.lock().unwrap().refusals.insert("delete_node", [refusal].into());
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "node rm n1").await;
    assert_eq!(ended.code, 1);
    assert!(ended.err.contains("next: run skein node ls to see why"), "{}", ended.err);
    assert!(ended.err.contains("retry the command with --force"), "{}", ended.err);
}

#[tokio::test]
async fn master_without_a_cluster_is_reported_immediately() {
    let world = world();
    let no_leader = || status(Code::Unavailable, "NO_LEADER", "no leader is known");
    let refusals: VecDeque<_> = std::iter::repeat_with(no_leader).take(1_000).collect();
    {
        let mut world = world.lock().unwrap();
        world.refusals.insert("list_services", refusals);
        world.status.waits_to_be_added = true;
    }
    let a = serve("m1", &world).await;
    let ended = skein(&[&a], "service ls --timeout 60s").await;
    assert_eq!(ended.code, 1);
    assert!(ended.err.contains("does not belong to a cluster yet"), "{}", ended.err);
    assert!(ended.err.contains("--initial-masters m1=HOST:PORT"), "{}", ended.err);
    assert!(ended.err.contains("cluster add-master m1 --api-address"), "{}", ended.err);
    // A master that belongs to a cluster may still respond.
    world.lock().unwrap().status.waits_to_be_added = false;
    let ended = skein(&[&a], "service ls --timeout 1s").await;
    assert!(ended.err.contains("no leader is known"), "{}", ended.err);
}

#[tokio::test]
async fn a_file_that_is_too_large_is_not_read() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::File::create(folder.path().join("big")).unwrap().set_len(3 << 30).unwrap();
    let largest_config = format!("{} KiB", skein_common::config::MAX_CONFIG_BYTES / 1024);
    for (line, limit) in [
        ("config create big big", largest_config.as_str()),
        ("pool apply -f big", "16 MiB"),
        ("alert apply -f big", "16 MiB"),
    ] {
        let ended = skein_in(folder.path(), &["127.0.0.1:1"], line, std::future::pending()).await;
        let said = format!("skein: big: the file is 3 GiB; the limit is {limit}\n");
        assert_eq!((ended.code, ended.err), (64, said), "{line}");
    }
}
