//! Measures how long a node takes to apply the change of one endpoint among 10,000 addresses: the plan, the difference
//! between the tables, and `nft`. All addresses share a network with a local instance, which is the worst case.

use std::{net::Ipv4Addr, time::Instant};

use anyhow::{Context as _, Result};
use skein_agent_network::{DataPath, LocalFacts, NodePlan};
use skein_common::{
    InstanceId, NodeId, ServiceId,
    network::Ipv4Network,
    routed::{
        MemberState, NetworkMember, NetworkPeer, NetworkService, NetworkSettings, NetworkView, TUNNEL_PORT,
        TunnelKey,
    },
};

use super::results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable};
use crate::machines::MachineSet;

/// # Errors
/// When the kernel rejects the table.
pub async fn measure() -> Result<ResultTable> {
    let machine = MachineSet::new()?.add_without_skein("n1", 1).await?;
    machine.in_network_of(1, || {
        let mut view = synthetic_view(200, 50);
        let mut path = DataPath::start(first_nodes_plan(&view)?)?;
        let mut times = BenchMeasurement::new(MeasurementUnit::Milliseconds);
        for address in Vec::from_iter(view.members.keys().copied().step_by(199)) {
            let started = Instant::now();
            view.members.get_mut(&address).context("a member")?.state = MemberState::Stopping;
            path.update(first_nodes_plan(&view)?)?;
            times.add_time(started.elapsed());
        }
        let mut table = ResultTable::new("A node with 10,000 addresses in its networks", "");
        table.add("change of one endpoint", times, None, Some(BenchTarget::AtMost(50.0)));
        Ok(table)
    })
}

/// # Errors
/// When the view is not from [`synthetic_view`].
pub fn first_nodes_plan(view: &NetworkView) -> Result<NodePlan> {
    NodePlan::new(view, NodeId::from_random(1), &LocalFacts::default()).context("the first node is a peer")
}

/// A cluster with one network, whose services have a replica on up to ten nodes.
#[must_use]
pub fn synthetic_view(nodes: u8, instances_per_node: u8) -> NetworkView {
    let (gateway, network) = (Ipv4Addr::new(10, 248, 0, 1), || "default".to_owned());
    let settings = NetworkSettings {
        encrypted: true,
        isolated: true,
        instance_addresses: vec![Ipv4Network::cut(gateway, 14)],
        service_addresses: Ipv4Network::cut(Ipv4Addr::new(10, 254, 0, 0), 16),
        gateway,
        mtu: 1420,
        relay: None,
    };
    let mut view = NetworkView { settings: Some(settings), ..NetworkView::default() };
    for number in 1..=nodes {
        let (node, address) = (NodeId::from_random(number.into()), Ipv4Addr::new(10, 248, number, 1));
        let (key, blocks) = (TunnelKey([number; 32]), vec![Ipv4Network::cut(address, 26)]);
        let (host, port) = (Some(format!("10.0.0.{number}")), TUNNEL_PORT);
        view.peers.insert(
            node,
            NetworkPeer {
                node,
                key,
                host,
                port,
                address,
                blocks,
                is_down: false,
                replace_key: false,
                ipv6: false,
            },
        );
        for host in 2..2 + instances_per_node {
            let address = Ipv4Addr::new(10, 254, number / 10, host);
            let service = ServiceId::from_random(address.to_bits().into());
            view.services.entry(service).or_insert_with(|| NetworkService {
                service,
                name: service.to_string(),
                stack: String::new(),
                address: Some(address),
                networks: [(network(), Vec::new())].into(),
                hostname: String::new(),
                in_project: false,
                skips_idle_connections: true,
                reserved_names: Vec::new(),
                proxied: [].into(),
            });
            let address = Ipv4Addr::new(10, 248, number, host);
            let member = NetworkMember {
                address,
                instance: InstanceId::from_random(address.to_bits().into()),
                service,
                node,
                slot: number.into(),
                hostname: String::new(),
                networks: [network()].into(),
                internal: false,
                state: MemberState::Serving,
                ipv6: false,
            };
            view.members.insert(address, member);
        }
    }
    view
}
