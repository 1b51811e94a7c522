//! Passes endpoint updates from the leader session to the balancer.
//!
//! Invariant: a session never waits for the balancer. The session's task also sends heartbeats, so the node must not
//! appear down just because the balancer is busy with a large service or an unresolved host name. The balancer reads
//! the latest table when it is ready, which coalesces consecutive changes into one pass. Its reports go only to the
//! session that sent the table, because each leader restarts the generation count.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use skein_agent_core::{EndpointTable, UpdateOutcome};
use skein_common::{
    InstanceId, ServiceId,
    endpoint::{EndpointsUpdate, RefusedEndpoints, ServiceEndpoints},
};
use tokio::sync::{Notify, watch};

/// Which endpoints new requests use, and which removed endpoints still have requests in flight.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppliedEndpoints {
    pub generation: u64,
    /// Sorted, without duplicates.
    pub busy: Vec<InstanceId>,
}

#[derive(Debug, Default)]
pub(super) struct EndpointFeed {
    newest: Mutex<EndpointFeedState>,
    changed: Notify,
    applied: watch::Sender<AppliedEndpoints>,
}

#[derive(Debug, Default)]
struct EndpointFeedState {
    table: EndpointTable,
    /// The number of sessions so far.
    session: u64,
    /// Services whose endpoints from the masters were invalid, and why; logged once.
    refused: BTreeMap<ServiceId, String>,
}

/// A table, and the session that sent it.
#[derive(Debug, Clone, Default)]
pub(super) struct EndpointSnapshot {
    pub(super) table: EndpointTable,
    session: u64,
}

impl EndpointSnapshot {
    /// See [`EndpointTable::changed_instances`]. A new session may be able to fetch what the last one could not.
    pub(super) fn changed_instances(&self, before: &Self) -> Option<Vec<Arc<ServiceEndpoints>>> {
        self.table.changed_instances(&before.table).filter(|_| self.session == before.session)
    }
}

impl EndpointFeed {
    pub(super) fn applied(&self) -> watch::Receiver<AppliedEndpoints> {
        self.applied.subscribe()
    }

    /// After this call, generations of earlier sessions no longer count as applied.
    pub(super) fn begin_session(&self) {
        let mut newest = self.newest.lock();
        newest.table.begin_session();
        newest.session += 1;
        self.applied.send_if_modified(|applied| std::mem::take(&mut applied.generation) != 0);
    }

    pub(super) fn apply(&self, update: EndpointsUpdate) -> UpdateOutcome {
        let mut newest = self.newest.lock();
        let (is_everything, refused) = (update.from.is_none(), update.refused.clone());
        let told: Vec<ServiceId> = update.services.iter().map(|service| service.service).collect();
        let verdict = newest.table.apply(update);
        if verdict == UpdateOutcome::Accepted {
            newest.log_rejected_services(is_everything, &told, refused);
            self.changed.notify_one();
        }
        verdict
    }

    /// Returns when there is a newer table than the one taken last.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn newest(&self) -> EndpointSnapshot {
        let newest = self.newest.lock();
        EndpointSnapshot { table: newest.table.clone(), session: newest.session }
    }

    /// Reports that new requests use this table, and that these removed instances still have requests in flight.
    pub(super) fn publish(&self, snapshot: &EndpointSnapshot, busy: Vec<InstanceId>) {
        let newest = self.newest.lock();
        let generation = if snapshot.session == newest.session { snapshot.table.generation() } else { 0 };
        let now = AppliedEndpoints { generation, busy };
        self.applied.send_if_modified(|known| std::mem::replace(known, now) != *known);
    }
}

impl EndpointFeedState {
    fn log_rejected_services(
        &mut self,
        is_everything: bool,
        told: &[ServiceId],
        refused: Vec<RefusedEndpoints>,
    ) {
        let known = self.refused.clone();
        self.refused.retain(|service, _| !is_everything && !told.contains(service));
        for RefusedEndpoints { service, name, reason } in refused {
            if known.get(&service) != Some(&reason) {
                tracing::warn!(
                    service = name,
                    reason,
                    "received invalid endpoints from the masters; keeping the last valid ones"
                );
            }
            self.refused.insert(service, reason);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn everything(generation: u64) -> EndpointsUpdate {
        EndpointsUpdate {
            term: 1,
            generation,
            from: None,
            services: Vec::new(),
            refused: Vec::new(),
            removals: Vec::new(),
            labels: None,
        }
    }

    #[tokio::test]
    async fn session_is_not_blocked_by_a_busy_balancer() {
        let feed = EndpointFeed::default();
        feed.begin_session();
        let applied = feed.applied();
        // The balancer does not consume any of these updates.
        for generation in 1..=100 {
            assert_eq!(feed.apply(everything(generation)), UpdateOutcome::Accepted);
        }
        assert_eq!(applied.borrow().generation, 0, "nothing goes by it yet");
        feed.changed().await;
        let snapshot = feed.newest();
        assert_eq!(snapshot.table.generation(), 100, "one pass for all of them");
        feed.publish(&snapshot, Vec::new());
        assert_eq!(applied.borrow().generation, 100);
    }

    #[tokio::test]
    async fn new_session_ignores_generations_of_the_previous_leader() {
        let feed = EndpointFeed::default();
        feed.begin_session();
        feed.apply(everything(7));
        let (busy, applied) = (vec![InstanceId::from_random(1)], feed.applied());
        let old = feed.newest();
        feed.publish(&old, busy.clone());
        assert_eq!(*applied.borrow(), AppliedEndpoints { generation: 7, busy: busy.clone() });
        feed.begin_session();
        assert_eq!(*applied.borrow(), AppliedEndpoints { generation: 0, busy: busy.clone() });
        // A pass that started before the new session finishes now.
        feed.publish(&old, busy.clone());
        assert_eq!(*applied.borrow(), AppliedEndpoints { generation: 0, busy });
        feed.apply(everything(2));
        feed.publish(&feed.newest(), Vec::new());
        assert_eq!(*applied.borrow(), AppliedEndpoints { generation: 2, busy: Vec::new() });
    }
}
