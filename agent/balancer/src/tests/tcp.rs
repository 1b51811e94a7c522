//! Tests of `tcp` mode: what happens to connections whose instance is removed, and what is counted.

use std::{net::Ipv4Addr, time::Duration};

use skein_common::{
    metric::load::{RequestCounts, ResultCounts},
    service::{BalanceMode, BalancePolicy, BalancingAlgorithm},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    TestBalancer, TestEndpoint,
    endpoint::{KeepAliveClient, send_keep_alive_requests},
};

const SOON: Duration = Duration::from_secs(20);

fn tcp() -> BalancePolicy {
    BalancePolicy { mode: BalanceMode::Tcp, slow_start: Duration::ZERO, ..BalancePolicy::default() }
}

#[tokio::test]
async fn the_next_request_goes_to_another_instance_when_one_leaves() {
    let [one, two] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let mut rig = TestBalancer::start(tcp(), &[&one]).await;
    let mut kept = KeepAliveClient::connect(rig.port).await;
    assert_eq!(kept.get("web", "/who").await, (200, "1".to_owned()));
    let mut applied = rig.handle.begin_session().await;
    rig.serve(&[&two]).await;
    // The masters stop the instance then: no request uses it, although the client stays connected.
    timeout(SOON, applied.wait_for(|now| now.busy.is_empty())).await.unwrap().unwrap();
    for _ in 0..2 {
        assert_eq!(kept.get("web", "/who").await, (200, "2".to_owned()));
    }
    rig.stop().await;
}

#[tokio::test]
async fn the_connections_of_a_pool_spread_to_a_new_instance_unless_they_have_affinity() {
    let [one, two] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let sticky = BalancePolicy { affinity: Some(SOON * 100), ..tcp() };
    let mut sites = Vec::new();
    for policy in [sticky, tcp()] {
        let (mut rig, mut pool) = (TestBalancer::start(policy, &[&one]).await, Vec::new());
        for _ in 0..4 {
            let mut client = KeepAliveClient::connect(rig.port).await;
            assert_eq!(client.get("web", "/who").await, (200, "1".to_owned()));
            pool.push(client);
        }
        rig.serve(&[&one, &two]).await;
        sites.push((rig, pool));
    }
    let spreading = async {
        loop {
            let mut answers = String::new();
            for client in sites.iter_mut().flat_map(|(_, pool)| pool) {
                let (status, body) = client.get("web", "/who").await;
                assert_eq!(status, 200);
                answers.push_str(&body);
            }
            assert_eq!(&answers[..4], "1111");
            if answers.matches('2').count() == 2 {
                break;
            }
        }
    };
    timeout(SOON, spreading).await.unwrap();
    for (rig, pool) in sites {
        drop(pool);
        rig.stop().await;
    }
}

#[tokio::test]
async fn a_move_to_an_instance_that_refuses_it_costs_no_request_even_without_retries() {
    // Bound, so that no other test gets the port, but not listening.
    let (one, closed) = (TestEndpoint::start(1).await, TcpSocket::new_v4().unwrap());
    closed.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let (mut rig, mut pool) =
        (TestBalancer::start(BalancePolicy { retries: 0, ..tcp() }, &[&one]).await, Vec::new());
    for _ in 0..4 {
        let mut client = KeepAliveClient::connect(rig.port).await;
        assert_eq!(client.get("web", "/who").await.0, 200);
        pool.push(client);
    }
    rig.serve(&[&one, &TestEndpoint::at(2, closed.local_addr().unwrap())]).await;
    let using = async {
        while rig.handle.meter().read()[0].instances[1].counts.endings.unreachable == 0 {
            for client in &mut pool {
                assert_eq!(client.get("web", "/who").await, (200, "1".to_owned()));
            }
        }
    };
    timeout(SOON, using).await.unwrap();
    drop(pool);
    rig.stop().await;
}

#[tokio::test]
async fn an_instance_whose_clients_give_up_is_ejected_in_both_modes() {
    let (silent, two) =
        (TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap(), TestEndpoint::start(2).await);
    let one = TestEndpoint::at(1, silent.local_addr().unwrap());
    let run = async |mode| {
        let policy = BalancePolicy { mode, algorithm: BalancingAlgorithm::RoundRobin, ..tcp() };
        let rig = TestBalancer::start(policy, &[&one, &two]).await;
        while rig.handle.meter().read()[0].instances[0].out.is_none() {
            let _ = timeout(Duration::from_millis(500), rig.get("/who")).await;
        }
        rig.stop().await;
    };
    timeout(2 * SOON, async { tokio::join!(run(BalanceMode::Tcp), run(BalanceMode::Http)) }).await.unwrap();
}

#[tokio::test]
async fn the_next_request_goes_to_the_service_that_took_over_the_port() {
    let [one, two] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let mut rig = TestBalancer::start(tcp(), &[&one]).await;
    let mut kept = KeepAliveClient::connect(rig.port).await;
    assert_eq!(kept.get("web", "/who").await, (200, "1".to_owned()));
    let mut applied = rig.handle.begin_session().await;
    let mut update = rig.update(&[&two]);
    update.services[0].service = skein_common::ServiceId::from_random(2);
    rig.handle.apply_fully(update).await.unwrap();
    timeout(SOON, applied.wait_for(|now| now.busy.is_empty())).await.unwrap().unwrap();
    for client in [&mut KeepAliveClient::connect(rig.port).await, &mut kept] {
        assert_eq!(client.get("web", "/who").await, (200, "2".to_owned()));
    }
    rig.stop().await;
}

#[tokio::test]
async fn in_flight_request_finishes_on_its_original_instance() {
    let [one, two] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let mut rig = TestBalancer::start(tcp(), &[&one]).await;
    let mut stream = rig.connect().await;
    let begun = b"POST /echo HTTP/1.1\r\nhost: web\r\ncontent-length: 4\r\n\r\nab";
    stream.write_all(begun).await.unwrap();
    while one.served() < 1 {
        tokio::task::yield_now().await;
    }
    rig.serve(&[&two]).await;
    stream.write_all(b"cd").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"abcd") {
        answer.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(b"GET /who HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.ends_with("\r\n\r\n2"), "{answer}");
    assert_eq!((one.served(), two.served()), (1, 1));
    rig.stop().await;
}

#[tokio::test]
async fn server_first_connection_moves_to_another_instance() {
    let listeners = [
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
    ];
    let [first, second] = listeners.map(Result::unwrap);
    let at = |number, listener: &TcpListener| TestEndpoint::at(number, listener.local_addr().unwrap());
    let mut rig = TestBalancer::start(tcp(), &[&at(1, &first)]).await;
    let mut client = rig.connect().await;
    let _silent = first.accept().await.unwrap();
    rig.serve(&[&at(2, &second)]).await;
    let (mut greeting, _) = timeout(SOON, second.accept()).await.unwrap().unwrap();
    greeting.write_all(b"220 mail\r\n").await.unwrap();
    let mut heard = [0; 10];
    client.read_exact(&mut heard).await.unwrap();
    assert_eq!(&heard, b"220 mail\r\n");
    rig.stop().await;
}

#[tokio::test]
async fn non_http_connection_stays_with_its_instance() {
    let [one, two] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let mut rig = TestBalancer::start(tcp(), &[&one]).await;
    let mut stream = rig.connect().await;
    let request = b"GET /upgrade HTTP/1.1\r\nhost: web\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let mut applied = rig.handle.begin_session().await;
    rig.serve(&[&two]).await;
    for _ in 0..3 {
        stream.write_all(b"ping").await.unwrap();
        let mut echo = [0; 4];
        stream.read_exact(&mut echo).await.unwrap();
        assert_eq!(&echo, b"ping");
    }
    assert_eq!(applied.borrow().busy, [one.instance]);
    drop(stream);
    timeout(SOON, applied.wait_for(|now| now.busy.is_empty())).await.unwrap().unwrap();
    rig.stop().await;
}

#[tokio::test]
async fn only_an_unanswered_request_delays_the_stop_of_the_last_instance() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let database = TestEndpoint::at(1, listener.local_addr().unwrap());
    let mut rig = TestBalancer::start(tcp(), &[&database]).await;
    let mut client = rig.connect().await;
    client.write_u8(0).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    server.read_u8().await.unwrap();
    let mut applied = rig.handle.begin_session().await;
    rig.serve(&[]).await;
    for _ in 0..2 {
        let released = timeout(Duration::from_millis(800), applied.wait_for(|now| now.busy.is_empty())).await;
        assert!(released.map(drop).is_err());
        server.write_u8(1).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 1);
        timeout(SOON, applied.wait_for(|now| now.busy.is_empty())).await.unwrap().unwrap();
        client.write_u8(0).await.unwrap();
        timeout(SOON, applied.wait_for(|now| !now.busy.is_empty())).await.unwrap().unwrap();
    }
    drop((client, server));
    rig.stop().await;
}

/// As in a rollout: each instance is removed, and killed as soon as no request uses it.
#[tokio::test]
async fn keep_alive_requests_are_not_lost_during_a_rollout() {
    let mut old = TestEndpoint::start(1).await;
    let mut rig = TestBalancer::start(tcp(), &[&old]).await;
    let mut applied = rig.handle.begin_session().await;
    let done = CancellationToken::new();
    let clients: Vec<_> =
        (0..8).map(|_| tokio::spawn(send_keep_alive_requests(rig.port, done.clone()))).collect();
    for number in 2..20 {
        while old.served() < 50 {
            tokio::task::yield_now().await;
        }
        let new = TestEndpoint::start(number).await;
        rig.serve(&[&new]).await;
        timeout(SOON, applied.wait_for(|now| now.busy.is_empty())).await.unwrap().unwrap();
        old.kill().await;
        old = new;
    }
    done.cancel();
    for client in clients {
        let answered = client.await.unwrap().expect("every request is answered");
        assert!(answered > 0);
    }
    rig.stop().await;
}

async fn counted(rig: &TestBalancer, until: impl Fn(&RequestCounts) -> bool) -> RequestCounts {
    let counting = async {
        loop {
            let measured = rig.handle.meter().read();
            let counts = &measured[0].instances[0].counts;
            if until(counts) {
                return counts.clone();
            }
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, counting).await.expect("they are counted")
}

#[tokio::test]
async fn http_requests_are_counted_in_tcp_mode() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(tcp(), &[&one]).await;
    let mut kept = KeepAliveClient::connect(rig.port).await;
    for path in ["/who", "/unwell-on-1", "/who"] {
        kept.get("web", path).await;
    }
    let counts = counted(&rig, |counts| counts.endings.all() == 3).await;
    assert_eq!((counts.tries, counts.latencies.count()), (3, 3));
    assert_eq!(counts.endings, ResultCounts { ok: 2, server_errors: 1, ..ResultCounts::default() });
    drop(kept);
    // A connection with another protocol, or without any data, counts as one request.
    let mut stream = rig.connect().await;
    stream.write_all(b"\x16\x03\x01").await.unwrap();
    let silent = rig.connect().await;
    counted(&rig, |counts| counts.tries == 5).await;
    drop((stream, silent));
    let counts = counted(&rig, |counts| counts.endings.all() == 5).await;
    assert_eq!((counts.tries, counts.endings.ok), (5, 4));
    rig.stop().await;
}

#[tokio::test]
async fn a_reset_reaches_the_other_side() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let rig = TestBalancer::start(tcp(), &[&TestEndpoint::at(1, listener.local_addr().unwrap())]).await;
    for client_aborts in [true, false] {
        let mut client = rig.connect().await;
        client.write_u8(0).await.unwrap();
        let mut server = listener.accept().await.unwrap().0;
        server.read_u8().await.unwrap();
        let (aborting, mut other) = if client_aborts { (client, server) } else { (server, client) };
        socket2::SockRef::from(&aborting).set_linger(Some(Duration::ZERO)).unwrap();
        drop(aborting);
        let error = timeout(SOON, other.read_u8()).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{client_aborts}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn a_silent_connection_is_no_open_request() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(tcp(), &[&one]).await;
    let stream = rig.connect().await;
    let counted = async {
        while !rig
            .report()
            .ports
            .iter()
            .flat_map(|port| &port.instances)
            .any(|load| load.counts.endings.ok > 0)
        {
            tokio::time::sleep(Duration::from_millis(50)).await; // polls: the report
        }
    };
    timeout(SOON, counted).await.unwrap();
    drop(stream);
    rig.stop().await;
}
