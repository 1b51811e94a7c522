//! The node conditions of routed networks.

use skein_common::{NodeId, ServiceId, cluster::NetworkMode, node::Liveness};
use skein_master_state::ClusterState;
use skein_proto::v1;

const MAX_PAIRS_PER_NODE: usize = 256;

/// Probes take the path of the instances' traffic. `None` = the node is not in the tunnel yet.
pub(super) fn probe_address(state: &ClusterState, node: NodeId) -> Option<String> {
    let node = state.node(node)?;
    match state.network_mode() {
        NetworkMode::HostPorts => Some(node.description.address.clone()),
        _ => node.network.address().map(|address| address.to_string()),
    }
}

pub(super) fn service_pairs(wire: &[v1::ServicePair]) -> Vec<(ServiceId, ServiceId)> {
    let parse =
        |pair: &v1::ServicePair| pair.from_service_id.parse().ok().zip(pair.to_service_id.parse().ok());
    wire.iter().filter_map(parse).take(MAX_PAIRS_PER_NODE).collect()
}

/// Describes a reported lookup if isolation would still break it.
pub(super) fn shared_use(state: &ClusterState, (from, to): (ServiceId, ServiceId)) -> Option<String> {
    let (from, to) = (&state.service(from)?.spec, &state.service(to)?.spec);
    let own = from.networks();
    let is_apart = !from.networking.host && !to.networks().keys().any(|name| own.contains_key(name));
    (is_apart && state.network_mode() == NetworkMode::Shared)
        .then(|| format!("{} uses {}, but they share no network", from.name, to.name))
}

/// The nodes that cannot take routed instances.
pub(super) fn problems(state: &ClusterState) -> Vec<v1::NodeCondition> {
    if state.network_mode() == NetworkMode::HostPorts || state.recovery().is_some() {
        return Vec::new();
    }
    let nodes =
        state.nodes().filter(|node| node.liveness == Liveness::Ready && !state.can_route_another(node));
    let conditions = nodes.map(|node| {
        let cause =
            node.network.problem().unwrap_or("no addresses are left in networking.instance_addresses");
        v1::NodeCondition {
            node_id: node.id.to_string(),
            r#type: "NetworkUnavailable".to_owned(),
            breaks_traffic: node.network.problem().is_some(),
            message: format!("cannot take routed instances: {cause}"),
            remedy: "see the requirements in docs/deploy/networks.md".to_owned(),
        }
    });
    conditions.collect()
}
