//! What each connected node has last reported about its certificates. Exists only in the leader's memory.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use skein_common::NodeId;
use skein_master_state::ClusterState;
use skein_proto::v1;

#[derive(Debug, Default)]
pub struct ServedCertificates(Mutex<BTreeMap<NodeId, NodeReport>>);

#[derive(Debug)]
struct NodeReport {
    /// The fingerprint and the error, by host and source.
    served: BTreeMap<(String, String), (String, String)>,
    challenge_hosts: BTreeSet<String>,
}

impl ServedCertificates {
    pub fn record(&self, node: NodeId, report: &v1::ServedCertificates) {
        let served =
            report.hosts.iter().cloned().map(|one| ((one.host, one.source), (one.fingerprint, one.error)));
        let challenge_hosts = report.challenge_hosts.iter().cloned().collect();
        self.0.lock().insert(node, NodeReport { served: served.collect(), challenge_hosts });
    }

    pub fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    #[must_use]
    pub fn respond_to_challenges<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>, host: &str) -> bool {
        let reports = self.0.lock();
        nodes
            .into_iter()
            .all(|node| reports.get(node).is_some_and(|report| report.challenge_hosts.contains(host)))
    }

    /// What each node serves for a host and source whose current certificate has the fingerprint `expected`.
    pub(super) fn of(
        &self,
        state: &ClusterState,
        key: &(String, String),
        expected: &str,
    ) -> Vec<v1::NodeCertificate> {
        let view = |(node, report): (&NodeId, &NodeReport)| {
            let (fingerprint, error) = report.served.get(key).cloned().unwrap_or_default();
            let current = !expected.is_empty() && fingerprint == expected;
            v1::NodeCertificate { node_name: state.node_name(*node), current, fingerprint, error }
        };
        let mut nodes: Vec<_> = self.0.lock().iter().map(view).collect();
        nodes.sort_by(|a, b| a.node_name.cmp(&b.node_name));
        nodes
    }
}
