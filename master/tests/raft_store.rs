//! Tests with three real stores in one process, over real gRPC on loopback: bootstrap, writes, failover, catch-up and
//! membership changes. The tests poll for conditions, and the operating system assigns the ports.

mod copies;
mod failover;
mod faults;
mod floor;
mod gate;
mod harness;
mod recover;
mod state_comparison;
mod strangers;
mod write_cost;

use std::collections::BTreeSet;

use gate::LinkState;
use harness::{StoreTestCluster, register, register_as, retry_until_some};
use skein_common::Revision;
use skein_master_consensus::store::{
    Compacted, FeedEnd, MasterVersion, MembershipError, ProposeError, Role, StoreOptions,
};
use skein_master_state::FeatureLevel;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_forwards_writes_and_serves_linearizable_reads() {
    let cluster = StoreTestCluster::start(3).await;
    let leader = cluster.leader().await;
    let (one, other) = cluster.two_others(leader);
    let mut last = Revision(0);
    for number in 0..20 {
        let committed = cluster.store(one).propose(register(number)).await.unwrap();
        assert!(committed.outcome.is_ok() && committed.revision > last);
        last = committed.revision;
        // The master that received the request responds only after it has applied the command itself.
        assert_eq!(cluster.store(one).snapshot().node_count(), usize::try_from(number).unwrap() + 1);
        // Any other master has it after a linearizable read.
        assert!(cluster.linearize(other).await >= last);
        assert_eq!(cluster.store(other).snapshot().node_count(), usize::try_from(number).unwrap() + 1);
    }
    assert!(cluster.linearize(leader).await >= last);
    let status = cluster.store(other).status();
    assert_eq!(status.members.len(), 3);
    assert!(status.members.iter().all(|member| member.role == Role::Voter));
    assert_eq!(status.leader, Some(cluster.name(leader)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejection_reaches_the_caller_through_the_leader() {
    let cluster = StoreTestCluster::start(3).await;
    let leader = cluster.leader().await;
    let (follower, _) = cluster.two_others(leader);
    cluster.store(follower).propose(register_as(1, "same")).await.unwrap();
    let committed = cluster.store(follower).propose(register_as(2, "same")).await.unwrap();
    assert!(committed.outcome.is_err(), "{committed:?}");
    // An invalid command never enters the log, so it does not consume a revision.
    let refused = cluster.store(follower).propose(register_as(3, "")).await.unwrap_err();
    assert!(matches!(refused, ProposeError::Invalid(_)), "{refused}");
    let next = cluster.store(follower).propose(register(4)).await.unwrap();
    assert_eq!(next.revision.0, committed.revision.0 + 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_a_full_cluster_restart() {
    let mut cluster = StoreTestCluster::start(3).await;
    cluster.write(0..50).await;
    let term = cluster.store(0).status().term;
    for node in 0..3 {
        cluster.kill(node).await;
    }
    for node in [2, 0, 1] {
        cluster.restart(node).await;
    }
    for node in 0..3 {
        cluster.linearize(node).await;
        assert_eq!(cluster.store(node).snapshot().node_count(), 50);
    }
    assert!(cluster.store(0).status().term > term, "a restart is a new election");
    cluster.write(50..60).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_catches_up_from_the_log_and_from_a_snapshot() {
    let mut cluster = StoreTestCluster::start_with(3, |options| {
        options.timing.snapshot_every = 100;
        options.timing.keep_entries = 10;
    })
    .await;
    let leader = cluster.leader().await;
    let (away, _) = cluster.two_others(leader);
    cluster.kill(away).await;
    cluster.write(0..20).await;
    cluster.restart(away).await;
    cluster.until(away, |state| state.node_count() == 20).await;
    assert_eq!(cluster.store(away).status().snapshot, 0, "this was the log");

    cluster.kill(away).await;
    cluster.write(20..400).await;
    let purged = async |cluster: &StoreTestCluster| cluster.store(cluster.leader().await).status().purged;
    while purged(&cluster).await < 100 {
        tokio::task::yield_now().await;
    }
    cluster.restart(away).await;
    cluster.until(away, |state| state.node_count() == 400).await;
    let snapshot = async || (cluster.store(away).status().snapshot >= 100).then_some(());
    retry_until_some("this was a snapshot", snapshot).await;
    // Changes before a received snapshot can no longer be followed.
    let oldest = match cluster.store(away).feed(Revision(5)) {
        Err(Compacted { oldest }) => oldest,
        Ok(_) => panic!("the history before the snapshot is unknown here"),
    };
    assert!(cluster.store(away).feed(oldest).is_ok());

    // The received snapshot and the later log survive another restart.
    cluster.kill(away).await;
    cluster.restart(away).await;
    cluster.until(away, |state| state.node_count() == 400).await;
    cluster.write(400..410).await;
    cluster.until(away, |state| state.node_count() == 410).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_compacted_by_size() {
    let mut cluster = StoreTestCluster::start_with(3, |options| {
        options.timing.snapshot_bytes = 20_000;
        options.timing.keep_bytes = 5_000;
    })
    .await;
    let (away, _) = cluster.two_others(cluster.leader().await);
    cluster.kill(away).await;
    // Far fewer entries than between two snapshots.
    cluster.write(0..95).await;
    let leader = cluster.leader().await;
    retry_until_some("a snapshot", async || (cluster.store(leader).status().snapshot > 0).then_some(()))
        .await;
    // The next snapshot waits until the log is larger than this one, in which a node takes more space than its entry.
    cluster.write(95..400).await;
    retry_until_some("only the newest entries are left", async || {
        let status = cluster.store(leader).status();
        (status.purged > 100 && status.purged <= status.snapshot).then_some(())
    })
    .await;
    cluster.restart(away).await;
    cluster.until(away, |state| state.node_count() == 400).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fourth_master_joins_and_the_leader_is_removed() {
    let mut cluster = StoreTestCluster::start(3).await;
    cluster.write(0..10).await;
    let follower = cluster.two_others(cluster.leader().await).0;
    let fourth = cluster.add_waiting().await;
    let refused = cluster.store(fourth).propose(register(90)).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NoLeader { .. }), "it belongs to nobody yet");

    // The request goes to a follower, and is idempotent.
    for _ in 0..2 {
        cluster.store(follower).add_master(cluster.member(fourth)).await.unwrap();
    }
    cluster.until(fourth, |state| state.node_count() == 10).await;
    let roles = |cluster: &StoreTestCluster, node| {
        let members = cluster.store(node).status().members;
        members.into_iter().map(|member| (member.name, member.role == Role::Voter)).collect::<BTreeSet<_>>()
    };
    retry_until_some("four voters", async || {
        let roles = roles(&cluster, follower);
        (roles.len() == 4 && roles.iter().all(|(_, voter)| *voter)).then_some(())
    })
    .await;

    let leader = cluster.leader().await;
    let asked = cluster.two_others(leader).0;
    let removed = cluster.name(leader);
    cluster.store(asked).remove_master(&removed).await.unwrap();
    retry_until_some("asked again", async || cluster.store(asked).remove_master(&removed).await.ok()).await;
    let after = cluster.leader_without(leader).await;
    assert_ne!(after, leader);
    cluster.store(fourth).propose(register(10)).await.unwrap();
    cluster.until(asked, |state| state.node_count() == 11).await;
    retry_until_some("it is no member", async || {
        roles(&cluster, asked).iter().all(|(name, _)| *name != removed).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_removed_leader_of_two_masters_stops_leading() {
    let cluster = StoreTestCluster::start(2).await;
    let leader = cluster.leader().await;
    let other = 1 - leader;
    cluster.store(other).remove_master(&cluster.name(leader)).await.unwrap();
    let leads = |node| cluster.store(node).leadership().borrow().is_self;
    retry_until_some("only the other leads", async || (leads(other) && !leads(leader)).then_some(())).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_master_must_support_the_cluster_level() {
    let earlier = |options: &mut StoreOptions| {
        if options.me.name == "m2" {
            options.version = MasterVersion { version: "0.7.0".to_owned(), level: FeatureLevel::SEVENTH };
        }
    };
    let mut cluster = StoreTestCluster::start_with(1, earlier).await;

    let new = cluster.add_waiting().await;
    let refused = cluster.store(0).add_master(cluster.member(new)).await.unwrap_err();
    assert_eq!(refused.to_string(), "m2 runs 0.7.0, and this cluster needs 0.8 or newer: upgrade m2 first");
    assert_eq!(cluster.store(0).status().members.len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn add_master_survives_leader_failure() {
    let mut cluster = StoreTestCluster::start(3).await;
    cluster.write(0..5).await;
    let leader = cluster.leader().await;
    let asked = cluster.two_others(leader).0;
    let fourth = cluster.add_waiting().await;
    // Prevents it from catching up yet.
    cluster.set_link_state(fourth, LinkState::Stuck).await;
    let (store, member) = (cluster.store(asked).clone(), cluster.member(fourth));
    let adding = tokio::spawn(async move { store.add_master(member).await });
    let is_learner = async || (cluster.store(asked).status().members.len() == 4).then_some(());
    retry_until_some("the leader adds it", is_learner).await;
    cluster.kill(leader).await;
    cluster.set_link_state(fourth, LinkState::Open).await;
    adding.await.unwrap().unwrap();
    let status = cluster.store(asked).status();
    let voters = status.members.iter().filter(|member| member.role == Role::Voter);
    assert_eq!(voters.count(), 4);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_is_not_removed_when_the_others_have_no_quorum() {
    let mut cluster = StoreTestCluster::start(3).await;
    cluster.write(0..5).await;
    let leader = cluster.leader().await;
    let (dead, alive) = cluster.two_others(leader);
    cluster.kill(dead).await;
    for removed in [alive, leader] {
        let refused = cluster.store(alive).remove_master(&cluster.name(removed)).await.unwrap_err();
        assert!(matches!(refused, MembershipError::Refused(_)), "{refused}");
        let next = format!("restart {} or remove it first", cluster.name(dead));
        assert!(refused.to_string().contains(&next), "{refused}");
    }
    cluster.write(5..10).await;
    // The failed master can be removed, and then both remaining ones form the quorum.
    cluster.store(alive).remove_master(&cluster.name(dead)).await.unwrap();
    cluster.write(10..15).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_of_two_concurrent_joins_gets_a_name() {
    let mut cluster = StoreTestCluster::start(1).await;
    let leader = cluster.leader().await;
    let (first, second) = (cluster.add_waiting().await, cluster.add_waiting().await);
    let mut twin = cluster.member(second);
    twin.name = cluster.name(first);
    let store = cluster.store(leader);
    let (added, rejected) = tokio::join!(store.add_master(cluster.member(first)), store.add_master(twin));
    added.unwrap();
    let rejected = rejected.unwrap_err().to_string();
    assert!(rejected.contains("another name"), "{rejected}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicting_member_addresses_are_rejected() {
    let cluster = StoreTestCluster::start(3).await;
    cluster.leader().await;
    let mut moved = cluster.member(1);
    moved.cluster_address = "127.0.0.1:1".to_owned();
    let refused = cluster.store(0).add_master(moved).await.unwrap_err().to_string();
    assert!(refused.contains("give the new master another name"), "{refused}");
    let mut known = cluster.member(1);
    known.api_address = "127.0.0.1:4711".to_owned();
    cluster.store(0).add_master(known).await.unwrap();
    retry_until_some("its API moved", async || {
        let members = cluster.store(0).status().members;
        members.iter().any(|member| member.api_address == "127.0.0.1:4711").then_some(())
    })
    .await;
    let mut same = cluster.member(1);
    same.name = "m9".to_owned();
    let refused = cluster.store(0).add_master(same).await.unwrap_err().to_string();
    assert!(refused.contains("has the cluster address"), "{refused}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_masters_move_to_other_addresses() {
    let mut cluster = StoreTestCluster::start(3).await;
    cluster.write(0..10).await;
    for node in 0..3 {
        cluster.kill(node).await;
        cluster.relocate(node).await;
    }
    for node in 0..3 {
        cluster.restart(node).await;
    }
    cluster.write(10..20).await;
    // Each master announces its current address, until the membership contains it.
    for node in 0..3 {
        let member = cluster.member(node);
        retry_until_some("it is announced", async || {
            cluster.store(node).add_master(member.clone()).await.ok()
        })
        .await;
        cluster.until_member(node, &member).await;
    }
    cluster.write(20..30).await;
    for node in 0..3 {
        cluster.until(node, |state| state.node_count() == 30).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_master_moves_unless_it_was_removed() {
    let mut cluster = StoreTestCluster::start(3).await;
    cluster.write(0..5).await;
    let leader = cluster.leader().await;
    let (moved, _) = cluster.two_others(leader);
    cluster.acknowledged(leader, moved).await;
    cluster.kill(moved).await;
    cluster.relocate(moved).await;
    cluster.restart(moved).await;
    let announce =
        async |cluster: &StoreTestCluster| cluster.store(moved).add_master(cluster.member(moved)).await;
    retry_until_some("it is announced", async || announce(&cluster).await.ok()).await;
    cluster.write(5..10).await;
    cluster.until(moved, |state| state.node_count() == 10).await;

    cluster.kill(moved).await;
    cluster.store(leader).remove_master(&cluster.name(moved)).await.unwrap();
    cluster.relocate(moved).await;
    cluster.restart(moved).await;
    let is_removed = |error: &MembershipError| error.to_string().contains("has been removed");
    retry_until_some("it is rejected", async || announce(&cluster).await.err().filter(is_removed)).await;
    assert_eq!(cluster.store(leader).status().members.len(), 2);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request() {
    let mut cluster = StoreTestCluster::start(3).await;
    let leader = cluster.leader().await;
    let (heir, asked) = cluster.two_others(leader);
    cluster.store(asked).transfer_leadership(Some(&cluster.name(heir))).await.unwrap();
    retry_until_some("it leads", async || cluster.store(heir).leadership().borrow().is_self.then_some(()))
        .await;
    assert!(cluster.store(asked).transfer_leadership(Some("nobody")).await.is_err());
    cluster.write(0..5).await;
    cluster.kill(leader).await;
    let refused = cluster.store(heir).transfer_leadership(Some(&cluster.name(leader))).await;
    assert!(matches!(refused, Err(MembershipError::Refused(_))), "{refused:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_feed_gives_every_change_once_and_in_order() {
    let cluster = StoreTestCluster::start(3).await;
    let follower = cluster.two_others(cluster.leader().await).0;
    let mut feed = cluster.store(follower).feed(Revision(0)).unwrap();
    cluster.write(0..30).await;
    let mut seen = Vec::new();
    while seen.len() < 30 {
        seen.extend(feed.next().await.unwrap().iter().map(|batch| batch.revision));
    }
    assert!(seen.is_sorted_by(|one, next| one < next));
    // A feed that resumes in the middle returns exactly the remaining changes.
    let mut resumed = cluster.store(follower).feed(seen[9]).unwrap();
    let mut rest = Vec::new();
    while rest.len() < 20 {
        rest.extend(resumed.next().await.unwrap().iter().map(|batch| batch.revision));
    }
    assert_eq!(rest, seen[10..]);
    cluster.stop().await;
    assert_eq!(feed.next().await, Err(FeedEnd::Closed));
}
