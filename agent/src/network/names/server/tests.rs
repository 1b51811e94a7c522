//! Tests with real sockets: which container sent a query, and which names resolve.

use std::{
    collections::BTreeMap,
    net::{IpAddr, TcpListener as StdTcpListener, UdpSocket as StdUdpSocket},
};

use arc_swap::ArcSwap;
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RecordType},
};
use skein_agent_balancer::{ListeningPart, SocketKey};
use skein_agent_core::names::ServiceZone;
use skein_common::{ServiceId, endpoint::ServiceEndpoints, service::BalancePolicy};
use skein_os::systemd::{ServiceManager, Systemd};
use socket2::Socket;
use tokio::{sync::watch, task::JoinHandle};

use super::*;
use crate::network::{local_containers::LocalContainers, node_checks::NodeChecks};

const ASKER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

struct DnsFixture {
    at: SocketAddr,
    zone: Arc<ArcSwap<ServiceZone>>,
    known: watch::Sender<Arc<LocalContainers>>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

fn service(id: u64, stack: &str, name: &str) -> Arc<ServiceEndpoints> {
    Arc::new(ServiceEndpoints {
        service: ServiceId::from_random(id),
        name: name.to_owned(),
        stack: stack.to_owned(),
        aliases: Vec::new(),
        address: Some(Ipv4Addr::new(10, 254, 0, u8::try_from(id).unwrap())),
        policy: BalancePolicy::default(),
        ports: Vec::new(),
        routes: Vec::new(),
        route_keys_on_disk: false,
        port_claim: 0,
    })
}

impl DnsFixture {
    async fn start() -> Self {
        let (known, addresses) = watch::channel(Arc::default());
        let zone: Arc<ArcSwap<ServiceZone>> = Arc::default();
        zone.store(Arc::new(ServiceZone::new(&[service(1, "", "web"), service(2, "shop", "shop_web")])));
        let directory = directory(Arc::clone(&zone), addresses);
        let server = loop {
            let at = StdTcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
            match DnsListener::bind_at(at, Arc::clone(&directory), &SocketStore::default()) {
                // The port is free for TCP, but in use for UDP.
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                server => break server.unwrap(),
            }
        };
        let (at, stop) = (server.udp.local_addr().unwrap(), CancellationToken::new());
        let task = tokio::spawn(server.run(stop.clone()));
        Self { at, zone, known, stop, task }
    }

    fn know(&self, service: u64) {
        let services = BTreeMap::from([(ASKER, ServiceId::from_random(service))]);
        self.known.send_replace(Arc::new(LocalContainers {
            is_listed: true,
            services,
            ..LocalContainers::default()
        }));
    }

    /// Returns the last octet of the resolved address; `None` = the name does not exist.
    async fn ask(&self, from: IpAddr, name: &str) -> Option<u8> {
        let socket = UdpSocket::bind((from, 0)).await.unwrap();
        socket.send_to(&question(name), self.at).await.unwrap();
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer).await.unwrap();
        last(&buffer[..length])
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }
}

fn directory(
    zone: Arc<ArcSwap<ServiceZone>>,
    containers: watch::Receiver<Arc<LocalContainers>>,
) -> Arc<NameDirectory> {
    Arc::new(NameDirectory::new(zone, watch::channel(Arc::default()).1, containers, NodeChecks::default()))
}

fn question(name: &str) -> Vec<u8> {
    let mut message = Message::new(9, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

fn last(answer: &[u8]) -> Option<u8> {
    let answer = Message::from_vec(answer).unwrap();
    assert_eq!(answer.metadata.id, 9);
    answer.answers.first().and_then(|record| match &record.data {
        hickory_proto::rr::RData::A(address) => Some(address.0.octets()[3]),
        _ => None,
    })
}

#[tokio::test]
async fn names_resolve_in_the_client_stack_first() {
    let rig = DnsFixture::start().await;
    let own = IpAddr::V4(Ipv4Addr::LOCALHOST);
    assert_eq!(rig.ask(own, "web.").await, Some(1), "the machine itself is of no stack");
    rig.know(2);
    assert_eq!(rig.ask(ASKER, "web.").await, Some(2));
    rig.zone.store(Arc::new(ServiceZone::new(&[service(2, "shop", "shop_db")])));
    assert_eq!(rig.ask(ASKER, "web.").await, None, "gone at once");
    assert_eq!(rig.ask(ASKER, "db.").await, Some(2), "there at once");
    rig.stop().await;
}

#[tokio::test]
async fn query_waits_for_the_address_of_a_new_container() {
    let rig = DnsFixture::start().await;
    let (answer, ()) = tokio::join!(rig.ask(ASKER, "web."), async {
        tokio::task::yield_now().await;
        rig.know(2);
    });
    assert_eq!(answer, Some(2));
    rig.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_name_is_not_missing_while_the_engine_is_slow_after_a_restart() {
    let (known, containers) = watch::channel(Arc::default());
    let zone = ServiceZone::new(&[service(2, "shop", "shop_db")]);
    let directory = directory(Arc::new(ArcSwap::from_pointee(zone)), containers);
    let ParsedPacket::Question(query) = wire::parse(&question("db.")) else { panic!("a query") };
    let client = Ipv4Addr::new(172, 17, 0, 2);
    let answer = || directory.answer(&query, client, Ipv4Addr::new(172, 17, 0, 1));
    assert_eq!(answer().await, Err(ResponseCode::ServFail));

    let mut waiting = Box::pin(answer());
    assert!(time::timeout(Duration::from_secs(3), &mut waiting).await.is_err());
    let services = BTreeMap::from([(client.into(), ServiceId::from_random(2))]);
    known.send_replace(Arc::new(LocalContainers { is_listed: true, services, ..LocalContainers::default() }));
    assert!(matches!(waiting.await, Ok(DnsAnswer::Facts(records)) if records.len() == 1));
}

#[tokio::test]
async fn a_second_agent_cannot_use_the_same_address() {
    let rig = DnsFixture::start().await;
    let directory = directory(Arc::default(), rig.known.subscribe());
    let second = DnsListener::bind_at(rig.at, directory, &SocketStore::default());
    assert_eq!(second.err().map(|error| error.kind()), Some(io::ErrorKind::AddrInUse));
    rig.stop().await;
}

#[tokio::test]
async fn tcp_serves_sequential_queries_and_closes_on_garbage() {
    let rig = DnsFixture::start().await;
    let mut stream = TcpStream::connect(rig.at).await.unwrap();
    for _ in 0..2 {
        forward::write(&mut stream, &question("web.shop.")).await.unwrap();
        assert_eq!(last(&forward::read(&mut stream).await.unwrap()), Some(2));
    }
    forward::write(&mut stream, &[1, 2, 3]).await.unwrap();
    assert!(forward::read(&mut stream).await.is_err(), "closed");
    rig.stop().await;
}

#[tokio::test]
async fn queries_are_forwarded_and_loops_are_refused() {
    let rig = DnsFixture::start().await;
    // One of our own name servers acts as the upstream resolver.
    let packet = question("web.");
    let answer = forward::forward_to_resolvers(&[rig.at], &packet, false).await.unwrap();
    assert_eq!(last(&answer), Some(1));
    let answer = forward::forward_to_resolvers(&[rig.at], &packet, true).await.unwrap();
    assert_eq!(last(&answer), Some(1));
    let looped = forward::forward_to_resolvers(&[rig.at], &question("example.org."), false).await.unwrap();
    let code = Message::from_vec(&looped).unwrap().metadata.response_code;
    assert_eq!(code, ResponseCode::Refused, "who asks from our own address would be asked again");
    rig.stop().await;
}

#[tokio::test]
async fn queries_queued_during_an_agent_restart_are_answered() {
    let earlier = loop {
        let tcp = StdTcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        if let Ok(udp) = StdUdpSocket::bind(tcp.local_addr().unwrap()) {
            break [(Protocol::Tcp, Socket::from(tcp)), (Protocol::Udp, Socket::from(udp))];
        }
    };
    let at = earlier[0].1.local_addr().unwrap().as_socket().unwrap();
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    client.send_to(&question("web."), at).await.unwrap();
    let stored = earlier.map(|(protocol, socket)| {
        let key = SocketKey { part: ListeningPart::NameServer, protocol, address: at };
        (key.to_string(), socket)
    });
    // All sockets already exist, so nothing is sent to systemd.
    let manager = ServiceManager(Arc::new(Systemd));
    let sockets = SocketStore::new(manager, stored.into());
    let zone = Arc::new(ArcSwap::from_pointee(ServiceZone::new(&[service(1, "", "web")])));
    let server =
        DnsListener::bind_at(at, directory(zone, watch::channel(Arc::default()).1), &sockets).unwrap();
    let stop = CancellationToken::new();
    let serving = tokio::spawn(server.run(stop.clone()));
    let mut answer = [0; 512];
    let length = client.recv(&mut answer).await.unwrap();
    assert_eq!(last(&answer[..length]), Some(1));
    stop.cancel();
    serving.await.unwrap();
}

/// Starts a resolver that responds to every UDP query with this code.
async fn resolver(code: ResponseCode) -> (SocketAddr, JoinHandle<()>) {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let at = socket.local_addr().unwrap();
    let serving = tokio::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            let (length, peer) = socket.recv_from(&mut buffer).await.unwrap();
            let mut answer = Message::from_vec(&buffer[..length]).unwrap();
            answer.metadata.message_type = MessageType::Response;
            answer.metadata.recursion_available = true;
            answer.metadata.response_code = code;
            socket.send_to(&answer.to_vec().unwrap(), peer).await.unwrap();
        }
    });
    (at, serving)
}

#[tokio::test]
async fn forwarding_skips_resolvers_that_fail_or_refuse() {
    use ResponseCode::{FormErr, NXDomain, NoError, NotImp, Refused, ServFail};
    for (codes, expected) in [
        (&[ServFail, NoError][..], NoError),
        (&[Refused, NotImp, NXDomain], NXDomain),
        (&[FormErr, ServFail, Refused], FormErr),
        (&[NXDomain, NoError], NXDomain),
    ] {
        let (mut resolvers, mut tasks) = (Vec::new(), Vec::new());
        for code in codes {
            let (at, serving) = resolver(*code).await;
            resolvers.push(at);
            tasks.push(serving);
        }
        let answer =
            forward::forward_to_resolvers(&resolvers, &question("example.org."), false).await.unwrap();
        assert_eq!(Message::from_vec(&answer).unwrap().metadata.response_code, expected, "{codes:?}");
        tasks.iter().for_each(JoinHandle::abort);
    }
}
