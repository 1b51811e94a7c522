//! Handles an agent whose data directory was lost or restored from a copy: finds its previous node, and the containers
//! that it orphaned.
//!
//! Invariant: a node replaces another only if that node misses heartbeats, had the same name, and has its containers or
//! volumes on the connecting agent's engine.
//!
//! See `RegisterNode` in `skein-master-state` for what happens to the previous node.

use skein_common::{ClusterId, NodeId, Revision, node::Liveness};
use skein_master_planner::liveness::restored::ReturningAgent;
use skein_master_state::{ClusterState, CommandKind, command::LivenessChange};
use skein_proto::convert::Hello;

/// The node that the new one replaces.
pub(super) fn predecessor(state: &ClusterState, cluster: ClusterId, hello: &Hello) -> Option<NodeId> {
    let owner = state.node_by_name(&hello.description.name)?;
    let is_replaced = owner.id != hello.node_id
        && owner.liveness != Liveness::Ready
        && state.node(hello.node_id).is_none()
        && hello.neighbours.contains(&(cluster, owner.id));
    is_replaced.then_some(owner.id)
}

/// The command that lets the agent take the place of an earlier one, which must be unresponsive and disconnected unless
/// the agent would be admitted anyway. `seen` is the last revision that the agent knows.
pub(super) fn preparation(
    state: &ClusterState,
    hello: &Hello,
    seen: Revision,
    predecessor: Option<NodeId>,
    is_connected: impl Fn(NodeId) -> bool,
) -> Option<CommandKind> {
    let known = state.node(predecessor.unwrap_or(hello.node_id))?;
    let (node, drawn_from) = (known.id, known.modified_revision);
    let is_absent = known.liveness != Liveness::Ready && !is_connected(node);
    if predecessor.is_some() {
        // The failure detector withholds this verdict if the instances have nowhere to go, as on the only node.
        let reason = "a new agent runs on its machine".to_owned();
        let verdicts = vec![LivenessChange { node, liveness: Liveness::Down, reason, drawn_from }];
        return (is_absent && known.liveness != Liveness::Down)
            .then_some(CommandKind::JudgeNodes { verdicts });
    }
    let agent = ReturningAgent { description: &hello.description, incarnation: hello.incarnation, seen };
    agent.reset(state, known, is_connected(node))
}

/// The agent's neighbours on the same engine that are no longer nodes of this cluster.
pub(super) fn removed(
    state: &ClusterState,
    cluster: ClusterId,
    neighbours: &[(ClusterId, NodeId)],
) -> Vec<NodeId> {
    let ours = neighbours.iter().filter(|(of, _)| *of == cluster);
    ours.map(|(_, node)| *node).filter(|node| state.node(*node).is_none()).collect()
}

#[cfg(test)]
mod tests {
    use skein_master_planner::testing::{self, Cluster};
    use skein_master_state::command::RecoveryCommand;

    use super::*;

    #[test]
    fn an_agent_takes_only_the_place_of_its_unresponsive_predecessor() {
        let mut cluster = Cluster::new(2);
        let (ours, n1, n2) = (ClusterId::from_random(1), cluster.node("n1"), cluster.node("n2"));
        let new = NodeId::from_random(99);
        let gone = NodeId::from_random(98);
        let hello = Hello {
            takes_token: false,
            supports_rotated_backups: true,
            protocols: skein_proto::ProtocolRange::OURS,
            cluster_id: None,
            node_id: new,
            incarnation: 1,
            term: 0,
            description: testing::node("n1"),
            instances: Vec::new(),
            network: None,
            neighbours: vec![(ours, n1), (ours, n2), (ours, gone), (ClusterId::from_random(2), gone)],
        };
        let found = |cluster: &Cluster, hello: &Hello| predecessor(&cluster.state, ours, hello);
        assert_eq!(found(&cluster, &hello), None, "it may be alive");
        cluster.judge(n1, Liveness::Unknown);
        assert!(
            preparation(&cluster.state, &hello, Revision(0), Some(n1), |_| true).is_none(),
            "only its engine hangs"
        );
        cluster.accept(preparation(&cluster.state, &hello, Revision(0), Some(n1), |_| false).unwrap());
        assert_eq!(cluster.state.node(n1).unwrap().liveness, Liveness::Down);
        assert_eq!(found(&cluster, &hello), Some(n1));
        let elsewhere = Hello { neighbours: vec![(ours, n2)], ..hello.clone() };
        assert_eq!(found(&cluster, &elsewhere), None, "another machine has none of its data");
        let renamed = Hello { description: testing::node("n3"), ..hello.clone() };
        assert_eq!(found(&cluster, &renamed), None);
        assert_eq!(removed(&cluster.state, ours, &hello.neighbours), [gone]);

        let restored = Hello { node_id: n2, description: testing::node("n2"), ..hello };
        let register = |incarnation| CommandKind::RegisterNode {
            id: n2,
            description: testing::node("n2").into(),
            incarnation,
            replaces: None,
        };
        cluster.accept(register(4));
        assert!(
            preparation(&cluster.state, &restored, Revision(0), None, |_| false).is_none(),
            "the original may reconnect"
        );
        cluster.judge(n2, Liveness::Unknown);
        cluster.accept(preparation(&cluster.state, &restored, Revision(0), None, |_| false).unwrap());
        cluster.accept(register(restored.incarnation));

        // The count of starts cannot tell this from a reboot.
        let rebooted = Hello { incarnation: restored.incarnation + 1, ..restored };
        cluster.accept(CommandKind::Recovery(RecoveryCommand::MarkSaved { node: n2, revision: Revision(5) }));
        let reset =
            |cluster: &Cluster, seen| preparation(&cluster.state, &rebooted, Revision(seen), None, |_| false);
        assert_eq!([0, 4, 5].map(|seen| reset(&cluster, seen).is_some()), [false, true, false]);
        cluster.accept(reset(&cluster, 4).unwrap());
        assert!(reset(&cluster, 4).is_none(), "the rollback is reported once");
    }
}
