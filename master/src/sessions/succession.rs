//! Handles an agent that has lost its data directory: finds its previous node, and the containers that it orphaned.
//!
//! Invariant: a node replaces another only if that node is down, had the same name, and has its containers on the
//! connecting agent's engine. Only then are its local volumes also there.
//!
//! See `RegisterNode` in `skein-master-state` for what happens to the previous node.

use skein_common::{ClusterId, NodeId, node::Liveness};
use skein_master_state::ClusterState;
use skein_proto::convert::Hello;

/// The node that the new one replaces.
pub(super) fn predecessor(state: &ClusterState, cluster: ClusterId, hello: &Hello) -> Option<NodeId> {
    let owner = state.node_by_name(&hello.description.name)?;
    let is_replaced = owner.id != hello.node_id
        && owner.liveness == Liveness::Down
        && state.node(hello.node_id).is_none()
        && hello.neighbours.contains(&(cluster, owner.id));
    is_replaced.then_some(owner.id)
}

/// The agent's neighbours on the same engine that are no longer nodes of this cluster.
pub(super) fn removed(state: &ClusterState, cluster: ClusterId, hello: &Hello) -> Vec<NodeId> {
    let ours = hello.neighbours.iter().filter(|(of, node)| *of == cluster && *node != hello.node_id);
    ours.map(|(_, node)| *node).filter(|node| state.node(*node).is_none()).collect()
}

#[cfg(test)]
mod tests {
    use skein_master_planner::testing::{self, Cluster};

    use super::*;

    #[test]
    fn a_node_replaces_a_down_node_with_the_same_name_and_engine() {
        let mut cluster = Cluster::new(2);
        let (ours, n1, n2) = (ClusterId::from_random(1), cluster.node("n1"), cluster.node("n2"));
        let new = NodeId::from_random(99);
        let gone = NodeId::from_random(98);
        let hello = Hello {
            takes_token: false,
            runs_image_tasks: false,
            runs_volume_tasks: true,
            extended_volume_tasks: true,
            surveys_storage: true,
            serves_logs: true,
            protocols: skein_proto::ProtocolRange::OURS,
            cluster_id: None,
            node_id: new,
            incarnation: 1,
            term: 0,
            description: testing::node("n1"),
            instances: Vec::new(),
            joins_parts: true,
            network: None,
            neighbours: vec![(ours, n1), (ours, n2), (ours, gone), (ClusterId::from_random(2), gone)],
        };
        let found = |cluster: &Cluster, hello: &Hello| predecessor(&cluster.state, ours, hello);
        assert_eq!(found(&cluster, &hello), None, "it may be alive");
        cluster.judge(n1, Liveness::Down);
        assert_eq!(found(&cluster, &hello), Some(n1));
        let elsewhere = Hello { neighbours: vec![(ours, n2)], ..hello.clone() };
        assert_eq!(found(&cluster, &elsewhere), None, "another machine has none of its data");
        let renamed = Hello { description: testing::node("n3"), ..hello.clone() };
        assert_eq!(found(&cluster, &renamed), None);
        assert_eq!(removed(&cluster.state, ours, &hello), [gone]);
    }
}
