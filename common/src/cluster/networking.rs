//! The cluster's network settings.

use std::{net::Ipv4Addr, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

use crate::{Violations, network::Ipv4Network};

/// A longer prefix leaves too few addresses for services, and no site has a larger range free.
const SERVICE_PREFIXES: RangeInclusive<u8> = 8..=28;
const INSTANCE_PREFIXES: RangeInclusive<u8> = 8..=24;
const MAX_INSTANCE_RANGES: usize = 16;
const DEFAULT_INSTANCE_ADDRESSES: &[Ipv4Network] = &[Ipv4Network::cut(Ipv4Addr::new(10, 248, 0, 0), 14)];

/// How instances are connected. The variants are the steps of the switch to routed networks, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum NetworkMode {
    /// Instances are reached at ports of their nodes.
    #[default]
    HostPorts,
    /// Nodes run the tunnel, but services use host ports.
    Prepared,
    /// Instances get addresses, and all of them share one additional network.
    Shared,
    /// Instances reach each other only within their networks.
    Routed,
}

named!(NetworkMode { HostPorts: "host-ports", Prepared: "prepared", Shared: "shared", Routed: "routed" });

/// `None` or empty = the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkingConfig {
    /// The range of the services' virtual addresses.
    pub service_addresses: Option<Ipv4Network>,
    /// In a command, `None` keeps the current mode, because a client may not know the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<NetworkMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<bool>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub instance_addresses: Vec<Ipv4Network>,
    /// The MTU of the network between the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Set when a cluster is created. In a command, `None` keeps the current value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route_keys_on_disk: Option<bool>,
}

impl NetworkingConfig {
    /// Near the end of the private range, because most sites use its beginning. The defaults of Docker (from
    /// 172.17.0.0/16), Swarm (from the start of 10.0.0.0/8) and Kubernetes (10.96.0.0/12) start elsewhere.
    /// 100.64.0.0/10 is not an option: it is reserved for carriers, and some VPNs drop packets from that range if they
    /// come from outside the VPN.
    pub const DEFAULT_SERVICE_ADDRESSES: Ipv4Network = Ipv4Network::cut(Ipv4Addr::new(10, 254, 0, 0), 16);
    /// The lowest leaves instances the 576 bytes that IPv4 hosts must accept.
    pub const MTUS: RangeInclusive<u16> = 656..=9_000;

    /// Jumbo frames are not the default, because a container keeps its MTU when a node without them joins.
    #[must_use]
    pub fn mtu(&self) -> u16 {
        self.mtu.unwrap_or(1_500)
    }

    #[must_use]
    pub fn service_addresses(&self) -> Ipv4Network {
        self.service_addresses.unwrap_or(Self::DEFAULT_SERVICE_ADDRESSES)
    }

    #[must_use]
    pub fn mode(&self) -> NetworkMode {
        self.mode.unwrap_or_default()
    }

    #[must_use]
    pub fn encryption(&self) -> bool {
        self.encryption.unwrap_or(true)
    }

    #[must_use]
    pub fn route_keys_on_disk(&self) -> bool {
        self.route_keys_on_disk.unwrap_or(false)
    }

    /// Never empty.
    #[must_use]
    pub fn instance_addresses(&self) -> &[Ipv4Network] {
        if self.instance_addresses.is_empty() { DEFAULT_INSTANCE_ADDRESSES } else { &self.instance_addresses }
    }

    pub(super) fn effective(&self) -> Self {
        Self {
            service_addresses: Some(self.service_addresses()),
            mode: Some(self.mode()),
            encryption: Some(self.encryption()),
            mtu: Some(self.mtu()),
            route_keys_on_disk: Some(self.route_keys_on_disk()),
            instance_addresses: self.instance_addresses().to_vec(),
        }
    }

    pub fn check(&self, found: &mut Violations) {
        if !Self::MTUS.contains(&self.mtu()) {
            let (least, most) = Self::MTUS.into_inner();
            found.add("config.networking.mtu", format!("must be between {least} and {most}"));
        }
        if let Some(range) = self.service_addresses {
            check_range("config.networking.service_addresses", range, &SERVICE_PREFIXES, found);
        }
        let (field, ranges) = ("config.networking.instance_addresses", &self.instance_addresses);
        if ranges.len() > MAX_INSTANCE_RANGES {
            return found.add(field, format!("too many ranges (the limit is {MAX_INSTANCE_RANGES})"));
        }
        for (position, range) in ranges.iter().enumerate() {
            check_range(field, *range, &INSTANCE_PREFIXES, found);
            if let Some(other) = ranges[..position].iter().find(|other| other.overlaps(*range)) {
                found.add(field, format!("{range} overlaps {other}"));
            }
        }
    }
}

fn check_range(field: &str, range: Ipv4Network, prefixes: &RangeInclusive<u8>, found: &mut Violations) {
    let base = range.base();
    if !prefixes.contains(&range.prefix()) {
        let (least, most) = (prefixes.start(), prefixes.end());
        found.add(field, format!("{range}: the prefix length must be between /{least} and /{most}"));
    } else if base.is_loopback() || base.is_multicast() || base.octets()[0] == 0 || base.octets()[0] >= 240 {
        found.add(field, format!("{range} cannot be reached from containers; use a private range"));
    }
}
