//! The unencrypted tunnel. MAC addresses are derived from node addresses, so nothing is learned or flooded.
//!
//! The entries of a removed peer stay in the device, but no route leads to them.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use netlink_packet_route::{
    AddressFamily,
    link::{InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkInfo},
};
use skein_common::routed::TUNNEL_PORT;

use crate::{
    family::IpFamily,
    links::{self, Link, TUNNEL},
    plan::TunnelPeer,
};

pub(super) fn create(own: Ipv4Addr) -> io::Result<Link> {
    let options = vec![InfoVxlan::Id(1), InfoVxlan::Port(TUNNEL_PORT), InfoVxlan::Learning(false)];
    let info = vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(InfoData::Vxlan(options))];
    links::create(TUNNEL, vec![LinkAttribute::Address(mac(own)), LinkAttribute::LinkInfo(info)])
}

/// Skips a peer without an IPv4 endpoint. That node reports the problem itself.
pub(super) fn add_peer(link: u32, peer: &TunnelPeer, families: &[IpFamily]) -> io::Result<()> {
    let Some(SocketAddr::V4(endpoint)) = peer.endpoint else { return Ok(()) };
    links::add_neighbor(link, AddressFamily::Bridge, *endpoint.ip(), mac(peer.address))?;
    let mut addresses = families.iter().map(|family| family.instance(peer.address));
    addresses.try_for_each(|address| links::add_neighbor(link, address.into(), address, mac(peer.address)))
}

fn mac(node: Ipv4Addr) -> Vec<u8> {
    [&[0x02, 0x73][..], &node.octets()].concat()
}
