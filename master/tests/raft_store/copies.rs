//! Masters that start from copies of their data directories, or with a part of the log.

use std::time::Duration;

use skein_master_consensus::raft::{
    codec::{self, AppendMessage, EncodedMembership, LogPosition, StoredEntry, StoredPayload, StoredVote},
    recover::{RecoverCause, recover},
};
use skein_proto::v1;
use tempfile::TempDir;

use super::{
    harness::{StoreTestCluster, retry_until_some},
    strangers::{call, client},
};

/// Commits 15 writes, of which only the first of the returned masters still has the last ten. That one is stopped. The
/// second runs on an old copy, next to a master that missed these writes.
async fn forget_ten_writes(
    copy: fn(&StoreTestCluster, usize) -> TempDir,
) -> (StoreTestCluster, usize, usize) {
    let mut cluster = StoreTestCluster::start(3).await;
    cluster.write(0..5).await;
    let complete = cluster.leader().await;
    let (restored, behind) = cluster.two_others(complete);
    cluster.acknowledged(complete, restored).await;
    cluster.acknowledged(complete, behind).await;
    cluster.kill(restored).await;
    let old = copy(&cluster, restored);
    cluster.restart(restored).await;
    cluster.kill(behind).await;
    cluster.write(5..15).await;
    cluster.until(complete, |state| state.node_count() == 15).await;
    cluster.kill(complete).await;
    cluster.kill(restored).await;
    cluster.put_back(restored, old);
    cluster.restart(restored).await;
    cluster.restart(behind).await;
    (cluster, complete, restored)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_does_not_elect_a_stale_leader_even_after_a_restart() {
    let (mut cluster, complete, restored) = forget_ten_writes(StoreTestCluster::copy).await;
    cluster.kill(restored).await;
    cluster.restart(restored).await;
    retry_until_some("a denied vote", async || cluster.store(restored).status().has_lost_data.then_some(()))
        .await;
    cluster.restart(complete).await;
    cluster.write(15..20).await;
    for node in 0..3 {
        cluster.until(node, |state| state.node_count() == 20).await;
    }
    cluster.all_vote(restored).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_entries_survive_a_leader_that_lacks_them() {
    let (mut cluster, complete, _) = forget_ten_writes(StoreTestCluster::disk_snapshot).await;
    cluster.write(100..130).await;
    cluster.restart(complete).await;
    let reason = cluster.fatal(complete).await;
    assert!(reason.contains("skein-master recover"), "{reason}");
    for node in 0..3 {
        cluster.kill(node).await;
    }
    let recovered = recover(cluster.data(complete), RecoverCause::LostQuorum).await.unwrap();
    std::fs::remove_dir_all(recovered.kept).unwrap();
    cluster.restart(complete).await;
    cluster.linearize(complete).await;
    let state = cluster.store(complete).snapshot();
    assert!((0..15).all(|number| state.node_by_name(&format!("n{number}")).is_some()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_of_copies_continues_from_the_most_recent_one() {
    let (mut cluster, complete, _) = forget_ten_writes(StoreTestCluster::copy).await;
    for node in 0..3 {
        if node != complete {
            cluster.kill(node).await;
        }
        cluster.put_back(node, cluster.copy(node));
    }
    for node in 0..3 {
        cluster.restart(node).await;
    }
    cluster.write(15..20).await;
    for node in 0..3 {
        cluster.until(node, |state| state.node_count() == 20).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_master_starts_from_a_copy() {
    let mut cluster = StoreTestCluster::start(1).await;
    cluster.write(0..5).await;
    cluster.kill(0).await;
    cluster.put_back(0, cluster.copy(0));
    cluster.restart(0).await;
    cluster.write(5..6).await;
    assert_eq!(cluster.store(0).snapshot().node_count(), 6);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_sole_voter_does_not_elect_itself_during_its_catch_up() {
    let mut cluster = StoreTestCluster::start(1).await;
    let node = cluster.add_waiting().await;
    let id = cluster.store(node).status().id;
    let alone = EncodedMembership { voters: vec![[id].into()], nodes: [(id, cluster.member(node))].into() };
    let first_batch = AppendMessage {
        vote: StoredVote { term: 2, member: 5, committed: true },
        previous: None,
        committed: Some(LogPosition { term: 2, index: 9 }),
        entries: vec![StoredEntry { term: 0, index: 0, payload: StoredPayload::Members(alone) }],
        acknowledged: 0,
        may_be_empty: Some(true),
    };
    let payload = codec::encode_append(&first_batch).unwrap().into();
    let request = call(&cluster, node, tokio_stream::iter([v1::AppendEntriesRequest { payload }]));
    let mut responses = client(&cluster, node).await.append_entries(request).await.unwrap().into_inner();
    responses.message().await.unwrap().unwrap();
    for restarts in 0..2 {
        let mut leadership = cluster.store(node).leadership();
        let elected = tokio::time::timeout(Duration::from_secs(3), leadership.wait_for(|seen| seen.term > 2));
        assert!(elected.await.is_err(), "it campaigned after {restarts} restarts");
        assert_eq!(cluster.store(node).status().members.len(), 1);
        cluster.kill(node).await;
        cluster.restart(node).await;
    }
    cluster.stop().await;
}
