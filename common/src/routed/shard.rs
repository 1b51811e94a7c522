//! Divides the routing data into parts that a leader can replace without knowing what an agent has in them.
//!
//! Invariant: masters and agents of all versions compute the same shards.

use std::collections::BTreeMap;

use crate::{NodeId, ServiceId};

/// Nodes have the remaining shards, so that a deployment does not affect them.
const SERVICE_SHARDS: u64 = 224;
const NODE_SHARDS: u64 = 32;

/// Either some services with their members and endpoints, or some nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shard(pub u8);

/// The sum of the hashes of the entries in each shard; 0 or absent = it is empty.
pub type ShardSums = BTreeMap<Shard, u64>;

impl Shard {
    pub const SETTINGS: Self = Self(u8::MAX);

    #[must_use]
    pub fn of_service(service: ServiceId) -> Self {
        Self((service.get() % SERVICE_SHARDS).to_le_bytes()[0])
    }

    #[must_use]
    pub fn of_node(node: NodeId) -> Self {
        Self((SERVICE_SHARDS + node.get() % NODE_SHARDS).to_le_bytes()[0])
    }
}
