//! Why a node sends no heartbeats although its agent is trying to connect.

use skein_common::{
    Revision,
    node::{Liveness, Node},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentRejection {
    /// The agent has followed changes that the masters have lost. Their histories agree at most up to `common`.
    OutdatedMasters { common: Revision },
    /// The agent was restored from a copy, and the masters' upgrade is not complete.
    OutdatedAgent,
    /// A new node wants the name, but has none of this node's containers or volumes.
    NameTaken,
    /// An unknown key came from the node's address. The caller is not authenticated, so this is only a hint.
    UnknownKey,
}

impl AgentRejection {
    /// Amends the verdict on a node that misses heartbeats.
    pub(super) fn explain(self, node: &Node, verdict: Liveness) -> (Liveness, String) {
        let name = &node.description.name;
        let reason = match self {
            Self::OutdatedMasters { .. } => "it runs changes that the masters have lost, as after restoring their snapshot: \
                stop the masters, and on one run skein-master recover --outdated --data-dir /var/lib/skein/master"
                .to_owned(),
            Self::OutdatedAgent => "its agent was restored from a snapshot, and rejoins when the masters' upgrade is \
                complete: see skein cluster status"
                .to_owned(),
            Self::NameTaken => format!(
                "a new agent has its name but none of its data: if the machine was reinstalled, stop the services \
                 that must not start with empty volumes, then run skein node rm {name} --force"
            ),
            Self::UnknownKey => format!(
                "an agent at its address has an unknown key, as after restoring a snapshot: run skein cluster join-token node --node {name}"
            ),
        };
        // Its instances are running, so replacing them would duplicate them.
        let is_held = matches!(self, Self::OutdatedMasters { .. }) && node.liveness != Liveness::Down;
        (if is_held { Liveness::Unknown } else { verdict }, reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn only_a_node_that_is_ahead_of_the_masters_keeps_its_instances() {
        let cluster = Cluster::new(1);
        let node = cluster.state.node_by_name("n1").unwrap();
        let ahead = AgentRejection::OutdatedMasters { common: Revision(1) };
        assert_eq!(ahead.explain(node, Liveness::Down).0, Liveness::Unknown);
        assert_eq!(AgentRejection::UnknownKey.explain(node, Liveness::Down).0, Liveness::Down);
    }
}
