//! Tests which behavior of a network leads to a report, on a paused clock.

use std::cell::RefCell;

use skein_common::random::SplitMix64;
use tokio::{
    net::TcpSocket,
    time::{Instant, advance},
};

use super::*;

/// Returns the reports of ten minutes with their times. `network` maps a probe's time to its round trip, or to `None`
/// if it is lost. All times are in milliseconds.
async fn reports(network: impl Fn(u128) -> Option<io::Result<u64>>) -> Vec<(u128, bool)> {
    let (started, reports) = (Instant::now(), RefCell::new(Vec::new()));
    let probe = || async {
        let Some(round_trip) = network(started.elapsed().as_millis()) else { return pending().await };
        sleep(Duration::from_millis(round_trip?)).await;
        Ok(())
    };
    let report = |silent| reports.borrow_mut().push((started.elapsed().as_millis(), silent));
    let _may_still_watch = timeout(Duration::from_mins(10), watch(probe, report)).await;
    reports.into_inner()
}

#[tokio::test(start_paused = true)]
async fn a_silent_machine_is_reported_until_it_responds_or_the_report_is_stale() {
    assert_eq!(reports(|at| (at <= 1_000).then_some(Ok(0))).await, [(4_000, true), (11_500, false)]);
    let returns = |at| (!(1_001..5_000).contains(&at)).then_some(Ok(0));
    assert_eq!(reports(returns).await, [(4_000, true), (5_000, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_firewall_a_slow_network_and_local_errors_are_no_evidence() {
    assert_eq!(reports(|_| None).await, []);
    assert_eq!(reports(|_| Some(Ok(2_000))).await, []);
    assert_eq!(
        reports(|at| Some(if at < 1_000 { Ok(0) } else { Err(ErrorKind::OutOfMemory.into()) })).await,
        []
    );
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_witness_is_no_evidence() {
    let pause = async {
        sleep(Duration::from_millis(750)).await;
        advance(Duration::from_secs(9)).await;
    };
    let losses_around_the_pause = |at| (!(1..10_000).contains(&at)).then_some(Ok(0));
    assert_eq!(tokio::join!(reports(losses_around_the_pause), pause).0, []);
}

#[tokio::test(start_paused = true)]
async fn losing_half_of_the_probes_is_no_evidence() {
    for seed in 0..20 {
        let random = RefCell::new(SplitMix64::new(seed));
        let lossy = |at| (at == 0 || random.borrow_mut().below(2) == 0).then_some(Ok(20));
        assert_eq!(reports(lossy).await, [], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_agent_leaves_only_a_leader_whose_messages_and_machine_have_both_stopped() {
    // The seconds for which the machine responds and the leader sends messages, and when the agent leaves.
    for (responds, sends, leaves) in [(1, 0, Some(3_600)), (1, 9, Some(12_600)), (99, 0, None), (0, 0, None)]
    {
        let (started, heard) = (Instant::now(), Notify::new());
        let probe =
            || async { if started.elapsed().as_secs() < responds { Ok(()) } else { pending().await } };
        let messages = async {
            for _ in 0..sends / 3 {
                sleep(Duration::from_secs(3)).await;
                heard.notify_one();
            }
        };
        let watching = timeout(Duration::from_mins(1), watch_leader(probe, &heard, Duration::from_secs(2)));
        let (left, ()) = tokio::join!(watching, messages);
        assert_eq!(left.ok().map(|()| started.elapsed().as_millis()), leaves);
    }
}

#[tokio::test]
async fn a_closed_port_is_a_response() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    probe(closed.local_addr().unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_report_survives_a_new_selection_but_not_a_new_address() {
    // The tasks never run, because this test does not yield.
    let target =
        |address: &str| PeerProbe { node_id: "a".into(), address: address.into(), ..PeerProbe::default() };
    let watch = MachineWatch::default();
    watch.set(vec![target("127.0.0.1")]);
    watch.machines.lock()["a"].is_silent.store(true, Relaxed);
    watch.set(vec![target("127.0.0.1")]);
    assert_eq!(watch.silent(), ["a"]);
    watch.set(vec![target("127.0.0.2")]);
    assert!(watch.silent().is_empty());
}
