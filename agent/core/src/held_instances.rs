//! The instances that the node holds, as the rest of the agent sees them.
//!
//! Invariant: an instance that is no longer listed has left no trace on the node.
//! Deliberately not here: when a change is published (`agent`, `worker/held_instances`).

use imbl::OrdMap;
use skein_common::{InstanceId, instance::News};

/// The latest report about each instance on the node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct HeldInstances {
    pub news: OrdMap<InstanceId, News>,
    /// Changes when there is something that must be reported without delay.
    pub urgent: u64,
    /// All instances on the node are known, so a Hello may be built from this.
    pub complete: bool,
}
