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

use super::{DispatchPass, Notice, SessionNews};
use crate::routing_log::{RoutingCodec, RoutingLog, RoutingVersion};

/// The pause after an update grows by `PAUSE` for this many sessions. Small clusters have none.
const SESSIONS_PER_PAUSE: usize = 25;
const PAUSE: Duration = Duration::from_millis(10);
/// It also grows by the time that sending the update takes at this rate, which is half of a 1 Gbit/s link. Changes
/// then replace each other instead of queuing, and larger updates compress better.
const BYTES_PER_SECOND: f64 = 60e6;
/// Well below the 5 s for which a drain waits for a balancer.
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct RoutingPublisher<C: RoutingCodec> {
    /// The books contain all changes up to this revision.
    pub(super) revision: Revision,
    pub(super) network: NetworkSnapshot,
    /// Their labels may have changed, or their sessions may be waiting for `revision`.
    pub(super) changed_nodes: BTreeSet<NodeId>,
    pub(super) paused_until: Duration,
    /// Changes are waiting for the end of the pause.
    pub(super) is_due: bool,
    log: RoutingLog<C>,
    version: Option<Arc<RoutingVersion<C>>>,
    sent_network: Option<NetworkSnapshot>,
    sent_endpoints: Option<SentEndpoints>,
}

impl<C: RoutingCodec> RoutingPublisher<C> {
    pub(super) fn publish(&mut self, pass: &DispatchPass<'_, C>, notices: &mut Vec<Notice>) {
        self.is_due = self.paused_until > (pass.clock)().elapsed;
        if self.is_due {
            return;
        }
        let sent = self.sent_endpoints.get_or_insert_with(|| SentEndpoints::new(0));
        let network = self.network.update_since(self.sent_network.as_ref());
        let endpoints = sent.difference(&pass.books.endpoints.lock(), BTreeMap::new());
        let changed_nodes = mem::take(&mut self.changed_nodes);
        if network.is_some() || endpoints.is_some() {
            let version = self.log.append(network.unwrap_or_default(), endpoints, sent.number());
            // Nodes without a session count, so that updates leave a new leader time to open their sessions.
            let sessions = pass.state.node_count();
            let bytes = if sessions < SESSIONS_PER_PAUSE { 0 } else { version.last_step_bytes() };
            self.version = Some(version);
            self.sent_network = Some(self.network.clone());
            sent.record_confirmation(u64::MAX);
            self.paused_until = (pass.clock)().elapsed + pause(sessions, bytes);
            notices.push((None, SessionNews::Routing));
        } else {
            notices.extend(changed_nodes.into_iter().map(|node| (Some(node), SessionNews::Routing)));
        }
        *pass.books.routing.lock() = self.version.clone().map(|version| (self.revision, version));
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
