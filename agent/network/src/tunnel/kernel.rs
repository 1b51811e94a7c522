//! Configures the kernel's WireGuard through generic netlink (linux/wireguard.h).

use std::{io, net::IpAddr};

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_generic::{
    GenlMessage,
    ctrl::{GenlCtrl, GenlCtrlCmd, nlas::GenlCtrlAttrs},
};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute as Device,
    WireguardCmd, WireguardMessage, WireguardPeer, WireguardPeerAttribute as Peer, WireguardPeerFlags,
};
use skein_common::routed::{TUNNEL_PORT, TunnelKey};

use super::DeviceChange;
use crate::{links::TUNNEL, netlink::Netlink};

/// A netlink attribute holds at most 64 KiB.
const BLOCKS_PER_MESSAGE: usize = 1000;

pub(super) fn peers() -> io::Result<Vec<TunnelKey>> {
    let netlink = Netlink::generic()?;
    let parts = netlink.get(request(family(&netlink)?, WireguardCmd::GetDevice, Vec::new()), NLM_F_DUMP)?;
    let mut keys = Vec::new();
    for attribute in parts.into_iter().flat_map(|part| part.payload.attributes) {
        let Device::Peers(peers) = attribute else { continue };
        keys.extend(peers.into_iter().flat_map(|peer| peer.0).filter_map(|attribute| match attribute {
            Peer::PublicKey(key) => Some(TunnelKey(key)),
            _ => None,
        }));
    }
    Ok(keys)
}

pub(super) fn configure(change: &DeviceChange<'_>) -> io::Result<()> {
    let netlink = Netlink::generic()?;
    let family = family(&netlink)?;
    let set = |attributes| netlink.change(request(family, WireguardCmd::SetDevice, attributes), 0);
    let set_peer = |key: &TunnelKey, mut attributes: Vec<Peer>| {
        attributes.push(Peer::PublicKey(key.0));
        set(vec![Device::Peers(vec![WireguardPeer(attributes)])])
    };
    if let Some(key) = change.key {
        set(vec![Device::PrivateKey(key.secret), Device::ListenPort(TUNNEL_PORT)])?;
    }
    for key in &change.removed {
        set_peer(key, vec![Peer::Flags(WireguardPeerFlags::RemoveMe)])?;
    }
    for (key, peer) in &change.peers {
        let mut attributes = vec![
            Peer::Flags(WireguardPeerFlags::ReplaceAllowedIps),
            Peer::PersistentKeepalive(peer.keepalive_seconds),
        ];
        attributes.extend(peer.endpoint.map(Peer::Endpoint));
        for blocks in change.allowed_ranges(peer).chunks(BLOCKS_PER_MESSAGE) {
            attributes.push(Peer::AllowedIps(blocks.iter().map(allowed_ip).collect()));
            set_peer(key, std::mem::take(&mut attributes))?;
        }
    }
    Ok(())
}

fn allowed_ip(&(base, prefix): &(IpAddr, u8)) -> WireguardAllowedIp {
    let family = if base.is_ipv4() { WireguardAddressFamily::Ipv4 } else { WireguardAddressFamily::Ipv6 };
    WireguardAllowedIp(vec![
        WireguardAllowedIpAttr::Family(family),
        WireguardAllowedIpAttr::IpAddr(base),
        WireguardAllowedIpAttr::Cidr(prefix),
    ])
}

fn request(family: u16, cmd: WireguardCmd, mut attributes: Vec<Device>) -> GenlMessage<WireguardMessage> {
    attributes.push(Device::IfName(TUNNEL.to_owned()));
    let mut message = GenlMessage::from_payload(WireguardMessage { cmd, attributes });
    message.set_resolved_family_id(family);
    message
}

fn family(netlink: &Netlink) -> io::Result<u16> {
    let nlas = vec![GenlCtrlAttrs::FamilyName("wireguard".to_owned())];
    let found = netlink.get(GenlMessage::from_payload(GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas }), 0)?;
    let id = found.into_iter().flat_map(|family| family.payload.nlas).find_map(|attribute| match attribute {
        GenlCtrlAttrs::FamilyId(id) => Some(id),
        _ => None,
    });
    id.ok_or_else(|| io::Error::other("the kernel does not list the netlink family of WireGuard"))
}
