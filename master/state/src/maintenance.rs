//! The commands that take nodes out of traffic and reboot them.
//!
//! See `reboots` in `master/planner` for the decisions.

use serde::{Deserialize, Serialize};
use skein_common::{
    NodeId, Revision,
    node::maintenance::{MachineStatus, RebootOptions, RebootStep},
};

use crate::entry_point::EntryPointReport;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaintenanceCommand {
    Report {
        node: NodeId,
        incarnation: u64,
        status: MachineStatus,
    },
    LeaveTraffic {
        node: NodeId,
    },
    /// A reboot that is already queued or in progress only receives the new options.
    Queue {
        nodes: Vec<NodeId>,
        options: RebootOptions,
    },
    Cancel {
        nodes: Vec<NodeId>,
    },
    Advance(RebootProgress),
    EntryPoint(EntryPointReport),
}

impl MaintenanceCommand {
    /// Whether only the leader may propose it.
    pub(crate) const fn is_internal(&self) -> bool {
        matches!(self, Self::Report { .. } | Self::Advance(_) | Self::EntryPoint(_))
    }
}

/// A conclusion about a reboot. Skipped if the node has changed since `drawn_from`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebootProgress {
    pub node: NodeId,
    pub drawn_from: Revision,
    pub step: RebootStep,
    pub message: String,
    pub stalled: bool,
}
