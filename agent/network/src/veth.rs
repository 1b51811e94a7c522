//! The veth pair between the node and a container. The probe has the same, so that it meets the same faults.

use std::{io, net::Ipv4Addr};

use netlink_packet_route::{
    AddressFamily,
    link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkInfo, LinkMessage},
};
use rustix::io::Errno;

use crate::{
    family::IpFamily::V6,
    links::{self, instance_link},
    netlink::unless,
};

/// An explicit address, because udev replaces a random one after the container may have cached it.
const GATEWAY_MAC: [u8; 6] = [0x02, 0x73, 0x6b, 0, 0, 1];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VethPair {
    pub(crate) address: Ipv4Addr,
    pub(crate) gateway: Ipv4Addr,
    pub(crate) mtu: u16,
    pub(crate) ipv6: bool,
}

impl VethPair {
    /// Creates the pair and configures the node's end. `inner` describes the container's end.
    pub(crate) fn create(
        self,
        mut inner: LinkMessage,
        owner: String,
        route_localnet: bool,
    ) -> io::Result<()> {
        let outer = instance_link(self.address);
        // Docker does not delete endpoints when it crashes.
        links::delete(&outer)?;
        let mtu = LinkAttribute::Mtu(self.mtu.into());
        inner.attributes.extend([mtu.clone(), LinkAttribute::Address(self.inner_mac())]);
        let peer = InfoData::Veth(InfoVeth::Peer(inner));
        let info = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Veth), LinkInfo::Data(peer)]);
        let link = links::create(&outer, vec![mtu, LinkAttribute::Address(GATEWAY_MAC.to_vec()), info])?;
        self.configure(link.index, vec![LinkAttribute::IfAlias(owner)], route_localnet)
    }

    /// Restores the node's end if it is down or has lost its sysctls, as after a write to `net.ipv4.ip_forward`.
    pub(crate) fn repair(self) -> io::Result<()> {
        match links::find(&instance_link(self.address))? {
            Some(link) if !(link.is_up && link.is_configured) => {
                unless(Errno::NODEV, self.configure(link.index, Vec::new(), false)).map(drop)
            }
            _ => Ok(()),
        }
    }

    fn configure(self, link: u32, attributes: Vec<LinkAttribute>, route_localnet: bool) -> io::Result<()> {
        links::add_address(link, self.gateway, self.address)?;
        // With arp_ignore, the kernel does not respond for a point-to-point address.
        links::add_address(link, self.gateway, self.gateway)?;
        links::bring_up(&instance_link(self.address), attributes, route_localnet)?;
        // A container inherits the machine's arp_ignore, and with 2 would not respond to the node.
        links::add_neighbor(link, AddressFamily::Inet, self.address, self.inner_mac())?;
        if self.ipv6 {
            links::add_ipv6_address(link, V6.instance(self.gateway))?;
            links::add_neighbor(link, AddressFamily::Inet6, V6.instance(self.address), self.inner_mac())?;
            links::add_ipv6_peer(link, V6.instance(self.address))?;
        }
        Ok(())
    }

    fn inner_mac(self) -> Vec<u8> {
        [&[0x02, 0x6b][..], &self.address.octets()].concat()
    }
}
