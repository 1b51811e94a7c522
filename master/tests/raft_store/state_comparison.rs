//! A master whose state has diverged is detected and receives the majority's state. The other masters are unaffected.

use std::path::Path;

use skein_common::Revision;
use skein_master::controllers::state_comparison::StateComparer;
use skein_master_consensus::{
    raft::snapshot::{self, SnapshotDirectory},
    store::{FeedEnd, StateComparison},
};
use skein_master_state::{ClusterState, Command, CommandKind, FeatureLevel, command::Actor};

use super::harness::{StoreTestCluster, register, retry_until_some};

/// Three masters with snapshots, at the level of this build.
async fn start() -> StoreTestCluster {
    // The writes below cause exactly one snapshot. A second one, still being written when its master stops, would
    // supersede the falsified one.
    let cluster = StoreTestCluster::start_with(3, |options| options.timing.snapshot_every = 80).await;
    let raise = CommandKind::RaiseLevel { level: FeatureLevel::NEWEST };
    let leader = cluster.leader().await;
    cluster.store(leader).propose(Command::by(Actor::User, raise)).await.unwrap();
    cluster.write(0..100).await;
    cluster
}

/// Adds a node to the state in the latest snapshot of a stopped master.
fn falsify(folder: &Path) {
    let snapshots = SnapshotDirectory::open(&folder.join("snapshots")).unwrap();
    let (meta, mut state) = snapshot::read(&snapshots.newest().unwrap().unwrap()).unwrap();
    let applied = state.apply(state.revision(), &register(9_999));
    assert!(applied.outcome.is_ok());
    snapshots.write(&meta, &state).unwrap();
}

/// Restarts a master with a state that has one node more than the others.
async fn restart_with_another_state(cluster: &mut StoreTestCluster, node: usize) {
    let store = cluster.store(node).clone();
    retry_until_some("a snapshot", async || (store.status().snapshot > 0).then_some(())).await;
    drop(store);
    cluster.kill(node).await;
    falsify(cluster.data(node));
    cluster.restart(node).await;
    cluster.until(node, |state| state.node_count() == 101).await;
}

fn replacements(state: &ClusterState) -> Vec<String> {
    let events = state.events().filter(|event| event.reason.as_str() == "MasterStateReplaced");
    events.map(|event| event.message.clone()).collect()
}

fn message(master: &str) -> String {
    format!("the state of master {master} diverged from the other masters and was replaced with their state")
}

fn assert_equal(cluster: &StoreTestCluster, comparison: Option<StateComparison>) -> Revision {
    let comparison = comparison.expect("a comparison");
    assert!(comparison.differing.is_empty() && comparison.unknown.is_empty(), "{comparison:?}");
    assert!((0..3).any(|node| comparison.right == Some(cluster.name(node))));
    comparison.revision
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_follower_state_is_replaced_while_serving() {
    let mut cluster = start().await;
    let leader = cluster.leader().await;
    let (wrong, right) = cluster.two_others(leader);
    restart_with_another_state(&mut cluster, wrong).await;
    let mut feed = cluster.store(wrong).feed(cluster.store(wrong).snapshot().revision()).unwrap();

    let mut comparer = StateComparer::new(cluster.store(leader).clone());
    let writes = async {
        for number in 100..200 {
            let committed = cluster.store(wrong).propose(register(number)).await.unwrap();
            assert!(committed.outcome.is_ok());
        }
    };
    let (compared, ()) = tokio::join!(comparer.pass(), writes);
    assert_equal(&cluster, compared);
    for node in [leader, right, wrong] {
        cluster.linearize(node).await;
        let state = cluster.store(node).snapshot();
        assert_eq!(state.node_count(), 200);
        assert_eq!(replacements(&state), [message(&cluster.name(wrong))]);
    }
    // A watcher of the diverged state must reread the state.
    let end = loop {
        if let Err(end) = feed.next().await {
            break end;
        }
    };
    assert_eq!(end, FeedEnd::Replaced);

    // The diverged state is also gone from disk.
    cluster.kill(wrong).await;
    cluster.restart(wrong).await;
    cluster.linearize(wrong).await;
    assert_eq!(cluster.store(wrong).snapshot().node_count(), 200);
    assert_equal(&cluster, comparer.pass().await);
    assert_eq!(comparer.pass().await, None, "nothing has changed since");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_leader_transfers_leadership() {
    let mut cluster = start().await;
    let (wrong, _) = cluster.two_others(cluster.leader().await);
    restart_with_another_state(&mut cluster, wrong).await;
    let name = cluster.name(wrong);
    retry_until_some("it leads", async || {
        let _ = cluster.store(wrong).transfer_leadership(Some(&name)).await;
        cluster.store(wrong).leadership().borrow().is_self.then_some(())
    })
    .await;
    let found = StateComparer::new(cluster.store(wrong).clone()).pass().await.unwrap();
    assert_eq!(found.differing, [name.clone()].into());
    let leader = cluster.leader_without(wrong).await;
    assert_equal(&cluster, StateComparer::new(cluster.store(leader).clone()).pass().await);
    cluster.until(wrong, |state| replacements(state) == [message(&name)]).await;
    assert_eq!(cluster.store(wrong).snapshot().node_count(), 100);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn states_stay_equal_after_restart_and_catch_up() {
    let mut cluster = start().await;
    let (away, _) = cluster.two_others(cluster.leader().await);
    cluster.kill(away).await;
    cluster.write(100..150).await;
    let leader = cluster.leader().await;
    let mut comparer = StateComparer::new(cluster.store(leader).clone());
    let found = comparer.pass().await.unwrap();
    assert_eq!((found.differing.len(), found.unknown), (0, [cluster.name(away)].into()));
    cluster.restart(away).await;
    for round in 0..5 {
        cluster.write(150 + 10 * round..160 + 10 * round).await;
        cluster.linearize(away).await;
        assert_equal(&cluster, comparer.pass().await);
    }
    assert_eq!(replacements(&cluster.store(away).snapshot()), Vec::<String>::new());
    cluster.stop().await;
}
