//! Collects what sessions learn about the nodes' liveness, for the failure detector.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skein_common::NodeId;
use skein_master_leader::inputs::Contacts;
use skein_master_planner::liveness::{WITNESSES, rejection::AgentRejection, watched_by};
use skein_master_state::ClusterState;
use skein_proto::v1;

/// The port that witnesses probe. It is above Linux's ephemeral ports and the balancer's spare ports, so it is
/// normally closed, and within the range that firewalls must allow for host ports.
const CLOSED_PORT: u32 = 65_500;
/// A rejected agent tries each master in turn, with a backoff of up to 5 seconds.
const RETRIES_WITHIN: Duration = Duration::from_mins(1);

/// The time of each node's last message, collected until the next check. There is one entry per node.
#[derive(Debug)]
pub struct NodeContacts {
    started: Instant,
    contacts: Mutex<Contacts>,
    /// Unresponsive nodes whose instances are not replaced because too many nodes failed together, as of the last
    /// check.
    held: Mutex<BTreeSet<NodeId>>,
    /// When each rejection that [needs retries](AgentRejection::needs_retries) was last confirmed.
    retried: Mutex<BTreeMap<NodeId, Duration>>,
}

impl NodeContacts {
    /// Nodes that are ahead of the masters stay rejected until a recovery adopts their instances. An agent
    /// that is too old may need longer than the grace period to find this leader, so its node also starts as rejected.
    #[must_use]
    pub fn new(state: &ClusterState) -> Self {
        let ahead = state.settings().nodes_ahead.iter().filter(|(node, _)| state.node(**node).is_some());
        let ahead = ahead.map(|(node, &common)| (*node, AgentRejection::OutdatedMasters { common }));
        let old = state.nodes().filter(|node| AgentRejection::is_held_for_version(node));
        let retried: BTreeMap<_, _> = old.map(|node| (node.id, Duration::ZERO)).collect();
        let rejections =
            retried.keys().map(|node| (*node, AgentRejection::OldVersion)).chain(ahead).collect();
        let contacts = Mutex::new(Contacts { rejections, ..Contacts::default() });
        Self { started: Instant::now(), contacts, held: Mutex::default(), retried: Mutex::new(retried) }
    }

    /// The monotonic time of this epoch.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Records a message from the node.
    pub fn mark(&self, node: NodeId) {
        let mut contacts = self.contacts.lock();
        contacts.heartbeats.insert(node, self.now());
        contacts.silent_engines.remove(&node);
        contacts.rejections.remove(&node);
    }

    /// Records why the node's agent has no session, until its next message. An unauthenticated hint replaces nothing.
    pub fn reject(&self, node: NodeId, rejection: AgentRejection) {
        if rejection.needs_retries() {
            self.retried.lock().insert(node, self.now());
        }
        let rejections = &mut self.contacts.lock().rejections;
        match (rejections.get(&node), rejection) {
            (Some(AgentRejection::OutdatedMasters { .. }), _)
            | (Some(AgentRejection::OldVersion), AgentRejection::NameTaken)
            | (Some(_), AgentRejection::UnknownKey | AgentRejection::RenewedKey) => {}
            _ => _ = rejections.insert(node, rejection),
        }
    }

    pub fn reject_key_from(&self, source: IpAddr, state: &ClusterState) {
        for node in state.nodes() {
            let key = state.access().node_keys.get(&node.id);
            let key_left = key.map_or(Duration::MAX, |key| key.expires_at.since(state.time()));
            if let Some(rejection) = AgentRejection::of_unknown_key(node, key_left, source) {
                self.reject(node.id, rejection);
            }
        }
    }

    #[must_use]
    pub fn rejection(&self, node: NodeId) -> Option<AgentRejection> {
        self.contacts.lock().rejections.get(&node).copied()
    }

    /// Records a message from a node that cannot run anything because its container engine is unresponsive.
    pub fn mark_engine_silent(&self, node: NodeId) {
        self.contacts.lock().silent_engines.insert(node);
    }

    /// Without a session, the state of the node's engine is unknown.
    pub fn forget_engine(&self, node: NodeId) {
        self.contacts.lock().silent_engines.remove(&node);
    }

    /// Records the machines that a node reports as silent, and returns those that it is to watch.
    pub fn record_witness(
        &self,
        node: NodeId,
        checks: &v1::NodeChecks,
        state: &ClusterState,
    ) -> Vec<v1::PeerProbe> {
        let silent = checks.silent_node_ids.iter().take(WITNESSES).filter_map(|id| id.parse().ok()).collect();
        self.contacts.lock().witnesses.insert(node, (silent, self.now()));
        let targets = watched_by(state, node).into_iter().map(|peer| v1::PeerProbe {
            node_id: peer.id.to_string(),
            address: peer.description.address.clone(),
            port: CLOSED_PORT,
            ..Default::default()
        });
        targets.collect()
    }

    /// Unresponsive nodes whose instances are not replaced because too many nodes failed together.
    #[must_use]
    pub fn held(&self) -> BTreeSet<NodeId> {
        self.held.lock().clone()
    }

    pub(crate) fn hold(&self, nodes: &[NodeId]) {
        *self.held.lock() = nodes.iter().copied().collect();
        if nodes.is_empty() {
            return;
        }
        tracing::warn!(
            nodes = nodes.len(),
            "too many nodes are unresponsive at the same time; their instances will not be replaced"
        );
    }

    fn expire_rejections(&self, now: Duration) {
        let mut confirmed = self.retried.lock();
        confirmed.retain(|_, at| now < *at + RETRIES_WITHIN);
        let rejections = &mut self.contacts.lock().rejections;
        rejections.retain(|node, one| !one.needs_retries() || confirmed.contains_key(node));
    }

    pub(crate) fn take(&self) -> Contacts {
        self.expire_rejections(self.now());
        let mut contacts = self.contacts.lock();
        let (silent_engines, rejections) = (contacts.silent_engines.clone(), contacts.rejections.clone());
        mem::replace(&mut *contacts, Contacts { silent_engines, rejections, ..Contacts::default() })
    }
}

#[cfg(test)]
mod tests {
    use skein_common::node::Liveness;
    use skein_master_planner::testing::Cluster;

    use super::*;

    #[test]
    fn a_node_is_held_for_its_key_or_version_only_while_its_agent_retries() {
        for rejection in [AgentRejection::RenewedKey, AgentRejection::OldVersion] {
            let (contacts, node) = (NodeContacts::new(&ClusterState::default()), NodeId::from_random(1));
            contacts.reject(node, rejection);
            assert!(contacts.take().rejections.contains_key(&node));
            contacts.expire_rejections(contacts.now() + RETRIES_WITHIN);
            assert_eq!(contacts.rejection(node), None);
        }
    }

    #[test]
    fn a_new_leader_inherits_the_hold_of_an_old_agent_for_a_limited_time() {
        let mut cluster = Cluster::new(2);
        let (old, silent) = (cluster.node("n1"), cluster.node("n2"));
        cluster.accept(cluster.verdict(
            old,
            Liveness::Unknown,
            "its agent is older than version 0.7: upgrade",
        ));
        cluster.judge(silent, Liveness::Unknown);
        let contacts = NodeContacts::new(&cluster.state);
        contacts.reject(old, AgentRejection::NameTaken);
        assert_eq!(contacts.take().rejections, [(old, AgentRejection::OldVersion)].into());
        contacts.expire_rejections(RETRIES_WITHIN);
        assert_eq!(contacts.rejection(old), None);
    }
}
