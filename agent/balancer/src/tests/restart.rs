//! Tests of balancer restarts under a service manager that keeps the sockets open.

use std::{
    io::{self, Write as _},
    net::{Ipv4Addr, TcpStream as StdTcpStream},
    os::fd::{BorrowedFd, OwnedFd},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skein_common::service::BalancePolicy;
use skein_os::systemd::{DescriptorStore, ServiceManager};
use socket2::Socket;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    TestBalancer, TestEndpoint,
    endpoint::KeepAliveClient,
    free_port, get_from, http,
    udp::{ask, echo, serve},
};
use crate::{ProxyConfig, host::socket_store::SocketStore};

const SOON: Duration = Duration::from_secs(20);

/// Stands in for systemd, and keeps the sockets that the balancer stores.
#[derive(Debug, Clone, Default)]
struct FakeSystemd {
    stored: Arc<Mutex<Vec<(String, OwnedFd)>>>,
}

impl DescriptorStore for FakeSystemd {
    fn store(&self, name: &str, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        let duplicates = sockets.iter().map(|socket| (name.to_owned(), socket.try_clone_to_owned().unwrap()));
        self.stored.lock().extend(duplicates);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.stored.lock().retain(|(known, _)| known != name);
        Ok(())
    }
}

impl FakeSystemd {
    /// The names of all sockets that are kept.
    fn names(&self) -> Vec<String> {
        self.stored.lock().iter().map(|(name, _)| name.clone()).collect()
    }

    /// Starts another process, as far as its sockets are concerned.
    fn sockets(&self) -> SocketStore {
        let duplicate =
            |(name, socket): &(String, OwnedFd)| (name.clone(), Socket::from(socket.try_clone().unwrap()));
        let passed = self.stored.lock().iter().map(duplicate).collect();
        SocketStore::new(ServiceManager(Arc::new(self.clone())), passed)
    }
}

fn threads(threads: usize) -> ProxyConfig {
    ProxyConfig { ingress: Ipv4Addr::LOCALHOST.into(), threads }
}

/// Sends requests until `done`, each on a connection of its own. Returns how many were answered.
async fn visit(port: u16, done: CancellationToken) -> u64 {
    let mut answered = 0;
    while !done.is_cancelled() {
        assert_eq!(get_from(port, "/who").await, (200, "1".to_owned()));
        answered += 1;
    }
    answered
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connection_is_refused_while_the_balancer_restarts() {
    let (one, manager, port) = (TestEndpoint::start(1).await, FakeSystemd::default(), free_port().await);
    let start = async |manager: &FakeSystemd, count| {
        let sockets = manager.sockets();
        TestBalancer::begin_at(port, threads(count), http(), &[&one], |balancer| {
            balancer.with_sockets(sockets)
        })
        .await
    };
    let mut rig = start(&manager, 2).await;
    let done = CancellationToken::new();
    let visitors: Vec<_> = (0..4).map(|_| tokio::spawn(visit(port, done.clone()))).collect();
    // The kernel still distributes connections among the sockets of all earlier threads.
    for count in [1, 3, 2] {
        rig.stop().await;
        let mut waiting = StdTcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        waiting.write_all(b"GET /who HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n").unwrap();
        waiting.set_nonblocking(true).unwrap();
        rig = start(&manager, count).await;
        let (mut waiting, mut answer) = (TcpStream::from_std(waiting).unwrap(), String::new());
        timeout(SOON, waiting.read_to_string(&mut answer)).await.unwrap().unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    }
    done.cancel();
    for visitor in visitors {
        assert!(timeout(SOON, visitor).await.unwrap().unwrap() > 0);
    }
    assert_eq!(manager.names(), vec![format!("balancer-tcp-127.0.0.1_{port}"); 3]);
    rig.stop().await;
}

#[tokio::test]
async fn a_port_that_is_not_published_any_more_is_closed() {
    let (one, manager, port) = (TestEndpoint::start(1).await, FakeSystemd::default(), free_port().await);
    for is_restarted in [false, true] {
        let sockets = manager.sockets();
        let with = |balancer: crate::Balancer| balancer.with_sockets(sockets);
        let mut rig = TestBalancer::begin_at(port, threads(2), http(), &[&one], with).await;
        assert_eq!(manager.names().len(), 2);
        if is_restarted {
            rig.stop().await;
            let sockets = manager.sockets();
            let with = |balancer: crate::Balancer| balancer.with_sockets(sockets);
            rig = TestBalancer::begin_at(free_port().await, threads(2), http(), &[&one], with).await;
        } else {
            rig.port = free_port().await;
            rig.serve(&[&one]).await;
        }
        assert_eq!(manager.names(), vec![format!("balancer-tcp-127.0.0.1_{}", rig.port); 2]);
        assert!(StdTcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err(), "nothing listens");
        rig.stop().await;
        manager.stored.lock().clear();
    }
}

#[tokio::test]
async fn datagrams_are_queued_during_a_balancer_restart() {
    let ((one, serving), manager) = (echo(1).await, FakeSystemd::default());
    let sockets = manager.sockets();
    let with = |balancer: crate::Balancer| balancer.with_sockets(sockets);
    let mut rig = TestBalancer::begin_idle(free_port().await, threads(2), http(), with);
    serve(&mut rig, &[&one]).await;
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    client.connect((Ipv4Addr::LOCALHOST, rig.port)).await.unwrap();
    assert_eq!(ask(&client, "a").await, "1:a");
    let port = rig.port;
    rig.stop().await;
    client.send(b"b").await.unwrap();
    let sockets = manager.sockets();
    let with = |balancer: crate::Balancer| balancer.with_sockets(sockets);
    let mut rig = TestBalancer::begin_idle(port, threads(2), http(), with);
    serve(&mut rig, &[&one]).await;
    let mut answer = [0; 3];
    while answer != *b"1:b" {
        timeout(SOON, client.recv(&mut answer)).await.unwrap().unwrap();
    }
    rig.stop().await;
    serving.abort();
}

#[tokio::test]
async fn shutdown_finishes_open_requests_and_closes_connections() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    let (mut busy, mut idle) = (rig.connect().await, rig.connect().await);
    // The response proves that the connection was accepted. Otherwise it would be reset with the listening socket.
    idle.write_all(b"GET /who HTTP/1.1\r\nhost: web\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n1") {
        answer.push(idle.read_u8().await.unwrap());
    }
    let begun = b"POST /read HTTP/1.1\r\nhost: web\r\ncontent-length: 4\r\n\r\nab";
    busy.write_all(begun).await.unwrap();
    while one.served() < 2 {
        tokio::task::yield_now().await;
    }
    let finish = async {
        // The idle connection is closed while the busy one stays open.
        assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
        busy.write_all(b"cd").await.unwrap();
        let mut answer = String::new();
        busy.read_to_string(&mut answer).await.unwrap();
        answer
    };
    let ((), answer) = tokio::join!(rig.stop(), finish);
    assert!(answer.ends_with("\r\n\r\nread") && answer.contains("connection: close\r\n"), "{answer}");
}

async fn start_tcp(manager: &FakeSystemd, port: u16, endpoints: &[&TestEndpoint]) -> TestBalancer {
    let sockets = manager.sockets();
    let with = |balancer: crate::Balancer| balancer.with_sockets(sockets);
    TestBalancer::begin_at(port, threads(2), BalancePolicy::default(), endpoints, with).await
}

#[tokio::test]
async fn a_stalled_and_half_closed_session_loses_no_byte_and_still_drains() {
    let (manager, port) = (FakeSystemd::default(), free_port().await);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let one = TestEndpoint::at(1, listener.local_addr().unwrap());
    let rig = start_tcp(&manager, port, &[&one]).await;
    let mut client = rig.connect().await;
    client.shutdown().await.unwrap();
    let mut server = listener.accept().await.unwrap().0;
    // More than the kernel buffers, so the balancer holds some bytes when it stops.
    let sent = Vec::from_iter(0..=250_u8).repeat(200_000);
    let sending = async {
        server.write_all(&sent).await.unwrap();
        server.shutdown().await.unwrap();
    };
    let receiving = async {
        let mut received = vec![client.read_u8().await.unwrap()];
        rig.stop().await;
        // This process exits before it knows any service.
        drop(manager.sockets());
        start_tcp(&manager, port, &[&one]).await.stop().await;
        let rig = start_tcp(&manager, port, &[]).await;
        assert_eq!(rig.handle.applied().busy, [one.instance]);
        client.read_to_end(&mut received).await.unwrap();
        assert!(received == sent, "{} of {} bytes", received.len(), sent.len());
        rig.handle.begin_session().await.wait_for(|now| now.busy.is_empty()).await.unwrap();
        rig.stop().await;
    };
    timeout(SOON * 3, async { tokio::join!(sending, receiving) }).await.unwrap();
    assert!(!manager.names().contains(&"sessions".to_owned()));
}

#[tokio::test]
async fn a_session_that_awaits_its_response_is_passed_on_when_the_time_is_up() {
    let (manager, port) = (FakeSystemd::default(), free_port().await);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let one = TestEndpoint::at(1, listener.local_addr().unwrap());
    let rig = start_tcp(&manager, port, &[&one]).await;
    let mut client = rig.connect().await;
    client.write_u8(0).await.unwrap();
    let mut server = listener.accept().await.unwrap().0;
    server.read_u8().await.unwrap();
    rig.stop().await;
    server.write_u8(7).await.unwrap();
    let rig = start_tcp(&manager, port, &[&one]).await;
    assert_eq!(timeout(SOON, client.read_u8()).await.unwrap().unwrap(), 7);
    rig.stop().await;
}

#[tokio::test]
async fn resumed_keep_alive_connections_are_counted_and_follow_a_rollout() {
    const CLIENTS: u32 = 20;
    let (manager, port) = (FakeSystemd::default(), free_port().await);
    let [one, two] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let (rig, mut clients) = (start_tcp(&manager, port, &[&one]).await, Vec::new());
    for _ in 0..CLIENTS {
        let mut client = KeepAliveClient::connect(port).await;
        assert_eq!(client.get("web", "/who").await.1, "1");
        clients.push(client);
    }
    rig.stop().await;
    let mut rig = start_tcp(&manager, port, &[&one]).await;
    assert_eq!(rig.handle.meter().read()[0].instances[0].in_flight, CLIENTS);
    rig.serve(&[&two]).await;
    for client in &mut clients {
        assert_eq!(client.get("web", "/who").await.1, "2");
    }
    rig.stop().await;
}
