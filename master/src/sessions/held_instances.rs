//! Tracks the instances that agents have during a recovery, because the restored state does not include all of them.
//!
//! Invariant: a node gets an entry with its first session after the restore. The entry outlives the session, because
//! containers keep running without one. Nothing is kept after the recovery.
//!
//! See `skein_master_state::recovery` for what happens to the instances.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skein_common::{
    InstanceId, NodeId,
    exposure::Exposure,
    instance::{InstanceReport, ReportedStatus, assignment::Assignment},
};
use skein_master_state::recovery::HeldInstance;

/// Timeout for an agent's assignments. Agents send them immediately, but the session may close first.
const ASSIGNMENTS_WITHIN: Duration = Duration::from_secs(5);

type HeldInstanceMap = BTreeMap<InstanceId, HeldInstance>;

/// The instances that the agents have, by node.
#[derive(Debug, Default)]
pub struct HeldInstances(Mutex<BTreeMap<NodeId, HeldByNode>>);

#[derive(Debug)]
struct HeldByNode {
    held: HeldInstanceMap,
    /// When the session started.
    since: Instant,
    /// The agent has sent its current assignments.
    is_complete: bool,
    /// What its balancer serves; `None` = unknown. Nodes with the same routes and ports share one value.
    served: Option<Arc<Exposure>>,
}

impl HeldInstances {
    /// Records the start of a session. `reports` covers all of the agent's instances.
    pub fn begin(&self, node: NodeId, reports: &[InstanceReport]) {
        let mut held = HeldInstanceMap::new();
        update(&mut held, node, reports);
        self.0
            .lock()
            .insert(node, HeldByNode { held, since: Instant::now(), is_complete: false, served: None });
    }

    /// Records changes that the agent reports.
    pub fn report(&self, node: NodeId, reports: &[InstanceReport]) {
        if let Some(known) = self.0.lock().get_mut(&node) {
            update(&mut known.held, node, reports);
        }
    }

    /// Records the routes and ports that the node's balancer serves.
    pub fn serves(&self, node: NodeId, served: Exposure) {
        let mut all = self.0.lock();
        let same =
            all.values().filter_map(|known| known.served.as_ref()).find(|other| ***other == served).cloned();
        if let Some(known) = all.get_mut(&node) {
            known.served = Some(same.unwrap_or_else(|| Arc::new(served)));
        }
    }

    /// The distinct sets of routes and ports that nodes serve.
    #[must_use]
    pub fn served(&self) -> Vec<Arc<Exposure>> {
        let mut served: Vec<_> = self.0.lock().values().filter_map(|known| known.served.clone()).collect();
        served.sort_by_key(Arc::as_ptr);
        served.dedup_by(|one, other| Arc::ptr_eq(one, other));
        served
    }

    /// Records the agent's current assignments.
    pub fn assigned(&self, node: NodeId, assignments: Vec<Assignment>) {
        let mut all = self.0.lock();
        let Some(known) = all.get_mut(&node) else { return };
        known.is_complete = true;
        for assignment in assignments {
            if let Some(one) = known.held.get_mut(&assignment.instance) {
                one.assignment = Some(Arc::new(assignment));
            }
        }
    }

    /// Removes the node's entry after the recovery has finished, and returns its last reports.
    pub fn end(&self, node: NodeId) -> Vec<InstanceReport> {
        let held = self.0.lock().remove(&node).map(|known| known.held).unwrap_or_default();
        let report = |one: HeldInstance| InstanceReport {
            instance: one.id,
            news: ReportedStatus::Observed(one.observed),
        };
        held.into_values().map(report).collect()
    }

    /// The nodes that have had a session, and all of their instances.
    #[must_use]
    pub fn all(&self) -> (BTreeSet<NodeId>, Vec<HeldInstance>) {
        let all = self.0.lock();
        (all.keys().copied().collect(), all.values().flat_map(|known| known.held.values()).cloned().collect())
    }

    /// The nodes that have reported all of their instances.
    #[must_use]
    pub fn complete(&self, now: Instant) -> BTreeSet<NodeId> {
        let is_complete = |known: &HeldByNode| {
            known.is_complete || now.saturating_duration_since(known.since) >= ASSIGNMENTS_WITHIN
        };
        self.0.lock().iter().filter(|(_, known)| is_complete(known)).map(|(node, _)| *node).collect()
    }
}

fn update(held: &mut HeldInstanceMap, node: NodeId, reports: &[InstanceReport]) {
    for InstanceReport { instance: id, news } in reports {
        match news {
            ReportedStatus::Observed(observed) => {
                let assignment = held.remove(id).and_then(|known| known.assignment);
                let observed = observed.clone();
                held.insert(*id, HeldInstance { node, id: *id, observed, assignment });
            }
            ReportedStatus::Gone => _ = held.remove(id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_complete_after_its_assignments_or_a_timeout() {
        let (holdings, new, old) = (HeldInstances::default(), NodeId::from_random(1), NodeId::from_random(2));
        holdings.begin(new, &[]);
        holdings.begin(old, &[]);
        let now = Instant::now();
        assert_eq!(holdings.complete(now), BTreeSet::new());
        holdings.assigned(new, Vec::new());
        assert_eq!(holdings.complete(now), [new].into());
        assert_eq!(holdings.complete(now + ASSIGNMENTS_WITHIN), [new, old].into());
    }
}
