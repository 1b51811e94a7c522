//! Tests of UDP: a source sticks to its endpoint, and moves to another if that endpoint is removed or not listening.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use skein_common::service::{BalanceMode, BalancePolicy, BalancingAlgorithm, Protocol};
use tokio::{net::UdpSocket, task::JoinHandle, time};

use super::{TestBalancer, TestEndpoint};

/// Timeout for a reply on the same machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A reply that has not arrived by then counts as lost. A late reply would be mistaken for the next one.
const LOST_AFTER: Duration = Duration::from_secs(2);

fn policy() -> BalancePolicy {
    let slow_start = Duration::ZERO;
    BalancePolicy {
        mode: BalanceMode::Tcp,
        algorithm: BalancingAlgorithm::RoundRobin,
        slow_start,
        ..BalancePolicy::default()
    }
}

/// Replies to each datagram except `hush` with its number and the datagram.
pub async fn echo(number: u64) -> (TestEndpoint, JoinHandle<()>) {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = socket.local_addr().unwrap();
    let serving = tokio::spawn(async move {
        let mut datagram = [0; 2048];
        while let Ok((length, peer)) = socket.recv_from(&mut datagram).await {
            let text = String::from_utf8_lossy(&datagram[..length]).into_owned();
            if text != "hush" {
                socket.send_to(format!("{number}:{text}").as_bytes(), peer).await.unwrap();
            }
        }
    });
    (TestEndpoint::at(number, address), serving)
}

/// Replaces the endpoints of the UDP port.
pub async fn serve(rig: &mut TestBalancer, endpoints: &[&TestEndpoint]) {
    let mut update = rig.update(endpoints);
    update.services[0].ports[0].protocol = Protocol::Udp;
    rig.handle.apply_fully(update).await.unwrap();
}

async fn client(rig: &TestBalancer) -> UdpSocket {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    socket.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, rig.port))).await.unwrap();
    socket
}

/// Returns the first reply. Resends the datagram if it was lost, as UDP clients do.
pub async fn ask(client: &UdpSocket, text: &str) -> String {
    ask_every(LOST_AFTER, client, text).await
}

async fn ask_every(pause: Duration, client: &UdpSocket, text: &str) -> String {
    let mut answer = [0; 2048];
    let asking = async {
        loop {
            client.send(text.as_bytes()).await.unwrap();
            if let Ok(Ok(length)) = time::timeout(pause, client.recv(&mut answer)).await {
                return String::from_utf8_lossy(&answer[..length]).into_owned();
            }
        }
    };
    time::timeout(TEST_TIMEOUT, asking).await.unwrap()
}

#[tokio::test]
async fn a_source_stays_with_its_endpoint() {
    let ((one, _one), (two, _two)) = (echo(1).await, echo(2).await);
    let mut rig = TestBalancer::start(policy(), &[]).await;
    serve(&mut rig, &[&one, &two]).await;
    let mut all = BTreeSet::new();
    for _ in 0..4 {
        let client = client(&rig).await;
        let mut of_one = BTreeSet::new();
        for _ in 0..5 {
            of_one.insert(ask(&client, "hello").await);
        }
        assert_eq!(of_one.len(), 1, "{of_one:?}");
        all.extend(of_one);
    }
    assert_eq!(all, BTreeSet::from(["1:hello".to_owned(), "2:hello".to_owned()]));
}

#[tokio::test]
async fn the_first_datagram_of_a_source_is_not_lost() {
    let (one, _one) = echo(1).await;
    let mut rig = TestBalancer::start(policy(), &[]).await;
    serve(&mut rig, &[&one]).await;
    let client = client(&rig).await;
    client.send(b"once").await.unwrap();
    let mut answer = [0; 16];
    let length = time::timeout(TEST_TIMEOUT, client.recv(&mut answer)).await.unwrap().unwrap();
    assert_eq!(&answer[..length], b"1:once");
}

#[tokio::test]
async fn removed_endpoint_gets_no_datagrams_and_its_lease_is_released() {
    let ((one, _one), (two, _two)) = (echo(1).await, echo(2).await);
    let mut rig = TestBalancer::start(policy(), &[]).await;
    serve(&mut rig, &[&one]).await;
    let client = client(&rig).await;
    assert_eq!(ask(&client, "a").await, "1:a");
    // The endpoint has not replied yet, so it counts as busy for a while.
    client.send(b"hush").await.unwrap();
    serve(&mut rig, &[&two]).await;
    assert_eq!(ask(&client, "b").await, "2:b");
    let mut applied = rig.handle.begin_session().await;
    let free = applied.wait_for(|applied| applied.busy.is_empty());
    time::timeout(TEST_TIMEOUT, free).await.unwrap().unwrap();
}

#[tokio::test]
async fn endpoint_that_is_not_listening_is_skipped() {
    let (two, _two) = echo(2).await;
    let (gone, serving) = echo(1).await;
    serving.abort();
    let _ = serving.await;
    let mut rig = TestBalancer::start(policy(), &[]).await;
    serve(&mut rig, &[&gone, &two]).await;
    for _ in 0..3 {
        // Some datagrams are lost there. Each client makes only one request, so a late reply does no harm.
        let answer = ask_every(Duration::from_millis(200), &client(&rig).await, "x").await;
        assert_eq!(answer, "2:x");
    }
}

#[tokio::test]
async fn port_is_closed_when_its_service_is_removed() {
    let (one, _one) = echo(1).await;
    let mut rig = TestBalancer::start(policy(), &[]).await;
    serve(&mut rig, &[&one]).await;
    assert_eq!(ask(&client(&rig).await, "x").await, "1:x");
    let mut update = rig.update(&[]);
    update.services.clear();
    rig.handle.apply_fully(update).await.unwrap();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, rig.port));
    let freed = async {
        while std::net::UdpSocket::bind(address).is_err() {
            tokio::task::yield_now().await;
        }
    };
    time::timeout(TEST_TIMEOUT, freed).await.unwrap();
}

#[tokio::test]
async fn with_affinity_a_source_keeps_its_endpoint_by_its_address() {
    let ((one, _one), (two, _two)) = (echo(1).await, echo(2).await);
    let policy = BalancePolicy { affinity: Some(Duration::from_secs(60)), ..policy() };
    let mut rig = TestBalancer::start(policy, &[]).await;
    serve(&mut rig, &[&one, &two]).await;
    let first = ask(&client(&rig).await, "x").await;
    for _ in 0..5 {
        assert_eq!(ask(&client(&rig).await, "x").await, first, "another port of the same client");
    }
    let (left, stays) = if first == "1:x" { (two, "2:x") } else { (one, "1:x") };
    serve(&mut rig, &[&left]).await;
    assert_eq!(ask(&client(&rig).await, "x").await, stays, "what has left is not kept");
    rig.stop().await;
}

#[tokio::test]
async fn tcp_and_udp_load_of_one_port_are_both_reported() {
    let ((one, _one), stream) = (echo(1).await, TestEndpoint::start(2).await);
    let mut rig = TestBalancer::start(policy(), &[]).await;
    let mut update = rig.update(&[&stream]);
    let mut datagrams = rig.update(&[&one]).services.remove(0).ports.remove(0);
    datagrams.protocol = Protocol::Udp;
    update.services[0].ports.push(datagrams);
    rig.handle.apply_fully(update).await.unwrap();
    assert_eq!(ask(&client(&rig).await, "x").await, "1:x");
    assert_eq!(rig.get("/who").await.0, 200);
    let report = rig.report();
    let told = report.ports.iter().map(|port| (port.protocol, port.instances[0].instance));
    let told: Vec<_> = told.collect();
    assert_eq!(told, [(Protocol::Tcp, stream.instance), (Protocol::Udp, one.instance)]);
    assert_eq!(rig.handle.meter().read().len(), 2);
    rig.stop().await;
}
