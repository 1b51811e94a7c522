//! Simulates `skein node retire`, whose client exits once the operation has started.
//!
//! Invariant: the machine and its disk are gone as soon as its node is removed, so the ledger in `data` finds any row that
//! had not arrived elsewhere.

use std::time::Duration;

use skein_common::NodeId;
use skein_master_state::storage::operations::NodeRetirement;

use super::moves::RequestedMove;
use crate::cluster::{SimCluster, SimEvent};

const STEP_TIMEOUT: Duration = Duration::from_mins(3);

impl SimCluster {
    pub(in crate::cluster) fn retire_node(&mut self, number: usize) -> Option<String> {
        let node = self.select_plain_node(number).filter(|node| *node < self.settings.nodes)?;
        let works = |other: usize| self.nodes[other].is_connected() && !self.is_abandoned(other);
        (0..self.settings.nodes).find(|other| *other != node && works(*other))?;
        let retirement = NodeRetirement { node: self.nodes[node].id, step_timeout: STEP_TIMEOUT };
        self.request_move(RequestedMove::Retire(retirement))?;
        Some(format!("retire {}", self.nodes[node].name))
    }

    /// Unless the retirement succeeds, the node stays out of traffic until the user activates it.
    pub(super) fn record_departure(&mut self, node: NodeId) {
        self.user.out_of_traffic.insert(node);
        if self.calm {
            self.after(0, 1, SimEvent::Activate);
        }
    }

    pub(super) fn shut_down_retired(&mut self, id: NodeId) {
        let Some(node) = self.nodes.iter().position(|node| node.id == id) else { return };
        self.count_event("NodeRetired");
        self.check_node_has_only_stale_data(node);
        self.narrate(&format!("the user shuts down the retired {}", self.nodes[node].name));
        self.user.availability.remove(&id);
        self.destroy(node);
    }
}
