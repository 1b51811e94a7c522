//! Indexes the nodes by what the network's settings depend on, so that a change of one node reads no other.

use skein_common::{
    NodeId, Timestamp,
    node::{Liveness, Node},
    routed::TunnelKey,
};

use crate::ClusterState;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TunnelFact {
    Key(TunnelKey),
    Mtu(u16),
    BehindNat,
    CanReplaceOldKey,
    /// The node that has been ready for longest sorts first, so that a returning node does not move the traffic again.
    CanRelay {
        is_unready: bool,
        is_withdrawn: bool,
        since: Timestamp,
    },
}

/// The node's entries in the index.
pub(crate) fn tunnel_facts(node: &Node) -> impl Iterator<Item = (TunnelFact, NodeId)> {
    let (works, is_unready) = (node.network.problem().is_none(), node.liveness != Liveness::Ready);
    let relay =
        TunnelFact::CanRelay { is_unready, is_withdrawn: node.withdrawn.is_some(), since: node.liveness_at };
    let facts = node.network.status.iter().flat_map(move |status| {
        [
            Some(TunnelFact::Key(status.key)),
            Some(TunnelFact::Mtu(status.mtu)),
            if status.behind_nat { Some(TunnelFact::BehindNat) } else { works.then_some(relay) },
            (works && !is_unready && node.network.has_old_key).then_some(TunnelFact::CanReplaceOldKey),
        ]
    });
    facts.flatten().map(|fact| (fact, node.id))
}

impl ClusterState {
    /// The first entry of the index from `fact` on.
    pub(crate) fn tunnel_fact_from(&self, fact: TunnelFact) -> Option<(TunnelFact, NodeId)> {
        self.index.tunnel_facts.get_next(&(fact, NodeId::from_random(0))).copied()
    }

    pub(crate) fn first_node_with(&self, fact: TunnelFact) -> Option<NodeId> {
        self.tunnel_fact_from(fact).filter(|(found, _)| *found == fact).map(|(_, node)| node)
    }
}
