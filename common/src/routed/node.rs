//! A node's end of the tunnel, and its share of the instance addresses.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::network::Ipv4Network;

/// The default UDP port of the tunnel.
pub const TUNNEL_PORT: u16 = 7072;

/// The error of a probe that has found a path with a lower MTU than the cluster's.
pub const LARGE_PACKETS_LOST: &str = "packets of the full MTU are lost, but small ones arrive";

/// Why a container would not work on a node, whatever the state of other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostFault {
    /// Constant while the fault lasts, because it is a label of an alert.
    pub cause: String,
    pub remedy: String,
}

impl HostFault {
    pub fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}

/// A public X25519 key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TunnelKey(pub [u8; 32]);

/// What an agent reports in its Hello and its heartbeats. Every change is written to the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkStatus {
    /// During a rotation, the new key. The node starts to use it when its own peer entry shows it.
    pub key: TunnelKey,
    pub port: u16,
    /// Other nodes cannot open a connection to this one.
    pub behind_nat: bool,
    /// The MTU of the route to other nodes, before the tunnel's overhead is subtracted.
    pub mtu: u16,
    /// Why the node cannot run routed instances, with the remedy; empty = it can.
    pub error: String,
    /// The node can give its instances IPv6 addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
}

/// The replicated record of a node. The default is that of a node that takes no part.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeNetwork {
    /// `None` = the agent does not support routed networks, or has not reported yet.
    pub status: Option<NetworkStatus>,
    /// In the order in which they were assigned. A node keeps them until it is removed.
    pub blocks: Vec<Ipv4Network>,
    /// The cluster key was rotated after the node made its tunnel key.
    pub has_old_key: bool,
}

impl NodeNetwork {
    /// The node's own address in the tunnel.
    #[must_use]
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.blocks.first().map(|block| block.host(0))
    }

    /// Why the node cannot run routed instances.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        match &self.status {
            None => Some("its agent has not reported support for routed networks"),
            Some(status) if !status.error.is_empty() => Some(&status.error),
            Some(_) if self.blocks.is_empty() => {
                Some("no addresses are left: add a range to networking.instance_addresses")
            }
            Some(_) => None,
        }
    }

    #[must_use]
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}
