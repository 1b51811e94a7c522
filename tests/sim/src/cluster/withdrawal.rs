//! Simulates the withdrawal of nodes whose disks are full or whose engines hang.

use std::collections::BTreeMap;

use skein_common::{NodeId, routed::HostFault};
use skein_master_planner::node_conditions::NodeChecks;
use skein_master_state::{AppliedCommand, ClusterState, state::StateChange};

use super::{SimCluster, SimLeader};

impl SimCluster {
    pub(super) fn node_checks(&self, leader: &SimLeader) -> BTreeMap<NodeId, NodeChecks> {
        let fault =
            NodeChecks { disk_fault: Some(HostFault::new("starts nothing", "")), ..NodeChecks::default() };
        let faulty = leader
            .sessions
            .keys()
            .filter(|node| self.nodes[**node].engine.is_full || self.reports_hang(**node));
        faulty.map(|node| (self.nodes[*node].id, fault.clone())).collect()
    }
}

/// Finds an instance that the command placed on a withdrawn node.
pub(super) fn misplacement(before: &ClusterState, applied: &AppliedCommand) -> Option<String> {
    applied.changes.iter().find_map(|change| {
        let StateChange::Instance { instance, .. } = change else { return None };
        let node = before.node(instance.node?).filter(|node| node.withdrawn.is_some())?;
        let is_new = before.instance(instance.id).is_none_or(|known| known.node.is_none());
        is_new.then(|| format!("{} was placed on the withdrawn node {}", instance.id, node.description.name))
    })
}
