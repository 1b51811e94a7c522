//! The measurements that agents send to the leader: usage, load, and the history of the metrics computed from them.
//!
//! Invariant: a node without a session has neither usage nor load, which means "unknown", never "zero". Its history
//! remains.

mod history;
pub mod load;
pub mod node_conditions;
pub mod stored;
pub mod targets;
pub mod usage;

use std::sync::Arc;

use skein_common::NodeId;

pub use self::history::MetricHistory;
use self::{load::LoadStore, node_conditions::NodeConditions, usage::UsageStore};
use crate::certificates::ServedCertificates;

/// The leader's measurements. All clones share the same data.
#[derive(Debug, Clone, Default)]
pub struct Measurements {
    pub usage: Arc<UsageStore>,
    pub load: Arc<LoadStore>,
    pub certificates: Arc<ServedCertificates>,
    pub conditions: Arc<NodeConditions>,
    /// Recent metrics, used for alert rules and queries.
    pub history: Arc<MetricHistory>,
}

impl Measurements {
    /// Drops the node's latest samples, because its session has closed.
    pub fn forget(&self, node: NodeId) {
        self.usage.forget(node);
        self.load.forget(node);
        self.certificates.forget(node);
        self.conditions.forget(node);
    }
}
