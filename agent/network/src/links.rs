//! Network interfaces and their addresses.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Message,
    address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope},
    link::{
        AfSpecInet, AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InetDevConf, InfoKind, LinkAttribute,
        LinkFlags, LinkInfo, LinkMessage,
    },
    neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState},
    route::{RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType},
};
use rustix::io::Errno;

use crate::netlink::{Netlink, unless};

pub(crate) const TUNNEL: &str = "skein0";
/// Respond for all addresses but those of host scope. The higher of the interface's and the machine's value applies,
/// so this overrides the 1 or 2 of hardening profiles, which require a common subnet.
const ARP_IGNORE: i32 = 3;

/// The node's end of an instance's veth pair. The name depends only on the address, so that the instance's rules can
/// exist before its container does.
pub(crate) fn instance_link(address: Ipv4Addr) -> String {
    format!("skv{:08x}", address.to_bits())
}

#[derive(Debug, Default)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) is_up: bool,
    /// It has the sysctls that [`bring_up`] sets.
    pub(crate) is_configured: bool,
    pub(crate) mtu: u32,
    pub(crate) kind: Option<InfoKind>,
    pub(crate) alias: String,
}

pub(crate) fn message(name: &str, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.attributes = attributes;
    message.attributes.push(LinkAttribute::IfName(name.to_owned()));
    message
}

pub(crate) fn find(name: &str) -> io::Result<Option<Link>> {
    find_in(&Netlink::route()?, name)
}

pub(crate) fn find_in(namespace: &Netlink, name: &str) -> io::Result<Option<Link>> {
    let found = unless(Errno::NODEV, namespace.get(Message::GetLink(message(name, Vec::new())), 0))?;
    let Some(Message::NewLink(found)) = found.and_then(|mut found| found.pop()) else { return Ok(None) };
    let is_up = found.header.flags.contains(LinkFlags::Up);
    let mut link = Link { index: found.header.index, is_up, ..Link::default() };
    for attribute in found.attributes {
        match attribute {
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::IfAlias(alias) => link.alias = alias,
            LinkAttribute::AfSpecUnspec(families) => link.is_configured = families.iter().any(has_sysctls),
            LinkAttribute::LinkInfo(infos) => {
                link.kind = infos.into_iter().find_map(|info| match info {
                    LinkInfo::Kind(kind) => Some(kind),
                    _ => None,
                });
            }
            _ => {}
        }
    }
    Ok(Some(link))
}

fn has_sysctls(family: &AfSpecUnspec) -> bool {
    let AfSpecUnspec::Inet(parts) = family else { return false };
    parts.iter().any(|part| {
        matches!(part, AfSpecInet::DevConf(set) if (set.forwarding, set.src_vmark, set.arp_ignore) == (1, 1, ARP_IGNORE))
    })
}

pub(crate) fn create(name: &str, attributes: Vec<LinkAttribute>) -> io::Result<Link> {
    Netlink::route()?.change(Message::NewLink(message(name, attributes)), NLM_F_CREATE | NLM_F_EXCL)?;
    find(name)?.ok_or_else(|| Errno::NODEV.into())
}

pub(crate) fn delete(name: &str) -> io::Result<()> {
    unless(Errno::NODEV, Netlink::route()?.change(Message::DelLink(message(name, Vec::new())), 0)).map(drop)
}

pub(crate) fn set_alias(name: &str, alias: String) -> io::Result<()> {
    Netlink::route()?.change(Message::SetLink(message(name, vec![LinkAttribute::IfAlias(alias)])), 0)
}

pub(crate) fn set_group(name: &str, group: u32) -> io::Result<()> {
    Netlink::route()?.change(Message::SetLink(message(name, vec![LinkAttribute::Group(group)])), 0)
}

/// Sets the attributes and brings the interface up, without an IPv6 address. It uses netlink for the interface's
/// sysctls because the systemd units make `/proc/sys` read-only.
pub(crate) fn bring_up(
    name: &str,
    mut attributes: Vec<LinkAttribute>,
    route_localnet: bool,
) -> io::Result<()> {
    let netlink = Netlink::route()?;
    let no_ipv6 = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
    let no_ipv6 = message(name, vec![LinkAttribute::AfSpecUnspec(vec![no_ipv6])]);
    let _fails_without_ipv6 = netlink.change(Message::SetLink(no_ipv6), 0);
    let mut sysctls = InetDevConf::default();
    sysctls.forwarding = 1;
    sysctls.arp_ignore = ARP_IGNORE;
    // The reverse path filter would otherwise hit the routing rule for unmarked packets.
    sysctls.src_vmark = 1;
    sysctls.route_localnet = route_localnet.into();
    let ipv4 = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(sysctls)]);
    attributes.push(LinkAttribute::AfSpecUnspec(vec![ipv4]));
    set_up(&netlink, name, attributes)
}

pub(crate) fn set_up(netlink: &Netlink, name: &str, attributes: Vec<LinkAttribute>) -> io::Result<()> {
    let mut up = message(name, attributes);
    (up.header.flags, up.header.change_mask) = (LinkFlags::Up, LinkFlags::Up);
    netlink.change(Message::SetLink(up), 0)
}

/// Adds a point-to-point address, for which the kernel adds a route to `peer`.
pub(crate) fn add_address(link: u32, local: Ipv4Addr, peer: Ipv4Addr) -> io::Result<()> {
    Netlink::route()?.add(Message::NewAddress(address(link, local, peer)))
}

/// The address is usable immediately, without duplicate address detection.
pub(crate) fn add_ipv6_address(link: u32, address: IpAddr) -> io::Result<()> {
    let mut message = AddressMessage::default();
    let header = &mut message.header;
    (header.family, header.prefix_len) = (AddressFamily::Inet6, 128);
    (header.index, header.flags) = (link, AddressHeaderFlags::Nodad);
    message.attributes = vec![AddressAttribute::Local(address)];
    Netlink::route()?.add(Message::NewAddress(message))
}

/// Adds a route to the other end of the link.
pub(crate) fn add_ipv6_peer(link: u32, peer: IpAddr) -> io::Result<()> {
    let mut message = RouteMessage::default();
    let header = &mut message.header;
    (header.address_family, header.destination_prefix_length) = (AddressFamily::Inet6, 128);
    (header.table, header.kind) = (RouteHeader::RT_TABLE_MAIN, RouteType::Unicast);
    header.protocol = RouteProtocol::Kernel;
    message.attributes = vec![RouteAttribute::Destination(peer.into()), RouteAttribute::Oif(link)];
    unless(Errno::EXIST, Netlink::route()?.change(Message::NewRoute(message), NLM_F_CREATE)).map(drop)
}

/// Adds a permanent neighbor entry, or for [`AddressFamily::Bridge`] an entry of the device's forwarding database.
pub(crate) fn add_neighbor(
    link: u32,
    family: AddressFamily,
    address: impl Into<NeighbourAddress>,
    mac: Vec<u8>,
) -> io::Result<()> {
    let mut entry = NeighbourMessage::default();
    entry.header.family = family;
    entry.header.ifindex = link;
    entry.header.flags.set(NeighbourFlags::Own, family == AddressFamily::Bridge);
    entry.header.state = NeighbourState::Permanent;
    entry.attributes =
        vec![NeighbourAttribute::LinkLayerAddress(mac), NeighbourAttribute::Destination(address.into())];
    Netlink::route()?.change(Message::NewNeighbour(entry), NLM_F_CREATE | NLM_F_REPLACE)
}

pub(crate) fn address(link: u32, local: Ipv4Addr, peer: Ipv4Addr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = 32;
    message.header.index = link;
    // A narrow scope keeps the kernel and other software from using it as the machine's address.
    message.header.scope = AddressScope::Link;
    message.attributes = vec![AddressAttribute::Local(local.into()), AddressAttribute::Address(peer.into())];
    message
}
