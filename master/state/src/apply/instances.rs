//! Applies what happens to instances on their nodes: agents' reports, stored data and losses.

pub(super) mod containers;
pub(super) mod lost_instances;
pub(super) mod node_data;
pub(super) mod observe;
