//! Tests of what the balancer takes from the network view: nodes that are down, and the networks of clients.

use std::{collections::BTreeSet, io, sync::Arc};

use skein_common::routed::{
    MemberState, NetworkMember, NetworkService, NetworkSettings, NetworkView, NodeLocation,
};

use super::*;

const FROZEN: &str = "127.0.0.2";

/// Sends a request to an instance that never responds, replaces that instance, and then declares its node down.
async fn response_after_node_loss(mode: BalanceMode, request: &str) -> io::Result<String> {
    let listener = TcpListener::bind((FROZEN, 0)).await?;
    let (frozen, healthy) = (TestEndpoint::at(1, listener.local_addr()?), TestEndpoint::start(2).await);
    let (view, network) = watch::channel(Arc::<NetworkView>::default());
    let policy = BalancePolicy { mode, ..http() };
    let mut rig = TestBalancer::begin(policy, &[&frozen], |balancer| balancer.with_network(network)).await;
    let mut client = rig.connect().await;
    client
        .write_all(format!("{request} HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    let (mut accepted, _) = listener.accept().await?;
    accepted.read_u8().await?;

    rig.serve(&[&healthy]).await;
    let down = NodeLocation {
        node: node(2),
        host: FROZEN.to_owned(),
        source: None,
        is_down: true,
        is_withdrawn: false,
    };
    view.send_modify(|view| Arc::make_mut(view).nodes.extend([(down.node, down)]));
    let mut response = String::new();
    let read = client.read_to_string(&mut response).await;

    // The node returns, and its endpoints arrive before the view.
    rig.serve(&[&frozen]).await;
    let mut client = rig.connect().await;
    client.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n").await?;
    drop((listener.accept().await?, client));
    rig.stop().await;
    read.map(|_| response)
}

#[tokio::test]
async fn requests_to_a_down_node_are_retried_only_if_that_is_safe() {
    for (request, status) in [("GET /who", "HTTP/1.1 200"), ("POST /who", "HTTP/1.1 502")] {
        let response = response_after_node_loss(BalanceMode::Http, request).await.unwrap();
        assert!(response.starts_with(status), "{request}: {response}");
    }
}

#[tokio::test]
async fn connections_to_a_down_node_are_reset() {
    let error = response_after_node_loss(BalanceMode::Tcp, "GET /who").await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_service_address_serves_only_clients_in_its_networks() {
    let service = ServiceId::from_random(1);
    // The balancer's own address stands for a service address.
    let settings = NetworkSettings {
        encrypted: true,
        isolated: true,
        instance_addresses: vec!["127.1.0.0/16".parse().unwrap()],
        service_addresses: "127.0.0.0/24".parse().unwrap(),
        gateway: Ipv4Addr::new(127, 1, 0, 1),
        mtu: 1420,
        relay: None,
    };
    let mut view = NetworkView { settings: Some(settings), ..NetworkView::default() };
    let (name, stack, networks) = ("web".to_owned(), String::new(), [("back".to_owned(), Vec::new())].into());
    view.services.insert(
        service,
        NetworkService {
            service,
            name,
            stack,
            address: None,
            networks,
            hostname: String::new(),
            in_project: false,
            skips_idle_connections: true,
            reserved_names: Vec::new(),
            proxied: BTreeSet::new(),
        },
    );
    for (number, network) in [(2, "back"), (3, "front")] {
        let member = NetworkMember {
            address: Ipv4Addr::new(127, 1, 0, number),
            instance: instance(number.into()),
            service: ServiceId::from_random(2),
            node: node(1),
            slot: 1,
            hostname: String::new(),
            networks: [network.to_owned()].into(),
            internal: false,
            state: MemberState::Serving,
            ipv6: false,
        };
        view.members.insert(member.address, member);
    }
    let (endpoint, network) = (TestEndpoint::start(1).await, watch::channel(Arc::new(view)).1);
    let rig = TestBalancer::begin(http(), &[&endpoint], |balancer| balancer.with_network(network)).await;
    for (client, is_served) in
        [("127.1.0.2:0", true), ("127.1.0.3:0", false), ("127.1.0.4:0", false), ("127.0.0.1:0", true)]
    {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(client.parse().unwrap()).unwrap();
        let mut stream = socket.connect((Ipv4Addr::LOCALHOST, rig.port).into()).await.unwrap();
        let _ = stream.write_all(b"GET /who HTTP/1.1\r\nHost: web\r\n\r\n").await;
        assert_eq!(stream.read_u8().await.is_ok(), is_served, "{client}");
    }
    rig.stop().await;
}
