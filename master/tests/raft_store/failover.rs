//! Elections that do not wait for the election timeout, which is longer here than any test waits.

use std::time::Duration;

use skein_master_consensus::store::{RaftTiming, StoreOptions};
use tokio::time::timeout;

use super::{gate::LinkState, harness::StoreTestCluster};

fn never_time_out(options: &mut StoreOptions) {
    options.timing =
        RaftTiming { election_min_ms: 600_000, election_max_ms: 1_200_000, ..RaftTiming::default() };
}

/// The followers, once they have the same log. The first has the lower ID, and is therefore the better candidate.
async fn successors(cluster: &StoreTestCluster, leader: usize) -> [usize; 2] {
    cluster.write(0..1).await;
    let mut followers = <[usize; 2]>::from(cluster.two_others(leader));
    for follower in followers {
        cluster.until(follower, |state| state.node_count() == 1).await;
    }
    followers.sort_by_key(|follower| cluster.store(*follower).status().id);
    followers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exited_leader_is_replaced_without_the_election_timeout() {
    let mut cluster = StoreTestCluster::start_with(3, never_time_out).await;
    let leader = cluster.leader().await;
    let [first, second] = successors(&cluster, leader).await;
    cluster.kill(leader).await;
    assert_eq!(cluster.leader().await, first);
    cluster.write(1..2).await;
    cluster.linearize(second).await;
    assert_eq!(cluster.store(second).snapshot().node_count(), 2);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_follower_does_not_delay_the_election() {
    let mut cluster = StoreTestCluster::start_with(3, never_time_out).await;
    let leader = cluster.leader().await;
    let [lagging, current] = successors(&cluster, leader).await;
    cluster.set_link_state(lagging, LinkState::Shut).await;
    cluster.write(1..5).await;
    cluster.write(5..10).await;
    cluster.kill(leader).await;
    // Only the lagging follower's pre-votes arrive now. The wait also outlasts the stopped leader's replication backoff,
    // after which its task, unlike a killed process, would still deliver the missing entries.
    let mut leadership = cluster.store(lagging).leadership();
    let term = leadership.borrow().term;
    let campaign = leadership.wait_for(|seen| seen.term > term);
    assert!(timeout(Duration::from_secs(2), campaign).await.is_err(), "the pre-vote succeeded");
    cluster.set_link_state(lagging, LinkState::Open).await;
    assert_eq!(cluster.leader().await, current);
    cluster.until(lagging, |state| state.node_count() == 10).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_follower_that_suspects_an_exit_does_not_depose_the_leader() {
    let mut cluster = StoreTestCluster::start_with(3, |options| {
        never_time_out(options);
        // No heartbeat is ever overdue, so the other follower has no reason to probe the leader.
        options.timing.heartbeat_ms = 60_000;
    })
    .await;
    let leader = cluster.leader().await;
    let [suspicious, _] = successors(&cluster, leader).await;
    let term = cluster.store(leader).status().term;
    cluster.set_link_state(leader, LinkState::Shut).await;
    cluster.set_link_state(suspicious, LinkState::Shut).await;
    let mut leadership = cluster.store(suspicious).leadership();
    let campaign = leadership.wait_for(|seen| seen.term > term);
    assert!(timeout(Duration::from_secs(1), campaign).await.is_err(), "the pre-vote succeeded");
    cluster.write(1..2).await;
    assert_eq!(cluster.store(leader).status().term, term);
    cluster.stop().await;
}
