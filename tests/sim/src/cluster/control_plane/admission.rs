//! Simulates what a node needs before it can run instances in a secured, routed cluster: a key and a tunnel.
//!
//! Cryptography is not simulated: a key is only its digest.

use std::sync::Arc;

use skein_common::{
    NodeId,
    access::Digest,
    routed::{NetworkStatus, TUNNEL_PORT, TunnelKey},
};
use skein_master_leader::epoch::LeaderEpoch;
use skein_master_state::{
    ClusterState, CommandKind,
    access::{AccessCommand, JoinRules, Token, TokenKind},
    networks::NetworkCommand,
};

use crate::cluster::{ProposalOrigin, SimCluster};

pub fn is_admitted(state: &ClusterState, node: NodeId) -> bool {
    !state.access().requires_tls || state.access().node_keys.contains_key(&node)
}

fn key_from(bits: u64) -> [u8; 32] {
    std::array::from_fn(|index| bits.to_le_bytes()[index % 8])
}

impl SimCluster {
    /// Gives a new or removed node a token, with which it registers its key. A pool's machine gets one only while
    /// the pool has a record of it, because an operator knows of no other.
    pub(in crate::cluster) fn admit(&mut self, master: usize, epoch: LeaderEpoch, node: usize) {
        let is_recorded = self.raft.state.pools().any(|pool| pool.nodes.contains_key(&self.nodes[node].name));
        if !is_recorded && self.pool_machines().contains(&node) {
            return;
        }
        let (name, node) = (self.nodes[node].name.clone(), self.nodes[node].id);
        let digest = Digest(key_from(self.dice.bits()));
        let token = Arc::new(Token {
            digest,
            kind: TokenKind::Node { uses_left: Some(1), name: name.clone() },
            note: String::new(),
            created_at: self.master_time(master),
            expires_at: None,
            join: JoinRules::default(),
            session: None,
        });
        let join = AccessCommand::JoinNode { token: digest, node, name, key: Digest(key_from(node.get())) };
        for command in [AccessCommand::CreateToken { token }, join] {
            self.propose_as("join", master, epoch, CommandKind::Access(command), ProposalOrigin::Unawaited);
        }
    }

    /// Records the tunnel that an agent reports in its Hello and its heartbeats.
    pub(in crate::cluster) fn record_tunnel(&mut self, master: usize, epoch: LeaderEpoch, node: usize) {
        let (node, is_routed) = (self.nodes[node].id, !self.settings.legacy);
        let known = self.leader(master, epoch).and_then(|leader| leader.state.node(node));
        let Some(known) = known.filter(|known| is_routed && known.network.status.is_none()) else { return };
        let key = TunnelKey(key_from(node.get()));
        let status = NetworkStatus {
            key,
            port: TUNNEL_PORT,
            behind_nat: false,
            mtu: 1_500,
            error: String::new(),
            ipv6: false,
        };
        let report = NetworkCommand::Report { node, incarnation: known.incarnation, status: Some(status) };
        self.propose_as("networks", master, epoch, CommandKind::Network(report), ProposalOrigin::Unawaited);
    }
}
