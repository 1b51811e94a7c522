//! Why a node sends no heartbeats although its agent is trying to connect.

use std::{net::IpAddr, time::Duration};

use skein_common::{
    Revision,
    node::{Liveness, Node},
};
use skein_master_state::access::NODE_KEY_LIFE;

/// Starts the reason of a node whose agent is too old. It is stored with the node, where the next leader finds it.
pub(crate) const OLD_AGENT: &str = "its agent is older than version 0.7";
pub(crate) const UPGRADE_AGENT: &str = "upgrade Skein on the node";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentRejection {
    /// The agent has followed changes that the masters have lost. Their histories agree at most up to `common`.
    OutdatedMasters { common: Revision },
    /// The agent is older than the oldest version that the masters support.
    OldVersion,
    /// A new node wants the name, but has none of this node's containers or volumes.
    NameTaken,
    /// An unknown key may have come from the node. The caller is not authenticated, so this is only a hint.
    UnknownKey,
    /// An unknown key came from the node's address while its known key was due for renewal, so the masters have probably
    /// lost the new one.
    RenewedKey,
}

impl AgentRejection {
    /// What a call with an unknown key suggests about a node whose known key is valid for `key_left`.
    #[must_use]
    pub fn of_unknown_key(node: &Node, key_left: Duration, source: IpAddr) -> Option<Self> {
        // Agents renew a key after half of its life at the earliest.
        let is_due = key_left <= NODE_KEY_LIFE / 2;
        let address = node.description.address.parse::<IpAddr>().ok();
        if address == Some(source.to_canonical()) {
            return Some(if is_due { Self::RenewedKey } else { Self::UnknownKey });
        }
        let is_behind_nat = node.network.status.as_ref().is_some_and(|status| status.behind_nat);
        (is_due && (is_behind_nat || address.is_none())).then_some(Self::UnknownKey)
    }

    /// Whether a leader holds the node because of [`Self::OldVersion`].
    #[must_use]
    pub fn is_held_for_version(node: &Node) -> bool {
        node.liveness == Liveness::Unknown && node.liveness_reason.starts_with(OLD_AGENT)
    }

    /// Whether the node is held only while its agent retries, so that it fails over once its machine is gone.
    #[must_use]
    pub const fn needs_retries(self) -> bool {
        matches!(self, Self::RenewedKey | Self::OldVersion)
    }

    /// Amends the verdict on a node that misses heartbeats.
    pub(super) fn explain(self, node: &Node, verdict: Liveness) -> (Liveness, String) {
        let name = &node.description.name;
        let reason = match self {
            Self::OutdatedMasters { .. } => "it runs changes that the masters have lost, as after restoring their snapshot: \
                stop the masters, and on one run skein-master recover --outdated --data-dir /var/lib/skein/master"
                .to_owned(),
            Self::OldVersion => format!("{OLD_AGENT}: {UPGRADE_AGENT}"),
            Self::NameTaken => format!(
                "a new agent has its name but none of its data: if the machine was reinstalled, stop the services \
                 that must not start with empty volumes, then run skein node rm {name} --force"
            ),
            Self::UnknownKey => format!(
                "an agent that may be its own has an unknown key, as after restoring a snapshot: run skein cluster \
                 join-token node --node {name}"
            ),
            Self::RenewedKey => format!(
                "its agent has an unknown key, as after restoring a snapshot of it or of the masters: run skein cluster \
                 join-token node --node {name}"
            ),
        };
        // Its instances are running, so replacing them would duplicate them.
        let is_held = matches!(self, Self::OutdatedMasters { .. } | Self::RenewedKey | Self::OldVersion)
            && node.liveness != Liveness::Down;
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

    #[test]
    fn a_node_whose_key_the_masters_may_have_lost_keeps_its_instances() {
        let mut node = Node::clone(Cluster::new(1).state.node_by_name("n1").unwrap());
        for (address, key_left, expected) in [
            ("192.0.2.1", Duration::ZERO, Some(Liveness::Unknown)),
            ("192.0.2.1", NODE_KEY_LIFE, Some(Liveness::Down)),
            ("192.0.2.2", Duration::ZERO, None),
            ("n1.example", Duration::ZERO, Some(Liveness::Down)),
            ("n1.example", NODE_KEY_LIFE, None),
        ] {
            node.description.address = address.to_owned();
            let rejection = AgentRejection::of_unknown_key(&node, key_left, [192, 0, 2, 1].into());
            let verdict = rejection.map(|rejection| rejection.explain(&node, Liveness::Down));
            assert!(verdict.iter().all(|(_, reason)| reason.ends_with("join-token node --node n1")));
            assert_eq!(verdict.map(|(liveness, _)| liveness), expected, "{address}, {key_left:?}");
        }
    }
}
