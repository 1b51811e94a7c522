//! The IPv6 addresses of instances and services.
//!
//! Invariant: each is a fixed prefix followed by the IPv4 address, so it has the same owner and needs no allocation.

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr},
};

use super::{NetworkMember, NetworkView};
use crate::NodeId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ipv6Prefix(pub Ipv6Addr);

impl Ipv6Prefix {
    pub const INSTANCES: Self = Self(Ipv6Addr::new(0xfd73, 0x6b65, 0x696e, 0, 0, 0, 0, 0));
    /// Site-local. Clients have no address of that scope, and so try IPv4 first (RFC 6724, section 6, rule 2).
    pub const SERVICES: Self = Self(Ipv6Addr::new(0xfec0, 0x736b, 0x6569, 0, 0, 0, 0, 0));
    pub const LENGTH: u8 = 96;

    #[must_use]
    pub fn embed(self, address: Ipv4Addr) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.0.to_bits() | u128::from(address.to_bits()))
    }

    /// The IPv4 address of the same instance or service; `None` = the address is outside the cluster.
    #[must_use]
    pub fn extract(address: Ipv6Addr) -> Option<Ipv4Addr> {
        let rest = |prefix: Self| u32::try_from(address.to_bits() ^ prefix.0.to_bits()).ok();
        rest(Self::INSTANCES).or_else(|| rest(Self::SERVICES)).map(Ipv4Addr::from_bits)
    }
}

impl fmt::Display for Ipv6Prefix {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.0, Self::LENGTH)
    }
}

/// Linux disables IPv6 on an interface with a lower MTU.
const LOWEST_MTU: u16 = 1280;

impl NetworkView {
    /// Whether the member has an IPv6 address to which the node `from` has a route. Relays forward only IPv4.
    #[must_use]
    pub fn reaches_over_ipv6(&self, from: NodeId, member: &NetworkMember) -> bool {
        let to = member.node;
        member.ipv6
            && self.settings.as_ref().is_some_and(|settings| settings.mtu >= LOWEST_MTU)
            && [from, to].iter().all(|node| self.peers.get(node).is_some_and(|peer| peer.ipv6))
            && (from == to || self.next_hop(from, to).is_some_and(|hop| hop.node == to))
    }
}
