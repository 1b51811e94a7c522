//! The instances on this node, as the rest of the agent sees them.
//!
//! Invariant: an instance that is no longer listed has been cleaned up completely.
//!
//! See `worker/held_instances` in `agent` for when changes are published.

use imbl::OrdMap;
use skein_common::{InstanceId, instance::ReportedStatus};

/// The latest report about each instance on the node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct HeldInstances {
    pub news: OrdMap<InstanceId, ReportedStatus>,
    /// Changes when there is something that must be reported without delay.
    pub urgent: u64,
    /// All instances on the node are known, so a Hello may be built from this.
    pub complete: bool,
}
