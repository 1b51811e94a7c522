//! Metrics: queried from any master over gRPC, and scraped from each.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::Mutex,
    time::Duration,
};

use skein_master::backup::BackupPlan;
use skein_proto::v1::{self, QueryMetricsRequest};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tonic::Code;

use super::harness::{MasterTestCluster, details, reason, until};

fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

fn ask(expression: &str) -> QueryMetricsRequest {
    QueryMetricsRequest { expression: expression.to_owned(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_can_be_queried_through_a_follower() {
    let cluster = MasterTestCluster::start(3).await;
    let other = cluster.follower().await;
    let answer = until("something is recorded", async || {
        let answer = cluster.metrics(other).query_metrics(ask("skein_raft_members")).await;
        answer.ok().map(tonic::Response::into_inner).filter(|answer| answer.start.is_some())
    })
    .await;
    let shown: Vec<_> = answer.curves.iter().map(|curve| (&curve.labels["role"], &curve.values)).collect();
    assert_eq!(shown, [(&"learner".to_owned(), &vec![0.0]), (&"voter".to_owned(), &vec![3.0])]);
    assert_eq!(answer.curves[0].labels["__name__"], "skein_raft_members");

    let range = QueryMetricsRequest { range: seconds(600), ..ask("sum(skein_raft_members) + 1") };
    let answer = cluster.metrics(other).query_metrics(range).await.unwrap().into_inner();
    assert_eq!((answer.step, answer.curves[0].values.len()), (seconds(15), 41));
    assert_eq!(answer.curves[0].values.last(), Some(&4.0));
    assert!(answer.curves[0].values[0].is_nan(), "there was no leader yet");

    for (request, field, why) in [
        (ask(""), "expression", "line 1, column 1"),
        (ask("sum(\n  up >)"), "expression", "line 2, column 7"),
        (ask("-{master=~\".+\"}"), "expression", "the same labels"),
        (QueryMetricsRequest { range: seconds(401 * 86_400), ..ask("1") }, "range", "400 days"),
        (
            QueryMetricsRequest { range: seconds(30 * 86_400), step: seconds(15), ..ask("1") },
            "step",
            "data points",
        ),
        (QueryMetricsRequest { step: seconds(-1), ..ask("1") }, "step", "negative"),
    ] {
        let status = cluster.metrics(other).query_metrics(request).await.unwrap_err();
        assert_eq!(reason(&status), (Code::InvalidArgument, "INVALID_FIELDS".to_owned()));
        let found = details(&status).bad_request().unwrap().field_violations.clone();
        assert_eq!(found[0].field, field);
        assert!(found[0].description.contains(why), "{found:?}");
    }
    let names = cluster.metrics(other).list_metrics(v1::ListMetricsRequest {}).await.unwrap().into_inner();
    let rate = names.metrics.iter().find(|one| one.name == "skein_service_request_rate").unwrap();
    assert_eq!((rate.kind.as_str(), rate.unit.as_str(), rate.labels.len()), ("gauge", "1/s", 2));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_records_the_free_disk_space_of_every_master() {
    let cluster = MasterTestCluster::start(3).await;
    let leader = cluster.leader().await;
    until("three masters have a value", async || {
        let response =
            cluster.metrics(leader).query_metrics(ask("skein_master_disk_free_bytes > 0")).await.ok()?;
        (response.into_inner().curves.len() == 3).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backup_is_overdue_if_only_a_follower_has_a_backup_location() {
    overdue_without_a_location(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_backups_do_not_hide_a_missing_backup_location() {
    overdue_without_a_location(true).await;
}

async fn overdue_without_a_location(is_local: bool) {
    let directory = tempfile::tempdir().unwrap();
    let plan = BackupPlan::new(directory.path().to_owned(), "0 3 * * *").unwrap();
    let cluster = MasterTestCluster::start_with(2, |config| {
        let local = BackupPlan { target: config.data_dir.join("backups").into(), is_local, ..plan.clone() };
        config.backup = if config.name == "m1" { Some(plan.clone()) } else { is_local.then_some(local) };
    })
    .await;
    for name in ["m1", "m2"] {
        let store = cluster.master(0).store();
        until("a transfer", async || store.transfer_leadership(Some(name)).await.ok()).await;
    }
    until("the backup is overdue", async || {
        let overdue = ask("time() - skein_master_backup_overdue_timestamp_seconds >= 0");
        cluster.metrics(1).query_metrics(overdue).await.ok()?.into_inner().curves.pop()
    })
    .await;
    cluster.stop().await;
}

async fn scrape(address: SocketAddr) -> String {
    until("/metrics answers", async || {
        let mut stream = TcpStream::connect(address).await.ok()?;
        let request = "GET /metrics HTTP/1.1\r\nhost: m\r\nconnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        Some(answer)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_leader_exposes_cluster_metrics() {
    let addresses = Mutex::new(Vec::new());
    let cluster = MasterTestCluster::start_with(3, |config| {
        let mut addresses = addresses.lock().unwrap();
        // Each master uses its own loopback address, so that no other process takes the port before the master listens
        // on it.
        let host = Ipv4Addr::new(127, 0, 0, 2 + u8::try_from(addresses.len()).unwrap());
        let free = TcpListener::bind((host, 0)).unwrap().local_addr().unwrap();
        config.metrics_address = Some(free);
        addresses.push(free);
    })
    .await;
    let (leader, other) = (cluster.leader().await, cluster.follower().await);
    let addresses = addresses.into_inner().unwrap();
    let of_leader = until("the leader tells of the cluster", async || {
        let text = scrape(addresses[leader]).await;
        text.contains("\nskein_nodes{liveness=\"ready\"} 0\n").then_some(text)
    })
    .await;
    assert!(of_leader.starts_with("HTTP/1.1 200"), "{of_leader}");
    assert!(of_leader.contains("\nskein_raft_members{role=\"voter\"} 3\n"), "{of_leader}");
    let of_other = scrape(addresses[other]).await;
    let its_own = format!("\nskein_raft_is_leader{{master=\"m{}\"}} 0\n", other + 1);
    assert!(of_other.contains(&its_own) && !of_other.contains("skein_nodes"), "{of_other}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_alerts_about_earlier_elections_and_a_dead_master() {
    let mut cluster = MasterTestCluster::start(3).await;
    // A master may not notice a very short term.
    until("a leader that has seen four elections", async || {
        let store = cluster.master(cluster.leader().await).store();
        if store.leadership().borrow().elections_within(Duration::MAX) >= 4 {
            return Some(());
        }
        let _retried = store.transfer_leadership(None).await;
        None
    })
    .await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.halt(follower).await;
    until("both alerts", async || {
        let state = cluster.master(leader).store().snapshot();
        let count = |rule: &str| state.alerts().alerts().filter(|alert| alert.rule() == rule).count();
        (count("LeaderFlapping") == 1 && count("MasterDown") == 1).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_has_the_metrics_of_the_previous_one() {
    let directories = Mutex::new(Vec::new());
    let mut cluster = MasterTestCluster::start_with(3, |config| {
        directories.lock().unwrap().push(config.data_dir.join("metrics"));
    })
    .await;
    let old = cluster.leader().await;
    for directory in directories.into_inner().unwrap() {
        until("the master has a block", async || {
            std::fs::read_dir(&directory)
                .ok()?
                .flatten()
                .find(|file| file.file_name().to_string_lossy().ends_with(".samples"))
        })
        .await;
    }
    cluster.halt(old).await;
    let new = cluster.leader().await;
    let expression = format!("skein_raft_is_leader{{master=\"m{}\"}}", old + 1);
    let month = QueryMetricsRequest { range: seconds(30 * 86_400), ..ask(&expression) };
    let response = until("the new leader records", async || {
        let response = cluster.metrics(new).query_metrics(month.clone()).await.ok()?.into_inner();
        response.start.is_some().then_some(response)
    })
    .await;
    assert_eq!((response.curves[0].values.last(), response.resolution), (Some(&1.0), seconds(300)));
    let current = cluster.metrics(new).query_metrics(ask(&expression)).await.unwrap().into_inner();
    assert!(current.curves.is_empty(), "{current:?}");
    cluster.stop().await;
}
