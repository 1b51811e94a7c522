//! Derives the problems of nodes from their own checks and from their probes of each other.
//!
//! Invariant: conditions never affect scheduling, so a wrong verdict moves no instance.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use skein_common::{NodeId, ServiceId, cluster::NetworkMode, node::Liveness, routed::TUNNEL_PORT};
use skein_master_state::ClusterState;

use crate::reachability::Reachability;

/// Well above the time that a heartbeat spends in transit.
pub const MAX_SKEW: Duration = Duration::from_secs(10);

const OPEN_PORTS: &str = "allow TCP and UDP ports 20000 to 32000, and 32768 and above, between the nodes";

/// What a node's latest heartbeat says about its surroundings.
#[derive(Debug, Clone, Default)]
pub struct NodeChecks {
    pub skew: Duration,
    pub name_server_error: String,
    pub shared_network_uses: Vec<(ServiceId, ServiceId)>,
    /// Another machine recently tried to connect with this node's identity.
    pub has_duplicate: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeCondition {
    pub node: NodeId,
    pub kind: &'static str,
    pub breaks_traffic: bool,
    pub message: String,
    pub remedy: String,
}

/// Returns all conditions, sorted by node.
pub fn conditions(
    state: &ClusterState,
    reachability: &Reachability,
    checks: &BTreeMap<NodeId, NodeChecks>,
) -> Vec<NodeCondition> {
    let mut conditions = without_network(state);
    let (open_ports, faults) = (open_ports(state), reachability.faults());
    let mut add = |node: &NodeId, kind, breaks_traffic, message, remedy: &str| {
        conditions.push(NodeCondition {
            node: *node,
            kind,
            breaks_traffic,
            message,
            remedy: remedy.to_owned(),
        });
    };
    for (node, peers) in &faults.unreachable {
        let Some(address) = state.node(*node).map(|node| &node.description.address) else { continue };
        if address == "localhost" || address.parse().is_ok_and(|address: IpAddr| address.is_loopback()) {
            let message =
                format!("advertises the loopback address {address}, which other nodes cannot reach");
            let remedy = "change the node's advertise-address; see docs/operate/nodes.md";
            add(node, "Unreachable", true, message, remedy);
        } else {
            let remedy = format!("check that {address} is the node's address, and {open_ports}");
            add(node, "Unreachable", true, format!("unreachable from {}", describe(state, peers)), &remedy);
        }
    }
    for (node, peers) in &faults.isolated {
        let remedy = format!("check the node's routes, and {open_ports}");
        add(node, "Isolated", true, format!("cannot reach {}", describe(state, peers)), &remedy);
    }
    for (node, latest) in checks {
        if !latest.name_server_error.is_empty() {
            let message = format!("containers cannot resolve service names: {}", latest.name_server_error);
            let remedy = "free port 53 on Docker's bridge, or set the agent's dns-address";
            add(node, "NameServerDown", true, message, remedy);
        }
        for message in latest.shared_network_uses.iter().filter_map(|pair| shared_use(state, *pair)) {
            add(node, "SharedNetworkInUse", false, message, "deploy both with a common network");
        }
        if latest.skew > MAX_SKEW {
            let message = format!("its clock differs from the cluster's by {} s", latest.skew.as_secs());
            let remedy = "run timedatectl set-ntp true on the node and the masters";
            add(node, "ClockSkew", false, message, remedy);
        }
        if latest.has_duplicate {
            let message = "a second machine with a copy of its data directory was rejected".to_owned();
            let remedy = "on the copy, run skein leave --force, then skein join";
            add(node, "Duplicate", false, message, remedy);
        }
    }
    conditions.sort_by_key(|condition| condition.node);
    conditions
}

fn open_ports(state: &ClusterState) -> String {
    match state.network_mode() {
        NetworkMode::HostPorts => OPEN_PORTS.to_owned(),
        _ => format!("allow UDP port {TUNNEL_PORT} between the nodes"),
    }
}

/// Returns `n1, n2, n3 and others (timed out)`.
fn describe(state: &ClusterState, peers: &[(NodeId, &str)]) -> String {
    let nodes = peers.iter().filter_map(|(peer, _)| state.node(*peer)).take(3);
    let mut names: Vec<_> = nodes.map(|node| node.description.name.as_str()).collect();
    names.sort_unstable();
    let others = if peers.len() > names.len() { " and others" } else { "" };
    format!("{}{others} ({})", names.join(", "), peers.first().map_or("", |(_, error)| error))
}

/// Describes a reported lookup if isolation would still break it.
fn shared_use(state: &ClusterState, (from, to): (ServiceId, ServiceId)) -> Option<String> {
    let (from, to) = (&state.service(from)?.spec, &state.service(to)?.spec);
    let own = from.networks();
    let is_apart = !from.networking.host && !to.networks().keys().any(|name| own.contains_key(name));
    (is_apart && state.network_mode() == NetworkMode::Shared)
        .then(|| format!("{} uses {}, but they share no network", from.name, to.name))
}

/// The nodes that cannot take routed instances.
fn without_network(state: &ClusterState) -> Vec<NodeCondition> {
    if state.network_mode() == NetworkMode::HostPorts || state.recovery().is_some() {
        return Vec::new();
    }
    let nodes =
        state.nodes().filter(|node| node.liveness == Liveness::Ready && !state.can_route_another(node));
    let conditions = nodes.map(|node| {
        let cause =
            node.network.problem().unwrap_or("no addresses are left in networking.instance_addresses");
        NodeCondition {
            node: node.id,
            kind: "NetworkUnavailable",
            breaks_traffic: node.network.problem().is_some(),
            message: format!("cannot take routed instances: {cause}"),
            remedy: "see the requirements in docs/deploy/networks.md".to_owned(),
        }
    });
    conditions.collect()
}
