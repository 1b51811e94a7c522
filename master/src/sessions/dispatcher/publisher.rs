//! Appends the changes of the network view and of the endpoints to the routing log, and wakes all sessions.
//!
//! Invariant: however often the state changes, the leader sends a bounded number of these messages per second.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use skein_common::{NodeId, Revision};
use skein_master_state::{endpoints::SentEndpoints, networks::NetworkSnapshot};
use tokio::time::Instant;

use crate::sessions::{DispatchState, routing_log::RoutingVersion};

/// The pause after an update grows by `PAUSE` for this many sessions. Small clusters have none.
const SESSIONS_PER_PAUSE: usize = 25;
const PAUSE: Duration = Duration::from_millis(10);
/// It also grows by the time that sending the update takes at this rate, which is half of a 1 Gbit/s link. Changes
/// then replace each other instead of queuing, and larger updates compress better.
const BYTES_PER_SECOND: f64 = 60e6;
/// Well below the 5 s for which a drain waits for a balancer.
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct RoutingPublisher {
    /// The books contain all changes up to this revision.
    pub(super) revision: Revision,
    pub(super) network: NetworkSnapshot,
    /// Their labels may have changed, or their sessions may be waiting for `revision`.
    pub(super) changed_nodes: BTreeSet<NodeId>,
    pub(super) paused_until: Instant,
    /// Changes are waiting for the end of the pause.
    pub(super) is_due: bool,
    version: Arc<RoutingVersion>,
    sent_network: Option<NetworkSnapshot>,
    sent_endpoints: SentEndpoints,
}

impl RoutingPublisher {
    pub(super) fn new() -> Self {
        Self {
            revision: Revision::default(),
            network: NetworkSnapshot::default(),
            changed_nodes: BTreeSet::new(),
            paused_until: Instant::now(),
            is_due: false,
            version: Arc::default(),
            sent_network: None,
            sent_endpoints: SentEndpoints::new(0),
        }
    }

    pub(super) fn publish(&mut self, shared: &DispatchState) {
        self.is_due = self.paused_until > Instant::now();
        if self.is_due {
            return;
        }
        let network = self.network.update_since(self.sent_network.as_ref());
        let endpoints = self.sent_endpoints.difference(&shared.endpoints.lock(), BTreeMap::new());
        let has_changes = network.is_some() || endpoints.is_some();
        if has_changes {
            let number = self.sent_endpoints.number();
            self.version =
                Arc::new(self.version.next(&network.unwrap_or_default(), endpoints.as_ref(), number));
            self.sent_network = Some(self.network.clone());
            self.sent_endpoints.record_confirmation(u64::MAX);
        }
        shared.routing.publish(self.revision, self.version.clone());
        mem::take(&mut self.changed_nodes).into_iter().for_each(|node| shared.registry.notify_balancer(node));
        if has_changes {
            shared.registry.notify_all_balancers();
            shared.registry.wake_all();
            self.paused_until = Instant::now() + pause(shared.registry.len(), self.version.last_step_bytes());
        }
    }
}

fn pause(sessions: usize, bytes: usize) -> Duration {
    let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
    let sending = Duration::from_secs_f64(f64::from(count(bytes * SESSIONS_PER_PAUSE)) / BYTES_PER_SECOND);
    ((PAUSE + sending) * count(sessions / SESSIONS_PER_PAUSE)).min(LONGEST_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_cluster_and_the_update() {
        for (sessions, bytes, millis) in
            [(24, 600_000, 0), (1_000, 0, 400), (1_000, 60_000, 1_400), (5_000, 60_000, 3_000)]
        {
            assert_eq!(pause(sessions, bytes), Duration::from_millis(millis));
        }
    }
}
