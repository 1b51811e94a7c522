//! Records the outages that a story causes, so that each excuses only what it can affect.
//!
//! Invariant: the records come from the model, never from the masters' view of a node.

use std::{collections::BTreeSet, ops::Range};

use skein_common::ServiceId;

use super::SimCluster;

/// Time after an outage in which an agent reconnects and its balancer catches up.
const RECOVERY: u64 = 20_000;
/// Time for the agents to find a new leader.
const RECONNECTION: u64 = 8_000;
/// After this time, the masters know of an outage, even of an engine that does not respond.
const DETECTION: u64 = 30_000;
/// The leader takes more silent machines than this for a partition.
const PLAUSIBLE_FAILURES: usize = 2;
/// The end of a permanent outage. Periods can be added to it.
pub const FOREVER: u64 = u64::MAX / 2;

#[derive(Debug, Default)]
pub struct OutageLedger {
    of_nodes: Vec<NodeOutage>,
    /// The periods from the loss of a leader until the agents have found the next one, in order.
    elections: Vec<Range<u64>>,
    /// When machines of the pool were destroyed, except those that it deleted while they worked.
    pub lost_machines: Vec<u64>,
    /// Until when the only master has no network.
    pub offline_until: u64,
    /// The latest time at which the masters had no majority or no network.
    pub masters_out_at: u64,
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
        self.disturb_until(node, end);
        end
    }

    pub(super) fn disturb_until(&mut self, node: usize, end: u64) {
        let services = self.nodes[node].engine.processes().map(|(_, process)| process.service).collect();
        self.outages.of_nodes.push(NodeOutage { node, period: self.now..end, services });
        if end < FOREVER {
            self.outages.end = self.outages.end.max(end);
        }
    }

    /// Lets the permanent outage of the machine end after this time.
    pub(super) fn end_permanent_outage(&mut self, node: usize, delay: u64) {
        let own = self.outages.of_nodes.iter_mut().filter(|outage| outage.node == node);
        own.filter(|outage| outage.period.end >= FOREVER)
            .for_each(|outage| outage.period.end = self.now + delay);
    }

    pub(super) fn record_lost_leader(&mut self) {
        self.outages.elections.push(self.now..FOREVER);
    }

    pub(super) fn record_election(&mut self) {
        if let Some(election) = self.outages.elections.last_mut() {
            election.end = self.now + RECONNECTION;
            self.outages.end = self.outages.end.max(election.end);
        }
    }

    /// Whether less than `limit` has passed since that time. The count restarts after an election within it.
    pub(super) fn is_within(&self, since: u64, limit: u64) -> bool {
        let extend = |end: u64, election: &Range<u64>| {
            if election.start < end { end.max(election.end + limit) } else { end }
        };
        self.now < self.outages.elections.iter().fold(since + limit, extend)
    }

    /// Whether the machine has an outage, or is recovering from one.
    pub(super) fn is_disturbed(&self, node: usize) -> bool {
        let mut own = self.outages.of_nodes.iter().filter(|outage| outage.node == node);
        !self.nodes[node].powered || own.any(|outage| self.is_within(outage.period.end, RECOVERY))
    }

    /// Whether an outage has hit a container of the service so recently that the masters may not have reacted.
    pub(super) fn is_hit_by_outage(&self, service: ServiceId) -> bool {
        let mut own = self.outages.of_nodes.iter().filter(|outage| outage.services.contains(&service));
        own.any(|outage| self.is_within(outage.period.end.min(outage.period.start + DETECTION), RECOVERY))
    }

    /// Whether so many nodes are silent that the leader takes it for a partition.
    pub(super) fn is_mass_outage(&self) -> bool {
        let is_silent = |node: usize| {
            !self.nodes[node].powered || self.nodes[node].cut != [false; 2] || self.has_silent_engine(node)
        };
        let members =
            (0..self.nodes.len()).filter(|node| self.raft.state.node(self.nodes[*node].id).is_some());
        members.filter(|node| is_silent(*node)).count() > PLAUSIBLE_FAILURES
    }
}
