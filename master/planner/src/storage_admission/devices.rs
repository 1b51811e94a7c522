//! Finds the nodes that lack the device files of a service.
//!
//! Invariant: a device is no data. Its record only chooses among the nodes on which a new instance could start.

use std::collections::BTreeSet;

use skein_common::{NodeId, node::Liveness};

use super::{StorageAdmission, StorageSurvey};

impl StorageAdmission<'_> {
    /// The device files that the nodes are asked about.
    #[must_use]
    pub fn devices(self) -> BTreeSet<String> {
        let services = self.services();
        services.flat_map(|service| service.spec.host_devices()).map(str::to_owned).collect()
    }

    /// The command does not wait for an unresponsive node, because a missing report endangers nothing.
    pub(super) fn nodes_for_devices(self) -> BTreeSet<NodeId> {
        let has_devices = !self.devices().is_empty();
        self.after
            .nodes()
            .filter(|node| has_devices && node.liveness == Liveness::Ready)
            .map(|node| node.id)
            .collect()
    }

    /// The nodes whose [`skein_common::node::Node::missing_devices`] change, with the new values.
    pub(super) fn missing_devices(self, survey: &StorageSurvey) -> Vec<(NodeId, BTreeSet<String>)> {
        let exists = |node: &NodeId, path: &String| Some(survey.get(node)?.get(path)?.exists);
        let mut found = self.devices();
        // One that no node has may be unplugged for a moment, so its earlier record is the best guess.
        found.retain(|path| survey.keys().any(|node| exists(node, path) == Some(true)));
        if found.is_empty() {
            return Vec::new();
        }
        let in_use =
            BTreeSet::from_iter(self.after.services().flat_map(|service| service.spec.host_devices()));
        let changed = self.after.nodes().filter_map(|node| {
            let is_missing = |path: &&String| match exists(&node.id, path).filter(|_| found.contains(*path)) {
                Some(exists) => !exists,
                None => node.missing_devices.contains(*path) && in_use.contains(path.as_str()),
            };
            let missing = BTreeSet::from_iter(found.union(&node.missing_devices).filter(is_missing).cloned());
            (missing != node.missing_devices).then_some((node.id, missing))
        });
        changed.collect()
    }
}
