//! The two versions of IP. Plans contain only IPv4 addresses, which are converted on their way to the kernel.

use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_netfilter::NetfilterProtoFamily;
use skein_common::{network::Ipv4Network, routed::Ipv6Prefix};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum IpFamily {
    #[default]
    V4,
    V6,
}

impl IpFamily {
    pub(crate) fn instance(self, address: Ipv4Addr) -> IpAddr {
        self.choose(address.into(), Ipv6Prefix::INSTANCES.embed(address).into())
    }

    pub(crate) fn service(self, address: Ipv4Addr) -> IpAddr {
        self.choose(address.into(), Ipv6Prefix::SERVICES.embed(address).into())
    }

    /// The first address and the prefix length of a range of instances.
    pub(crate) fn range(self, range: Ipv4Network) -> (IpAddr, u8) {
        (self.instance(range.base()), self.choose(0, Ipv6Prefix::LENGTH) + range.prefix())
    }

    /// The name in nft's syntax.
    pub(crate) fn keyword(self) -> &'static str {
        self.choose("ip", "ip6")
    }

    pub(crate) fn netfilter(self) -> NetfilterProtoFamily {
        self.choose(NetfilterProtoFamily::IPv4, NetfilterProtoFamily::IPv6)
    }

    pub(crate) fn choose<T>(self, for_ipv4: T, for_ipv6: T) -> T {
        if self == Self::V4 { for_ipv4 } else { for_ipv6 }
    }
}

/// The address as a plan has it. One outside the cluster's IPv6 ranges becomes 0.0.0.0.
pub(crate) fn in_plan(address: IpAddr) -> Ipv4Addr {
    match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) => Ipv6Prefix::extract(address).unwrap_or(Ipv4Addr::UNSPECIFIED),
    }
}
