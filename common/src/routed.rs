//! Routed networks: what nodes and the leader tell each other, and what the state records about a node.
//!
//! See `service::ServiceNetworking` for the networks of a service, and `networks` in `master/state` for how addresses
//! are assigned.

mod ipv6;
mod network_names;
mod node;
mod shard;
mod view;

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

pub use self::{
    ipv6::Ipv6Prefix,
    network_names::NetworkNames,
    node::{HostFault, LARGE_PACKETS_LOST, NetworkStatus, NodeNetwork, TUNNEL_PORT, TunnelKey},
    shard::{Shard, ShardSums},
    view::{
        MemberState, NetworkChange, NetworkEntry, NetworkKey, NetworkMember, NetworkPeer, NetworkService,
        NetworkSettings, NetworkUpdate, NetworkView, NodeLocation, SHARED_NETWORK,
    },
};

/// These versions crash when a container leaves the network of a plugin.
pub const BROKEN_DOCKER_VERSIONS: [&str; 3] = ["29.0.0", "29.0.1", "29.0.2"];

/// How the containers of an instance are connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum InstanceNetwork {
    /// The engine's default bridge, with ports on the node.
    #[default]
    HostPorts,
    /// The instance has its own address. A container may start only if [`NetworkView::admits`] it.
    Routed(Ipv4Addr),
    /// The node's network namespace.
    Host,
}

impl InstanceNetwork {
    #[must_use]
    pub const fn address(self) -> Option<Ipv4Addr> {
        match self {
            Self::Routed(address) => Some(address),
            Self::HostPorts | Self::Host => None,
        }
    }
}
