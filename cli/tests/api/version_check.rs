//! Tests the refusal of clusters before version 0.7. See `backup.rs` and `access.rs` for two of its exceptions.

use skein_proto::v1::GetStatusResponse;
use tonic::Code;

use super::{
    add_service,
    fake::{master_status, serve, status},
    node, service, skein, world,
};

const SCALE: &str = "service scale web=3 --detach";
const NEXT: &str = "next: upgrade all masters to 0.7 first, or stop them all and upgrade them together; until then, \
                    use the cluster's own version of skein\n";

#[tokio::test]
async fn an_old_master_receives_no_write_and_its_responses_are_not_shown() {
    let world = world();
    add_service(&world, service("web", 1));
    world.lock().unwrap().status = master_status(6, 6);
    let a = serve("a", &world).await;
    let refusal = format!("skein: the cluster is older than version 0.7: a runs 0.6.0\n{NEXT}");
    for line in
        [SCALE, "service rm web db", "cluster transfer-leadership m2", "service ls", "events -w", "logs web"]
    {
        let ended = skein(&[&a], line).await;
        assert_eq!((ended.code, &*ended.out, &*ended.err), (1, "", &*refusal), "{line}");
    }
    let mut methods = Vec::from_iter(world.lock().unwrap().calls.iter().map(|call| call.method));
    methods.retain(|method| !["get_", "list_", "watch_"].iter().any(|read| method.starts_with(read)));
    assert_eq!(methods, [""; 0]);
}

#[tokio::test]
async fn an_old_cluster_still_shows_its_status_and_version() {
    let world = world();
    world.lock().unwrap().status = master_status(6, 6);
    let a = serve("a", &world).await;
    for (line, shown) in [("cluster status", "cluster c "), ("version", "master 0.6.0 (a)")] {
        let ended = skein(&[&a], line).await;
        assert!(ended.code == 0 && ended.out.contains(shown), "{line}: {ended:?}");
    }
}

#[tokio::test]
async fn a_master_of_0_7_is_refused_while_another_one_is_older() {
    let world = world();
    let upgrade_waits_for = "b runs 0.6.0: upgrade it".to_owned();
    world.lock().unwrap().status = GetStatusResponse { upgrade_waits_for, ..master_status(7, 6) };
    let ended = skein(&[&serve("a", &world).await], SCALE).await;
    let cause = "its upgrade is not complete (b runs 0.6.0: upgrade it)";
    assert_eq!(ended.err, format!("skein: the cluster is older than version 0.7: {cause}\n{NEXT}"));
    assert!(world.lock().unwrap().keys("scale_service").is_empty());
}

#[tokio::test]
async fn a_master_that_is_replaying_an_old_log_is_not_refused() {
    let world = world();
    add_service(&world, service("web", 1));
    world.lock().unwrap().status = master_status(7, 4);
    world.lock().unwrap().caught_up_status = Some(master_status(7, 7));
    let ended = skein(&[&serve("a", &world).await], SCALE).await;
    assert_eq!((ended.code, &*ended.out), (0, "web scaled to 3\n"), "{ended:?}");
}

#[tokio::test]
async fn a_master_that_does_not_know_the_level_yet_serves_reads_but_no_writes() {
    let unformed = GetStatusResponse { cluster_id: String::new(), ..master_status(7, 1) };
    let no_leader = vec![status(Code::Unavailable, "NO_LEADER", "no leader"); 1000];
    for (own, refusals, cause) in
        [(unformed, Vec::new(), "still being formed"), (master_status(7, 6), no_leader, "no leader")]
    {
        let world = world();
        world.lock().unwrap().nodes = vec![node("n1")];
        world.lock().unwrap().status = own;
        world.lock().unwrap().refusals.insert("get_cluster_config", refusals.into());
        let a = serve("a", &world).await;
        assert_eq!(skein(&[&a], "node ls --stale -o name").await.out, "n1\n", "{cause}");
        let ended = skein(&[&a], &format!("{SCALE} --timeout 2s")).await;
        assert!(ended.err.contains(cause) && !ended.err.contains("older"), "{ended:?}");
        assert!(world.lock().unwrap().keys("scale_service").is_empty());
    }
}

#[tokio::test]
async fn version_headers_make_the_status_unnecessary() {
    let world = world();
    world.lock().unwrap().nodes = vec![node("n1")];
    // It would cause a refusal.
    world.lock().unwrap().status = master_status(6, 6);
    world.lock().unwrap().sends_version = true;
    assert_eq!(skein(&[&serve("a", &world).await], "node ls -o name").await.out, "n1\n");
    assert_eq!(world.lock().unwrap().client_version.as_deref(), Some(env!("CARGO_PKG_VERSION")));
}

#[tokio::test]
async fn a_call_that_a_master_lacks_asks_for_an_upgrade() {
    let world = world();
    add_service(&world, service("web", 1));
    world.lock().unwrap().refusals.insert("scale_service", [tonic::Status::unimplemented("")].into());
    let ended = skein(&[&serve("a", &world).await], SCALE).await;
    let said = "skein: this requires a newer version of Skein on all masters\nnext: skein cluster status\n";
    assert_eq!((ended.code, &*ended.err), (1, said));
}
