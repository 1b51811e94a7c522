//! Carries a client's address from a balancer to the node of an instance, in an IPv4 option.
//!
//! The option has 8 bytes: type, length, a conntrack zone, and the address. Its format is part of the protocol between
//! nodes. See `table::client_addresses` for the receiving side.

use std::{
    ffi::OsString,
    io,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    os::{fd::AsFd, unix::ffi::OsStringExt as _},
};

use nix::{
    errno::Errno,
    libc,
    sys::socket::{setsockopt, sockopt::SetOsString},
};
use skein_common::{random::mix, routed::NetworkSettings};

/// The type for experiments that is copied into fragments (RFC 4727), and the length.
pub(crate) const OPTION_HEADER: u16 = 0x9e08;
/// 240.0.0.0/4 is reserved, so no real client is in it, and it is none of the private ranges.
const IPV6_CLIENTS: u32 = 0xf000_0000;

#[derive(Debug, Clone, Copy)]
struct IpOptions;
nix::setsockopt_impl!(IpOptions, libc::IPPROTO_IP, libc::IP_OPTIONS, OsString, SetOsString<'_>);

/// The source address that an instance should see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientTag(Ipv4Addr);

impl ClientTag {
    /// `None` = the instance sees the node, because it has no address of its own or could not reply to the client's.
    #[must_use]
    pub fn new(client: IpAddr, endpoint: IpAddr, network: &NetworkSettings) -> Option<Self> {
        let is_instance = |address| network.instance_addresses.iter().any(|range| range.contains(address));
        let client = client.to_canonical();
        if client.is_loopback() || !matches!(endpoint, IpAddr::V4(address) if is_instance(address)) {
            return None;
        }
        match client {
            IpAddr::V4(own) if is_instance(own) || network.service_addresses.contains(own) => None,
            IpAddr::V4(odd) if odd.is_unspecified() || odd.is_multicast() || odd.is_broadcast() => None,
            IpAddr::V4(address) => Some(Self(address)),
            // A host can choose any address in its /64. The remainder excludes the broadcast address.
            IpAddr::V6(address) => {
                let hash = mix((address.to_bits() >> 64) as u64) % u64::from(!IPV6_CLIENTS);
                Some(Self(Ipv4Addr::from_bits(IPV6_CLIENTS | u32::try_from(hash).ok()?)))
            }
        }
    }

    /// Adds the tag to the socket's packets. A process that may not do so keeps forwarding, and its node reports that.
    ///
    /// # Errors
    /// The kernel is out of memory.
    pub fn attach(self, socket: &impl AsFd) -> io::Result<()> {
        set_if_permitted(socket, &self.option())
    }

    /// A TCP connection needs the tag only in its handshake.
    ///
    /// # Errors
    /// The kernel is out of memory.
    pub fn detach(socket: &impl AsFd) -> io::Result<()> {
        set_if_permitted(socket, &OsString::new())
    }

    pub(crate) fn check_permission() -> io::Result<()> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        Ok(setsockopt(&socket, IpOptions, &Self(Ipv4Addr::LOCALHOST).option())?)
    }

    fn option(self) -> OsString {
        let [high, low, ..] = mix(self.0.to_bits().into()).to_be_bytes();
        // Untagged packets are in zone 0.
        let zone = u16::from_be_bytes([high, low]).max(1);
        OsString::from_vec([&OPTION_HEADER.to_be_bytes()[..], &zone.to_be_bytes(), &self.0.octets()].concat())
    }
}

fn set_if_permitted(socket: &impl AsFd, option: &OsString) -> io::Result<()> {
    match setsockopt(socket, IpOptions, option) {
        // Without CAP_NET_RAW, the kernel considers the option invalid.
        Err(Errno::EINVAL | Errno::EPERM | Errno::EACCES) => Ok(()),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::view;

    fn seen(client: &str, endpoint: &str) -> Option<Ipv4Addr> {
        let tag =
            ClientTag::new(client.parse().unwrap(), endpoint.parse().unwrap(), &view().settings.unwrap());
        tag.map(|tag| tag.0)
    }

    #[test]
    fn only_outside_clients_of_routed_instances_are_tagged() {
        for client in ["203.0.113.7", "::ffff:203.0.113.7"] {
            assert_eq!(seen(client, "10.248.1.2"), Some(Ipv4Addr::new(203, 0, 113, 7)));
            assert_eq!(seen(client, "192.0.2.1"), None, "the option must not leave the tunnel");
        }
        for client in ["127.0.0.1", "::1", "10.248.1.2", "10.254.0.1", "0.0.0.0"] {
            assert_eq!(seen(client, "10.248.1.2"), None, "{client}");
        }
    }

    #[test]
    fn an_ipv6_network_has_one_address_that_is_not_private() {
        let all = ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1", "fd00::1", "fe80::1"]
            .map(|client| seen(client, "10.248.1.2").unwrap());
        assert!(all.iter().all(|address| address.octets()[0] >= 240), "{all:?}");
        assert!(all[0] == all[1] && all[1] != all[2], "{all:?}");
    }
}
