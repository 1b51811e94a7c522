//! Counts the endpoints that each hollow agent has received.
//!
//! Invariant: every agent reads its updates from its own connection, but only one decodes them. That one receives
//! everything, like an agent of 0.4, and the others compare digests. Real agents decode on their own machines.

use std::collections::{BTreeMap, HashMap, HashSet};

use anyhow::Result;
use parking_lot::Mutex;
use skein_proto::{routing::RoutingDecoder, v1};
use tokio::{sync::Notify, time::Instant};

/// A digest ends with this many bytes that identify the leader's version.
const VERSION_BYTES: usize = 16;

#[derive(Debug, Default)]
pub struct EndpointCensus {
    /// With the number of endpoints of each service.
    decoder: Mutex<(RoutingDecoder, HashMap<String, usize>)>,
    state: Mutex<CensusState>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct CensusState {
    /// The number of all endpoints, by digest.
    versions: HashMap<Vec<u8>, usize>,
    /// By agent: its version, and since when.
    agents: HashMap<usize, (Vec<u8>, Instant)>,
    /// By term: the agents that have received a whole update from its leader.
    connected: BTreeMap<u64, HashSet<usize>>,
    /// Of all agents, and of the one that receives everything.
    bytes: usize,
    unscoped_bytes: usize,
}

impl EndpointCensus {
    /// Decodes a whole update. All of them must come from the same agent.
    pub(super) fn decode(&self, update: &v1::RoutingUpdate) -> Result<()> {
        let (decoder, counts) = &mut *self.decoder.lock();
        let (network, endpoints) = decoder.unpack(update)?;
        counts.retain(|service, _| !network.complete && !endpoints.removals.contains(service));
        for service in endpoints.services {
            counts.insert(service.service_id, service.ports.iter().map(|port| port.endpoints.len()).sum());
        }
        self.state.lock().versions.insert(update.digest.to_vec(), counts.values().sum());
        Ok(())
    }

    /// Records one part of an update.
    pub(super) fn record(&self, agent: usize, is_scoped: bool, update: &v1::RoutingUpdate) {
        let mut state = self.state.lock();
        state.bytes += update.part.len();
        state.unscoped_bytes += if is_scoped { 0 } else { update.part.len() };
        if update
            .header
            .as_ref()
            .is_some_and(|header| state.connected.entry(header.term).or_default().insert(agent))
        {
            self.changed.notify_one();
        }
        let version = &update.digest[update.digest.len().saturating_sub(VERSION_BYTES)..];
        if update.header.is_some() && state.agents.get(&agent).is_none_or(|(known, _)| known != version) {
            state.agents.insert(agent, (version.to_vec(), Instant::now()));
            self.changed.notify_one();
        }
    }

    /// Waits until this many agents are at a version with exactly this many endpoints, and returns when each of them got there.
    pub async fn wait_for(&self, agents: usize, endpoints: usize) -> Vec<Instant> {
        let times = || {
            let state = Some(self.state.lock()).filter(|state| state.agents.len() == agents)?;
            let time = |(digest, since): &(Vec<u8>, Instant)| {
                (*state.versions.get(digest)? == endpoints).then_some(*since)
            };
            state.agents.values().map(time).collect::<Option<_>>()
        };
        loop {
            match times() {
                Some(times) => return times,
                None => self.changed.notified().await,
            }
        }
    }

    /// Waits until this many agents have their routing data from one leader after the term `after`.
    pub async fn wait_for_leader(&self, agents: usize, after: u64) {
        while !self.state.lock().connected.range(after + 1..).any(|(_, all)| all.len() == agents) {
            self.changed.notified().await;
        }
    }

    /// The size of all updates that the agents have received.
    #[must_use]
    pub fn received_bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// The size of the updates for the agent that receives everything.
    #[must_use]
    pub fn unscoped_bytes(&self) -> usize {
        self.state.lock().unscoped_bytes
    }
}
