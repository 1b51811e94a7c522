//! Shared connection draining state: sessions record balancer reports and query which instances may be stopped.
//!
//! Invariant: `skein_master_state::drain` makes the decisions. This module only shares the state and wakes the
//! dispatcher when a decision is needed.

use std::collections::BTreeSet;

use parking_lot::{Mutex, MutexGuard};
use skein_common::{InstanceId, NodeId};
use skein_master_state::drain::ConnectionDrains;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub struct DrainProgress {
    drains: Mutex<ConnectionDrains>,
    said: Notify,
}

impl DrainProgress {
    /// Locks the state; hold it only briefly.
    pub fn lock(&self) -> MutexGuard<'_, ConnectionDrains> {
        self.drains.lock()
    }

    /// Records that the node's balancer uses endpoint book entry `number`, and has requests in flight to `busy`.
    pub fn record_balancer_report(&self, node: NodeId, number: u64, busy: BTreeSet<InstanceId>) {
        self.lock().record_confirmation(node, number, busy);
        self.said.notify_one();
    }

    /// Forgets the node's balancer, because its session has closed.
    pub fn lost(&self, node: NodeId) {
        self.lock().balancer_disconnected(node);
    }

    /// Resolves when a balancer has reported something. Cancel-safe.
    pub async fn wait_for_report(&self) {
        self.said.notified().await;
    }
}
