//! Applies changes to nodes, their maintenance and their pools.

pub(super) mod entry_point;
pub(super) mod maintenance;
pub(super) mod node;
pub(super) mod pool;
pub(super) mod pool_nodes;
pub(super) mod pool_verification;
