//! Which nodes should receive visitors, and when a leaving node no longer does.
//!
//! Invariant: a node that is only Unknown stays an entry node. The failure detector holds nodes in that state during a
//! mass failure, so the entry point holds as well.

use skein_common::{
    Timestamp,
    cluster::EntryPointConfig,
    node::{Liveness, Node},
};

use super::ClusterState;
use crate::entry_point::{EntryNode, EntryNodes};

/// Why visitors should not be sent to the node's addresses.
#[must_use]
pub fn entry_obstacle(node: &Node) -> Option<&'static str> {
    [
        (node.liveness == Liveness::Down, "down"),
        (node.maintenance.machine.shutting_down, "shutting down"),
        (node.leaving_since().is_some(), "leaving traffic"),
        (node.withdrawn.is_some(), "withdrawn"),
    ]
    .into_iter()
    .find_map(|(applies, obstacle)| applies.then_some(obstacle))
}

impl ClusterState {
    /// Returns `None` unless one of them is known to be up. An entry point that leads to doubtful nodes is better than
    /// an empty one, whose absence resolvers would cache.
    #[must_use]
    pub fn entry_nodes(&self, config: &EntryPointConfig) -> Option<EntryNodes> {
        let (mut nodes, mut has_ready) = (EntryNodes::new(), false);
        for node in self.nodes().filter(|node| entry_obstacle(node).is_none()) {
            let addresses = Vec::from_iter(config.addresses_of(node).iter().map(ToString::to_string));
            if !addresses.is_empty() {
                has_ready |= node.liveness == Liveness::Ready;
                nodes.insert(node.id, EntryNode { name: node.description.name.clone(), addresses });
            }
        }
        has_ready.then_some(nodes)
    }

    /// Whether the AAAA records are those of nodes, and not a user's. A node that is down or leaving counts.
    #[must_use]
    pub fn has_ipv6_entry(&self, config: &EntryPointConfig) -> bool {
        let mut published = self.settings.entry_point.published.values().flat_map(|node| &node.addresses);
        published.any(|address| address.contains(':'))
            || self.nodes().flat_map(|node| config.addresses_of(node)).any(|address| address.is_ipv6())
    }

    /// From when no visitor chooses a node that has been leaving since `since`. `None` = the provider has not withdrawn
    /// it yet.
    pub(super) fn visitors_gone_at(&self, node: &Node, since: Timestamp) -> Option<Timestamp> {
        let (config, status) = (&self.settings.config.entry_point, &self.settings.entry_point);
        let is_published = status.published.contains_key(&node.id);
        let is_entry_node = is_published || !config.addresses_of(node).is_empty();
        // The last entry node cannot be withdrawn.
        if config.provider.is_none() || !is_entry_node || self.entry_nodes(config).is_none() {
            return Some(since);
        }
        // A former leader may have published the node without recording it, so the TTL always applies.
        let earliest = since + config.ttl();
        let cached_until = status.cached_until.get(&node.id).map_or(earliest, |until| earliest.max(*until));
        (!is_published && !status.published.is_empty()).then_some(cached_until)
    }

    /// The failure of the provider that keeps this node from leaving traffic.
    #[must_use]
    pub fn entry_point_problem(&self, node: &Node) -> Option<&str> {
        let is_waiting = self.visitors_gone_at(node, node.leaving_since()?).is_none();
        self.settings.entry_point.problem.as_deref().filter(|_| is_waiting)
    }
}
