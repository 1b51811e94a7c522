//! Views for tests. Node N has the block 10.248.N.0/24, and plans are for node 1.

use std::net::Ipv4Addr;

use skein_common::{
    InstanceId, NodeId, ServiceId,
    network::Ipv4Network,
    routed::{
        MemberState, NetworkMember, NetworkPeer, NetworkService, NetworkSettings, NetworkView, TUNNEL_PORT,
        TunnelKey,
    },
};

use crate::{LocalFacts, NodePlan};

pub(crate) fn node(number: u8) -> NodeId {
    NodeId::from_random(number.into())
}

pub(crate) fn address(node: u8, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 248, node, host)
}

pub(crate) fn service_address(service: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 254, 0, service)
}

pub(crate) fn plan(view: &NetworkView) -> NodePlan {
    NodePlan::new(view, node(1), &LocalFacts::default()).unwrap()
}

/// Three nodes without instances.
pub(crate) fn view() -> NetworkView {
    let settings = NetworkSettings {
        encrypted: true,
        isolated: true,
        instance_addresses: vec!["10.248.0.0/14".parse().unwrap()],
        service_addresses: "10.254.0.0/16".parse().unwrap(),
        gateway: address(0, 1),
        mtu: 1420,
        relay: None,
    };
    let peers = (1..=3).map(|number| NetworkPeer {
        node: node(number),
        key: TunnelKey([number; 32]),
        host: Some(format!("198.18.0.{number}")),
        port: TUNNEL_PORT,
        address: address(number, 1),
        blocks: vec![Ipv4Network::cut(address(number, 0), 24)],
        is_down: false,
        replace_key: false,
        ipv6: true,
    });
    let peers = peers.map(|peer| (peer.node, peer)).collect();
    NetworkView { settings: Some(settings), peers, ..NetworkView::default() }
}

/// Adds a serving instance, and its service if that is new.
pub(crate) fn add_member<'a>(
    view: &'a mut NetworkView,
    (on, host): (u8, u8),
    number: u8,
    network: &str,
) -> &'a mut NetworkMember {
    let (service, address) = (ServiceId::from_random(number.into()), address(on, host));
    view.services.entry(service).or_insert_with(|| NetworkService {
        service,
        name: format!("service{number}"),
        stack: String::new(),
        address: Some(service_address(number)),
        networks: [(network.to_owned(), Vec::new())].into(),
        hostname: String::new(),
        in_project: false,
        skips_idle_connections: true,
        reserved_names: Vec::new(),
        proxied: [].into(),
    });
    view.members.entry(address).or_insert(NetworkMember {
        address,
        instance: InstanceId::from_random(address.to_bits().into()),
        service,
        node: node(on),
        slot: 1,
        hostname: String::new(),
        networks: [network.to_owned()].into(),
        internal: false,
        state: MemberState::Serving,
        ipv6: false,
    })
}
