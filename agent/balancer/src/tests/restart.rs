//! Tests of balancer restarts under a service manager that keeps the sockets open.

use std::{
    io::{IoSliceMut, Write as _},
    mem::MaybeUninit,
    net::{Ipv4Addr, TcpStream as StdTcpStream},
    os::{
        fd::OwnedFd,
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr as UnixAddress, UnixDatagram},
    },
    time::Duration,
};

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use skein_common::service::BalancePolicy;
use skein_os::systemd::ServiceManager;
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
struct FakeSystemd {
    name: String,
    socket: UnixDatagram,
    stored: Vec<(String, OwnedFd)>,
}

impl FakeSystemd {
    async fn start() -> Self {
        // Unique on this machine while the test runs.
        let name = format!("skein-test-restart-{}-{}", std::process::id(), free_port().await);
        let socket = UnixDatagram::bind_addr(&UnixAddress::from_abstract_name(&name).unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self { name, socket, stored: Vec::new() }
    }

    /// Processes the messages received so far.
    fn follow(&mut self) {
        let (mut buffer, mut space) = ([0; 256], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(16))]);
        loop {
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut text = [IoSliceMut::new(&mut buffer)];
            let Ok(message) = recvmsg(&self.socket, &mut text, &mut control, RecvFlags::CMSG_CLOEXEC) else {
                return;
            };
            let text = String::from_utf8(buffer[..message.bytes].to_vec()).unwrap();
            let name = text.lines().find_map(|line| line.strip_prefix("FDNAME=")).unwrap();
            if text.starts_with("FDSTOREREMOVE=1\n") {
                self.stored.retain(|(known, _)| known != name);
            }
            for message in control.drain() {
                let RecvAncillaryMessage::ScmRights(sockets) = message else { continue };
                self.stored.extend(sockets.map(|socket| (name.to_owned(), socket)));
            }
        }
    }

    /// The names of all sockets that are kept.
    fn names(&mut self) -> Vec<String> {
        self.follow();
        self.stored.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Starts another process, as far as its sockets are concerned.
    fn sockets(&mut self) -> SocketStore {
        self.follow();
        let passed = self.stored.iter();
        let passed = passed.map(|(name, socket)| (name.clone(), Socket::from(socket.try_clone().unwrap())));
        SocketStore::new(ServiceManager::at(format!("@{}", self.name)), passed.collect())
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
    let (one, mut manager, port) =
        (TestEndpoint::start(1).await, FakeSystemd::start().await, free_port().await);
    let start = async |manager: &mut FakeSystemd, count| {
        let sockets = manager.sockets();
        TestBalancer::begin_at(port, threads(count), http(), &[&one], |balancer| {
            balancer.with_sockets(sockets)
        })
        .await
    };
    let mut rig = start(&mut manager, 2).await;
    let done = CancellationToken::new();
    let visitors: Vec<_> = (0..4).map(|_| tokio::spawn(visit(port, done.clone()))).collect();
    // The kernel still distributes connections among the sockets of all earlier threads.
    for count in [1, 3, 2] {
        rig.stop().await;
        let mut waiting = StdTcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        waiting.write_all(b"GET /who HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n").unwrap();
        waiting.set_nonblocking(true).unwrap();
        rig = start(&mut manager, count).await;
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
    let (one, mut manager, port) =
        (TestEndpoint::start(1).await, FakeSystemd::start().await, free_port().await);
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
        manager.stored.clear();
    }
}

#[tokio::test]
async fn datagrams_are_queued_during_a_balancer_restart() {
    let ((one, serving), mut manager) = (echo(1).await, FakeSystemd::start().await);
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

async fn start_tcp(manager: &mut FakeSystemd, port: u16, endpoints: &[&TestEndpoint]) -> TestBalancer {
    let sockets = manager.sockets();
    let with = |balancer: crate::Balancer| balancer.with_sockets(sockets);
    TestBalancer::begin_at(port, threads(2), BalancePolicy::default(), endpoints, with).await
}

#[tokio::test]
async fn a_stalled_and_half_closed_session_loses_no_byte_and_still_drains() {
    let (mut manager, port) = (FakeSystemd::start().await, free_port().await);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let one = TestEndpoint::at(1, listener.local_addr().unwrap());
    let rig = start_tcp(&mut manager, port, &[&one]).await;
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
        start_tcp(&mut manager, port, &[&one]).await.stop().await;
        let rig = start_tcp(&mut manager, port, &[]).await;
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
    let (mut manager, port) = (FakeSystemd::start().await, free_port().await);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let one = TestEndpoint::at(1, listener.local_addr().unwrap());
    let rig = start_tcp(&mut manager, port, &[&one]).await;
    let mut client = rig.connect().await;
    client.write_u8(0).await.unwrap();
    let mut server = listener.accept().await.unwrap().0;
    server.read_u8().await.unwrap();
    rig.stop().await;
    server.write_u8(7).await.unwrap();
    let rig = start_tcp(&mut manager, port, &[&one]).await;
    assert_eq!(timeout(SOON, client.read_u8()).await.unwrap().unwrap(), 7);
    rig.stop().await;
}

#[tokio::test]
async fn resumed_keep_alive_connections_are_counted_and_follow_a_rollout() {
    const CLIENTS: u32 = 20;
    let (mut manager, port) = (FakeSystemd::start().await, free_port().await);
    let [one, two] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let (rig, mut clients) = (start_tcp(&mut manager, port, &[&one]).await, Vec::new());
    for _ in 0..CLIENTS {
        let mut client = KeepAliveClient::connect(port).await;
        assert_eq!(client.get("web", "/who").await.1, "1");
        clients.push(client);
    }
    rig.stop().await;
    let mut rig = start_tcp(&mut manager, port, &[&one]).await;
    assert_eq!(rig.handle.meter().read()[0].instances[0].in_flight, CLIENTS);
    rig.serve(&[&two]).await;
    for client in &mut clients {
        assert_eq!(client.get("web", "/who").await.1, "2");
    }
    rig.stop().await;
}
