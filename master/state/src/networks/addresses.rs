//! Chooses the addresses of instances, from blocks that nodes get on demand.
//!
//! Invariant: an address is used again only after its agent has reported that the instance has ended, or its node was
//! removed. This code is part of `apply`, so changing a result requires a feature level.

use std::net::Ipv4Addr;

use skein_common::{cluster::NetworkMode, instance::Instance, network::Ipv4Network, node::Node, random::mix};

use crate::ClusterState;

const BLOCK_PREFIX: u8 = 26;
const BLOCK_SIZE: u32 = 1 << (32 - BLOCK_PREFIX);
/// All addresses but the first, the last, and the one that is reserved for the node.
const INSTANCES_PER_BLOCK: u32 = BLOCK_SIZE - 3;

pub(crate) const fn block_of(address: Ipv4Addr) -> Ipv4Network {
    Ipv4Network::cut(address, BLOCK_PREFIX)
}

/// The address of an instance whose container may exist.
pub(crate) fn held_address(instance: &Instance) -> Option<Ipv4Addr> {
    instance.occupies().and(instance.address)
}

const fn block_count(range: Ipv4Network) -> u32 {
    1 << BLOCK_PREFIX.saturating_sub(range.prefix())
}

fn instance_addresses(block: Ipv4Network) -> impl Iterator<Item = Ipv4Addr> {
    (1..=INSTANCES_PER_BLOCK).map(move |number| block.host(number))
}

impl ClusterState {
    fn instance_ranges(&self) -> &[Ipv4Network] {
        self.settings.config.networking.instance_addresses()
    }

    /// The first block is never assigned, because it contains the gateway.
    pub(crate) fn free_block(&self) -> Option<Ipv4Network> {
        self.instance_ranges().iter().enumerate().find_map(|(index, range)| {
            let first = (u32::from(index == 0)..block_count(*range)).next()?;
            let first = block_of(range.host(first * BLOCK_SIZE));
            if !self.index.blocks.contains(&first) {
                return Some(first);
            }
            let free = self.index.blocks_before_gaps.get_next(&first)?.neighbor(1);
            range.contains(free.base()).then_some(free)
        })
    }

    /// Whether the node can run one more routed instance. It counts all instances, so that it takes constant time.
    #[must_use]
    pub fn can_route_another(&self, node: &Node) -> bool {
        let needed_blocks = self.occupancy(node.id).instances / INSTANCES_PER_BLOCK + 1;
        let all_blocks =
            || self.instance_ranges().iter().map(|range| block_count(*range) as usize).sum::<usize>();
        node.network.problem().is_none()
            && (needed_blocks as usize <= node.network.blocks.len()
                || self.index.blocks.len() + 1 < all_blocks())
    }

    /// Whether an instance that a recovery has found on this node can keep its address.
    pub(crate) fn can_keep_address(&self, node: &Node, address: Ipv4Addr) -> bool {
        let block = block_of(address);
        self.network_mode() != NetworkMode::HostPorts
            && self.instance_ranges().iter().any(|range| range.contains(address))
            && (node.network.blocks.contains(&block) || !self.index.blocks.contains(&block))
    }

    /// The address for an instance that is being placed on this node. It may be in a block that is still free.
    pub(crate) fn choose_address(&self, node: &Node, instance: &Instance) -> Option<Ipv4Addr> {
        // Collected first, so that the CPU can load the records in parallel.
        let others: Vec<_> = self.instances_on(node.id).collect();
        let recent: Vec<_> = others.iter().filter_map(|other| other.address).map(u32::from).collect();
        let held: Vec<_> = others.iter().filter_map(|other| held_address(other)).map(u32::from).collect();
        let own = node.network.blocks.iter().flat_map(|block| instance_addresses(*block));
        let free: Vec<_> = own.filter(|address| !held.contains(&address.to_bits())).collect();
        let earlier =
            self.instances_in(instance.service, instance.slot).filter(|other| other.node == Some(node.id));
        let previous = earlier.max_by_key(|other| other.created_revision).and_then(|other| other.address);
        if let Some(address) = previous.filter(|address| free.contains(address)) {
            return Some(address);
        }
        // Other slots may want their addresses back. Choosing among the rest by a hash makes early reuse rare.
        let unused = free.iter().copied().filter(|address| !recent.contains(&address.to_bits()));
        unused
            .min_by_key(|address| mix(instance.id.get() ^ u64::from(address.to_bits())))
            .or_else(|| instance_addresses(self.free_block()?).next())
            .or_else(|| free.first().copied())
    }
}
