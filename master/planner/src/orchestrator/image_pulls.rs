//! What the leader knows about the images that replacements wait for. The planner requests pulls here, and its caller
//! runs them and records the results.
//!
//! Invariant: this is only a cache. A new leader starts with an empty one, and asks the nodes again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    NodeId, Revision, ServiceId, Timestamp,
    instance::Slot,
    service::{Generation, rollout::RolloutPhase},
};
use skein_master_state::state::{ClusterState, Service};

/// A service's results expire this long after its last pull, because images get removed and registries recover.
const RESULTS_VALID_FOR: Duration = Duration::from_secs(60);

/// The pull of one generation's image on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PullKey {
    pub service: ServiceId,
    pub generation: Generation,
    /// Changes when a user resumes the rollout, so that failed pulls are retried.
    since: Revision,
    pub node: NodeId,
    /// Nothing waits for this pull, and its result decides nothing.
    pub is_prefetch: bool,
}

impl PullKey {
    pub(super) fn new(service: &Service, generation: Generation, node: NodeId) -> Self {
        let since = service.rollout.as_ref().map(|rollout| rollout.since).unwrap_or_default();
        Self { service: service.id, generation, since, node, is_prefetch: false }
    }

    /// Whether the rollout for which this pull was requested is still running.
    #[must_use]
    pub fn is_for_running_rollout(&self, state: &ClusterState) -> bool {
        let rollout = state.service(self.service).and_then(|service| service.rollout.as_ref());
        rollout.is_some_and(|one| {
            one.phase == RolloutPhase::Running && (one.generation, one.since) == (self.generation, self.since)
        })
    }
}

#[derive(Debug, Clone, Default)]
pub struct ImagePulls {
    requested: Vec<PullKey>,
    running: BTreeSet<PullKey>,
    results: BTreeMap<PullKey, Result<(), String>>,
    /// The prefetches that have been requested for running rollouts.
    prefetched: BTreeSet<PullKey>,
    last_result: BTreeMap<ServiceId, Timestamp>,
    /// The node that has pulled the image for a slot's pending instance.
    pub(super) targets: BTreeMap<(ServiceId, Slot), NodeId>,
}

impl ImagePulls {
    /// The pulls to start. Each must be followed by [`Self::finish`].
    pub fn take_requests(&mut self) -> Vec<PullKey> {
        std::mem::take(&mut self.requested)
    }

    /// `None` = the node was unreachable. The next pass requests the pull again if it is still needed.
    pub fn finish(&mut self, key: PullKey, result: Option<Result<(), String>>, now: Timestamp) {
        if key.is_prefetch {
            return;
        }
        self.running.remove(&key);
        self.results.extend(result.map(|result| (key, result)));
        self.last_result.insert(key.service, now);
    }

    /// Whether the node has the image. Requests a pull if that is unknown.
    pub(super) fn require(&mut self, key: PullKey) -> bool {
        let result = self.results.get(&key);
        if result.is_none() && self.running.insert(key) {
            self.requested.push(key);
        }
        result.is_some_and(Result::is_ok)
    }

    /// Requests a prefetch, once per rollout.
    pub(super) fn prefetch(&mut self, key: PullKey) {
        let key = PullKey { is_prefetch: true, ..key };
        if self.prefetched.insert(key) {
            self.requested.push(key);
        }
    }

    pub(super) fn failure(&self, key: PullKey) -> Option<&String> {
        self.results.get(&key)?.as_ref().err()
    }

    /// The nodes that could not pull the image.
    pub(super) fn failed_nodes(&self, service: &Service, generation: Generation) -> Vec<NodeId> {
        let failed = self.results.iter().filter(|(_, result)| result.is_err()).map(|(key, _)| key);
        failed
            .filter(|key| **key == PullKey::new(service, generation, key.node))
            .map(|key| key.node)
            .collect()
    }

    pub(super) fn expire(&mut self, state: &ClusterState, now: Timestamp) {
        self.last_result.retain(|service, at| {
            now.since(*at) < RESULTS_VALID_FOR || self.running.iter().any(|key| key.service == *service)
        });
        self.results.retain(|key, _| self.last_result.contains_key(&key.service));
        self.prefetched.retain(|key| key.is_for_running_rollout(state));
        self.targets.retain(|(service, slot), _| {
            state.instances_in(*service, *slot).any(|instance| instance.is_live() && instance.node.is_none())
        });
    }
}
