//! Recovering a single-master cluster from the only surviving master.

use std::path::Path;

use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use skein_common::Revision;
use skein_master_consensus::{
    raft::{
        Entry, Payload, Proposal, log_id,
        log_store::{LogOptions, LogStore},
        recover::{RecoverCause, RecoverError, recover},
        term_of,
    },
    store::{Compacted, FatalHandler},
};

use super::harness::{StoreTestCluster, register, retry_until_some};

/// No old term or revision is this high.
const JUMP: u64 = 1 << 32;

/// Adds an entry to the log of a stopped master. The master does not know whether it is committed, as for an entry that
/// the lost masters acknowledged last.
async fn append(data: &Path, number: u64) {
    let fatal = FatalHandler::new(|reason| panic!("{reason}"));
    let (mut log, closed) = LogStore::open(&data.join("log"), LogOptions::default(), fatal).unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id.unwrap();
    let entry = Entry {
        log_id: log_id(term_of(&last), last.index + 1),
        payload: Payload::Normal(Proposal::encode(register(number)).unwrap()),
    };
    log.blocking_append([entry]).await.unwrap();
    drop(log);
    closed.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_survivor_is_recovered_as_a_new_cluster() {
    let mut cluster = StoreTestCluster::start(3).await;
    cluster.write(0..50).await;
    let leader = cluster.leader().await;
    let (survivor, other) = cluster.two_others(leader);
    cluster.acknowledged(leader, survivor).await;
    let refused = recover(cluster.data(survivor), RecoverCause::LostQuorum).await.unwrap_err();
    assert!(
        matches!(&refused, RecoverError::Running { folder } if folder == cluster.data(survivor)),
        "{refused}"
    );
    for node in 0..3 {
        cluster.kill(node).await;
    }
    append(cluster.data(survivor), 50).await;

    let recovered = recover(cluster.data(survivor), RecoverCause::LostQuorum).await.unwrap();
    let text = recovered.to_string();
    let next = format!("skein cluster add-master {} --api-address", cluster.name(other));
    assert!(text.contains(&next) && text.contains(recovered.kept.to_str().unwrap()), "{text}");
    assert!(recovered.kept.join("identity").exists());
    std::fs::remove_dir_all(&recovered.kept).unwrap();

    cluster.restart(survivor).await;
    assert_eq!(cluster.leader().await, survivor);
    assert_eq!(cluster.store(survivor).snapshot().node_count(), 51);
    assert!(cluster.store(survivor).snapshot().recovery().is_some(), "it may have missed changes");
    assert!(text.contains("skein recovery finish"), "{text}");
    assert!(cluster.store(survivor).status().term > JUMP);
    // The lost masters may have sent a client changes that the survivor has never seen.
    let position = Revision(recovered.last + 1000);
    let Some(Compacted { oldest }) = cluster.store(survivor).feed(position).err() else {
        panic!("the watch continues");
    };
    assert!(oldest > Revision(JUMP), "{oldest}");

    // The other two restart with their old data and elect a leader, but the recovered master is no longer in their
    // cluster.
    cluster.restart(leader).await;
    cluster.restart(other).await;
    let old = cluster.leader_without(survivor).await;
    assert!(cluster.store(old).status().term < JUMP);

    let second = cluster.add_waiting().await;
    cluster.store(survivor).add_master(cluster.member(second)).await.unwrap();
    let write = async || cluster.store(survivor).propose(register(51)).await.ok()?.outcome.ok();
    retry_until_some("a write", write).await;
    cluster.until(second, |state| state.node_count() == 52).await;
    let members = cluster.store(second).status().members;
    let mut names: Vec<_> = members.into_iter().map(|member| member.name).collect();
    names.sort();
    assert_eq!(names, [cluster.name(survivor), cluster.name(second)]);
    cluster.until(old, |state| state.node_count() == 50).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_reset_opens_a_recovery_if_there_were_other_masters() {
    for count in [1, 2] {
        let mut cluster = StoreTestCluster::start(count).await;
        cluster.write(0..1).await;
        for node in 0..count {
            cluster.kill(node).await;
        }
        let recovered = recover(cluster.data(0), RecoverCause::WrongTime).await.unwrap();
        std::fs::remove_dir_all(&recovered.kept).unwrap();
        cluster.restart(0).await;
        cluster.linearize(0).await;
        assert_eq!(cluster.store(0).snapshot().recovery().is_some(), count > 1);
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_data_there_is_nothing_to_recover() {
    let folder = tempfile::tempdir().unwrap();
    for data in [folder.path().to_owned(), folder.path().join("missing")] {
        let refused = recover(&data, RecoverCause::LostQuorum).await.unwrap_err();
        assert!(matches!(refused, RecoverError::NoData { .. }), "{refused}");
    }
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "nothing was written");
    let mut cluster = StoreTestCluster::start(1).await;
    let waiting = cluster.add_waiting().await;
    cluster.kill(waiting).await;
    let refused = recover(cluster.data(waiting), RecoverCause::LostQuorum).await.unwrap_err();
    assert!(matches!(refused, RecoverError::NoData { .. }), "{refused}");
    cluster.stop().await;
}
