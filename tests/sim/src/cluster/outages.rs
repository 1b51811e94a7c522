//! Records the outages that a story causes, so that each excuses only what it can affect.
//!
//! Invariant: the records come from the model, never from the masters' view of a node.

use std::{collections::BTreeSet, ops::Range};

use skein_common::ServiceId;

use super::SimCluster;

/// Time after an outage in which an agent reconnects and its balancer catches up.
const RECOVERY: u64 = 20_000;
/// Time for an election, and for the agents to find the winner.
const ELECTION: u64 = 10_000;

#[derive(Debug, Default)]
pub struct OutageLedger {
    of_nodes: Vec<NodeOutage>,
    /// When leaders crashed, in order.
    leader_crashes: Vec<u64>,
    /// When the last outage ends that ends on its own.
    pub end: u64,
}

#[derive(Debug)]
struct NodeOutage {
    node: usize,
    period: Range<u64>,
    /// The services that had a running container on the node.
    services: BTreeSet<ServiceId>,
}

impl SimCluster {
    /// Records an outage that is about to begin, and returns when it ends.
    pub(super) fn disturb(&mut self, node: usize, seconds: u64) -> u64 {
        let end = self.now + seconds * 1_000;
        let services = self.nodes[node].engine.processes().map(|(_, process)| process.service).collect();
        self.outages.of_nodes.push(NodeOutage { node, period: self.now..end, services });
        self.outages.end = self.outages.end.max(end);
        end
    }

    pub(super) fn record_leader_crash(&mut self) {
        self.outages.leader_crashes.push(self.now);
        self.outages.end = self.outages.end.max(self.now + ELECTION);
    }

    /// Whether less than `limit` has passed since that time. The count restarts after an election within it.
    pub(super) fn is_within(&self, since: u64, limit: u64) -> bool {
        let elections = self.outages.leader_crashes.iter().map(|at| *at..at + ELECTION);
        let extend = |end: u64, election: Range<u64>| {
            if election.start < end { end.max(election.end + limit) } else { end }
        };
        self.now < elections.fold(since + limit, extend)
    }

    fn recent_outages(&self) -> impl Iterator<Item = &NodeOutage> {
        self.outages.of_nodes.iter().filter(|outage| self.is_within(outage.period.end, RECOVERY))
    }

    /// Whether the machine has an outage, or is recovering from one.
    pub(super) fn is_disturbed(&self, node: usize) -> bool {
        !self.nodes[node].powered || self.recent_outages().any(|outage| outage.node == node)
    }

    /// Whether a current or recent outage has hit a container of the service.
    pub(super) fn is_hit_by_outage(&self, service: ServiceId) -> bool {
        self.recent_outages().any(|outage| outage.services.contains(&service))
    }
}
