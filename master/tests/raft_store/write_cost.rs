//! Counts the work of one write. Unlike its duration, that does not depend on the machine.

use super::harness::{StoreTestCluster, register, without_elections};

const WRITES: u64 = 200;
/// For what does not grow with the writes, such as opening connections.
const SPARE: u64 = WRITES / 4;

#[tokio::test]
async fn a_write_takes_one_entry_one_sync_per_master_and_two_messages_per_follower() {
    let cluster = StoreTestCluster::start_with(3, |options| {
        without_elections(options);
        options.timing.heartbeat_ms = 60_000;
    })
    .await;
    let leader = cluster.leader().await;
    // Waiting for all masters keeps writes from sharing any work.
    let write = async |number| {
        let revision = cluster.store(leader).propose(register(number)).await.unwrap().revision;
        for node in 0..3 {
            cluster.store(node).changed().wait_for(|applied| *applied >= revision).await.unwrap();
        }
        revision.0
    };
    let work = |node| (cluster.store(node).syncs().count, cluster.received(node));
    let (first, before) = (write(0).await, [0, 1, 2].map(work));
    let mut last = first;
    for number in 1..=WRITES {
        last = write(number).await;
    }
    assert!(last - first <= WRITES + SPARE, "{} entries", last - first);
    for (node, (earlier_syncs, earlier)) in before.into_iter().enumerate() {
        let (syncs, now) = work(node);
        let (syncs, reads, bytes) =
            (syncs - earlier_syncs, now.reads - earlier.reads, now.bytes - earlier.bytes);
        println!("master {node}: {syncs} syncs, {reads} reads, {bytes} bytes");
        // The entry, and then its commit.
        let messages = if node == leader { 0 } else { 2 * WRITES };
        assert!((1..=WRITES + SPARE).contains(&syncs));
        assert!((messages / 4..=messages + SPARE).contains(&reads));
        assert!(bytes <= 800 * WRITES);
    }
    cluster.stop().await;
}
