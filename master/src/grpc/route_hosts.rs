//! Finds the hosts of routes that would be unreachable after the loss of one node.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use futures_util::future::join_all;
use skein_common::{NodeId, cluster::entry_point::labeled_addresses, node::Node};
use skein_master_state::ClusterState;
use tokio::{net::lookup_host, time::timeout};

/// Any viewer may ask, and each lookup occupies a thread.
const MAX_HOSTS: usize = 32;
const LOOKUP_WITHIN: Duration = Duration::from_secs(1);

/// Resolves the hosts of one stack or of all. A host that does not resolve in time is not reported.
pub(super) async fn on_single_nodes(state: &ClusterState, stack: Option<&str>) -> Vec<(String, NodeId)> {
    let lookups = candidates(state, stack).into_iter().take(MAX_HOSTS).map(async |host| {
        let found = timeout(LOOKUP_WITHIN, lookup_host((host.clone(), 0))).await.ok()?.ok()?;
        let node = only_node(state, &Vec::from_iter(found.map(|socket| socket.ip())))?;
        Some((host, node))
    });
    join_all(Vec::from_iter(lookups)).await.into_iter().flatten().collect()
}

/// Empty without a second machine, to which visitors could go.
fn candidates(state: &ClusterState, stack: Option<&str>) -> BTreeSet<String> {
    let machines: BTreeSet<_> = state.nodes().flat_map(|node| addresses(node).into_iter().next()).collect();
    let config = &state.settings().config.entry_point;
    let services = state.services().filter(|one| stack.is_none_or(|stack| one.spec.stack() == stack));
    let hosts = services.flat_map(|service| &service.spec.routes).map(|route| &route.host);
    let is_followed = |host: &String| config.provider.is_some() && config.names.contains(host);
    let hosts = hosts.filter(|host| machines.len() > 1 && !host.is_empty() && !is_followed(host));
    hosts.filter(|host| !host.starts_with('*')).cloned().collect()
}

/// An unknown address may be that of a load balancer. A node's IPv6 address is rarely known, so it is not compared.
fn only_node(state: &ClusterState, found: &[IpAddr]) -> Option<NodeId> {
    let found = || found.iter().filter(|address| address.is_ipv4());
    found().next()?;
    state.nodes().find(|node| found().all(|address| addresses(node).contains(address))).map(|node| node.id)
}

fn addresses(node: &Node) -> Vec<IpAddr> {
    let advertised = node.description.address.parse().ok().filter(|address: &IpAddr| !address.is_loopback());
    advertised.into_iter().chain(labeled_addresses(node)).collect()
}
