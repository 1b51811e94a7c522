//! The device that connects the nodes: WireGuard in the kernel, wireguard-go, or VXLAN.
//!
//! Invariant: a device of the right kind is adopted, and its remaining peers keep their sessions, so restarting the
//! agent does not interrupt traffic.

mod kernel;
mod userspace;
mod vxlan;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkInfo};
use rustix::io::Errno;
use skein_common::routed::TunnelKey;

use crate::{
    family::IpFamily,
    keys::PrivateKey,
    links::{self, Link, TUNNEL},
    netlink::unless,
    plan::{NodePlan, TunnelPeer},
};

pub(crate) const DISCARD_PORT: u16 = 9;
/// All nodes learn of a new key at the same time. The peers must install it first, because WireGuard retries a failed
/// handshake only after five seconds.
const PEERS_FIRST: Duration = Duration::from_millis(300);
/// Handshakes that cross invalidate each other, and WireGuard needs 5 to 15 seconds to recover. One node of each pair
/// therefore waits. Its greeting starts a handshake only if the other's has not succeeded.
const GREET_SECOND_AFTER: Duration = Duration::from_secs(1);

/// A device as it was last configured.
#[derive(Debug)]
pub(crate) struct Tunnel {
    pub(crate) index: u32,
    /// The name that `skein node ls` shows.
    pub(crate) implementation: &'static str,
    key: TunnelKey,
    families: &'static [IpFamily],
    peers: BTreeMap<TunnelKey, TunnelPeer>,
    /// When each new peer is due to be greeted.
    ungreeted: BTreeMap<Ipv4Addr, Instant>,
}

/// A change to a WireGuard device.
struct DeviceChange<'a> {
    key: Option<&'a PrivateKey>,
    removed: Vec<TunnelKey>,
    peers: Vec<(&'a TunnelKey, &'a TunnelPeer)>,
    families: &'static [IpFamily],
}

impl DeviceChange<'_> {
    fn allowed_ranges(&self, peer: &TunnelPeer) -> Vec<(IpAddr, u8)> {
        self.families.iter().flat_map(|family| peer.blocks.iter().map(|block| family.range(*block))).collect()
    }
}

impl Tunnel {
    /// Makes the device match the plan. A node without peers has none.
    pub(crate) fn sync(known: Option<Self>, plan: &NodePlan, key: &PrivateKey) -> io::Result<Option<Self>> {
        if plan.peers.is_empty() {
            return Self::remove().map(|()| None);
        }
        let link = existing(plan)?.map_or_else(|| create(plan), Ok)?;
        let mtu = plan.settings.mtu.into();
        let known = known.filter(|known| known.index == link.index && link.is_up && link.mtu == mtu);
        if known.is_some() && !link.is_configured {
            links::bring_up(TUNNEL, Vec::new(), false)?;
        }
        let has_new_key = known.as_ref().is_some_and(|known| known.key != key.public);
        if has_new_key {
            thread::sleep(PEERS_FIRST);
        }
        let families = plan.families();
        let known = known.filter(|known| known.key == key.public && known.families == families);
        if known.as_ref().is_some_and(|known| known.peers == plan.peers) {
            return Ok(known);
        }
        if known.is_none() {
            links::bring_up(TUNNEL, vec![LinkAttribute::Mtu(mtu)], false)?;
            links::add_address(link.index, plan.address, plan.address)?;
        }
        let is_current = |key, peer| known.as_ref().is_some_and(|known| known.peers.get(key) == Some(peer));
        let peers: Vec<_> = plan.peers.iter().filter(|(key, peer)| !is_current(*key, *peer)).collect();
        let changed: Vec<_> = peers.iter().map(|(_, peer)| peer.address).collect();
        if plan.settings.encrypted {
            let in_kernel = link.kind == Some(InfoKind::Wireguard);
            let mut removed = if in_kernel { kernel::peers()? } else { userspace::peers()? };
            removed.retain(|key| !plan.peers.contains_key(key));
            let change = DeviceChange { key: known.is_none().then_some(key), removed, peers, families };
            if in_kernel { kernel::configure(&change) } else { userspace::configure(&change) }?;
        } else {
            peers.iter().try_for_each(|(_, peer)| vxlan::add_peer(link.index, peer, families))?;
        }
        let (mut ungreeted, now) = (known.map(|known| known.ungreeted).unwrap_or_default(), Instant::now());
        ungreeted.extend(
            changed.into_iter().map(|peer| (peer, now + greeting_delay(plan.address, peer, has_new_key))),
        );
        let implementation = match link.kind {
            Some(InfoKind::Wireguard) => "wireguard",
            Some(InfoKind::Vxlan) => "vxlan",
            _ => "wireguard-go",
        };
        let (key, peers) = (key.public, plan.peers.clone());
        Ok(Some(Self { index: link.index, implementation, key, families, peers, ungreeted }))
    }

    /// Starts a handshake with each new peer. One that has a session from before a reboot would otherwise keep using
    /// it for 15 seconds.
    pub(crate) fn greet(&mut self, from: Ipv4Addr) -> io::Result<()> {
        for (peer, _) in self.ungreeted.extract_if(.., |_, due| *due <= Instant::now()) {
            // One socket each, because a packet occupies the send buffer until the handshake completes.
            let _fails_without_endpoint = UdpSocket::bind((from, 0))?.send_to(&[], (peer, DISCARD_PORT));
        }
        Ok(())
    }

    pub(crate) fn remove() -> io::Result<()> {
        let Some(link) = links::find(TUNNEL)? else { return Ok(()) };
        if link.kind == Some(InfoKind::Tun) {
            userspace::stop()?;
        }
        links::delete(TUNNEL)
    }
}

/// A node with a new key does not wait again: [`PEERS_FIRST`] puts its greeting between the two turns of its peers.
fn greeting_delay(own: Ipv4Addr, peer: Ipv4Addr, has_new_key: bool) -> Duration {
    // The higher address is usually that of the newer node, which is the last to have its device ready.
    if has_new_key || own > peer { Duration::ZERO } else { GREET_SECOND_AFTER }
}

/// Returns the device if it is of the kind that the plan needs.
pub(crate) fn existing(plan: &NodePlan) -> io::Result<Option<Link>> {
    Ok(links::find(TUNNEL)?.filter(|link| (link.kind != Some(InfoKind::Vxlan)) == plan.settings.encrypted))
}

fn create(plan: &NodePlan) -> io::Result<Link> {
    Tunnel::remove()?;
    if !plan.settings.encrypted {
        return vxlan::create(plan.address);
    }
    let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]);
    unless(Errno::OPNOTSUPP, links::create(TUNNEL, vec![kind]))?.map_or_else(userspace::start, Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::address;

    #[test]
    fn two_nodes_never_greet_each_other_at_the_same_time() {
        for (one, other) in [(address(1, 1), address(2, 1)), (address(2, 1), address(1, 1))] {
            let others_turn = greeting_delay(other, one, false);
            assert_eq!(greeting_delay(one, other, false).abs_diff(others_turn), GREET_SECOND_AFTER);
            assert!((PEERS_FIRST + greeting_delay(one, other, true)).abs_diff(others_turn) >= PEERS_FIRST);
        }
    }
}
