//! Decides which nodes are withdrawn because containers do not work there, and when they are restored.
//!
//! Invariant: a node is withdrawn only while a healthy one can take its place, so a fault on all nodes withdraws none.
//! Delays are counted in passes, so a pause of the leader is no evidence.

use std::{collections::BTreeMap, mem, time::Duration};

use skein_common::{
    NodeId,
    node::{Availability, Liveness, Node},
};
use skein_master_state::{ClusterState, CommandKind};

use crate::{
    node_conditions::{CUT_OFF, NodeChecks},
    reachability::PeerContact,
};

pub const PASS_EVERY: Duration = Duration::from_secs(1);
/// The node has already confirmed its own fault. This lets the others report the same one.
const OWN_FAULT_PASSES: u32 = 10;
/// Longer than the 15 seconds after which WireGuard replaces a broken session.
const CUT_OFF_PASSES: u32 = 20;
/// Long enough for a restarted agent or a new leader to find a fault again.
const HEALTHY_PASSES: u32 = 15;

/// Lives as long as the leader's epoch.
#[derive(Debug, Default)]
pub struct WithdrawalJudge {
    /// For how many consecutive passes a node has deserved to be withdrawn (`true`) or restored.
    streaks: BTreeMap<(NodeId, bool), u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health<'a> {
    Healthy,
    Uncertain,
    Faulty { cause: &'a str, passes: u32 },
}

impl WithdrawalJudge {
    /// Call this once per [`PASS_EVERY`]. It repeats a command until the state reflects it.
    pub fn pass(&mut self, state: &ClusterState, checks: &BTreeMap<NodeId, NodeChecks>) -> Vec<CommandKind> {
        let up = || state.nodes().filter(|node| node.liveness == Liveness::Ready);
        let reaching =
            up().filter_map(|node| checks.get(&node.id)).filter(|one| one.contact == PeerContact::Reached);
        let has_working_pair = reaching.count() >= 2;
        let health =
            |node: &Node| checks.get(&node.id).map_or(Health::Healthy, |one| health(one, has_working_pair));
        let has_substitute = up().any(|node| {
            node.availability == Availability::Active && !matches!(health(node), Health::Faulty { .. })
        });
        let (before, mut commands) = (mem::take(&mut self.streaks), Vec::new());
        for node in up() {
            let (cause, passes) = match health(node) {
                _ if !has_substitute => (None, 0),
                Health::Healthy => (None, HEALTHY_PASSES),
                Health::Faulty { cause, passes } => (Some(cause), passes),
                Health::Uncertain => continue,
            };
            if node.withdrawn.as_deref() != cause {
                let key = (node.id, cause.is_some());
                let streak = before.get(&key).map_or(1, |streak| streak.saturating_add(1));
                self.streaks.insert(key, streak);
                if streak >= passes {
                    commands.push(CommandKind::WithdrawNode { id: node.id, cause: cause.map(str::to_owned) });
                }
            }
        }
        commands
    }
}

/// Failed probes show which side is at fault only if two other nodes reach each other.
fn health(checks: &NodeChecks, has_working_pair: bool) -> Health<'_> {
    match (checks.disk_fault.as_ref().or(checks.network_fault.as_ref()), checks.contact) {
        (Some(fault), _) => Health::Faulty { cause: &fault.cause, passes: OWN_FAULT_PASSES },
        (None, PeerContact::Lost) if has_working_pair => {
            Health::Faulty { cause: CUT_OFF, passes: CUT_OFF_PASSES }
        }
        (None, PeerContact::Failing) if has_working_pair => Health::Uncertain,
        (None, _) => Health::Healthy,
    }
}

#[cfg(test)]
mod tests {
    use skein_common::routed::HostFault;

    use super::*;
    use crate::testing::{Cluster, Planning as _, replicated};

    struct Leader(Cluster, WithdrawalJudge);

    impl Leader {
        fn new() -> Self {
            let mut cluster = Cluster::new(3);
            cluster.accept(CommandKind::RaiseLevel { level: skein_master_state::FeatureLevel::NEWEST });
            Self(cluster, WithdrawalJudge::default())
        }

        /// `nodes` has a letter for each node: `F`ull disk, `L`ost, `R`eached or `U`ntested. Returns the withdrawn.
        fn run(&mut self, passes: u32, nodes: &str) -> String {
            let checks = (1..).zip(nodes.chars()).map(|(number, letter)| {
                let disk_fault = (letter == 'F').then(|| HostFault::new("full", ""));
                let contact = match letter {
                    'L' => PeerContact::Lost,
                    'U' => PeerContact::Untested,
                    _ => PeerContact::Reached,
                };
                (
                    self.0.node(&format!("n{number}")),
                    NodeChecks { disk_fault, contact, ..NodeChecks::default() },
                )
            });
            let checks = checks.collect();
            for _ in 0..passes {
                for command in self.1.pass(&self.0.state, &checks) {
                    self.0.accept(command);
                }
            }
            let withdrawn = self.0.state.nodes().filter(|node| node.withdrawn.is_some());
            withdrawn.map(|node| node.description.name.as_str()).collect()
        }
    }

    #[test]
    fn only_an_uninterrupted_fault_withdraws_a_node() {
        let mut leader = Leader::new();
        for interruption in ["RRR", "RRU"] {
            assert_eq!(leader.run(CUT_OFF_PASSES - 1, "RRL"), "");
            leader.run(1, interruption);
        }
        assert_eq!(leader.run(CUT_OFF_PASSES, "RRL"), "n3");
        assert_eq!(leader.run(HEALTHY_PASSES - 1, "RRR"), "n3");
        assert_eq!(leader.run(1, "RRR"), "");
    }

    #[test]
    fn a_fault_on_all_nodes_withdraws_none() {
        let mut leader = Leader::new();
        for nodes in ["LLL", "LUU", "FFF"] {
            assert_eq!(leader.run(100, nodes), "", "{nodes}");
        }
        assert_eq!(leader.run(OWN_FAULT_PASSES - 1, "RRF"), "", "nodes recover one at a time");
        assert_eq!(leader.run(1, "RRF"), "n3");
        assert_eq!(leader.run(1, "FFF"), "");
    }

    #[test]
    fn a_new_leader_keeps_a_node_withdrawn_and_places_nothing_there() {
        let mut leader = Leader::new();
        leader.run(OWN_FAULT_PASSES, "RRF");
        leader.1 = WithdrawalJudge::default();
        assert_eq!(leader.run(HEALTHY_PASSES - 1, ""), "n3");
        let mut cluster = leader.0;
        cluster.create(replicated("web", 6));
        cluster.settle();
        let count = |name| cluster.state.instances_on(cluster.node(name)).count();
        assert_eq!(["n1", "n2", "n3"].map(count), [3, 3, 0]);
    }
}
