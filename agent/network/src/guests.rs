//! Decides which networks are open to guests: containers that `docker run --network` starts in a project's network.
//!
//! Invariant: pure. A guest's own address never leaves its node. The cluster sees that of a local member, its sponsor.

pub(crate) mod endpoint;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use skein_common::{
    NodeId,
    network::Ipv4Network,
    routed::{NetworkView, SHARED_NETWORK},
};

/// Guests have the other addresses of this /24, and send their DNS queries to this one.
pub(crate) const BASE: Ipv4Addr = Ipv4Addr::new(169, 254, 115, 0);
/// What the interface names of those addresses start with.
pub(crate) const LINK_PREFIX: &str = "skva9fe73";

pub(crate) fn range() -> Ipv4Network {
    Ipv4Network::cut(BASE, 24)
}

/// A network in which a project has an instance on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestNetwork {
    pub name: String,
    /// The sponsor's project.
    stack: String,
    pub(crate) sponsor: Ipv4Addr,
    pub(crate) internal: bool,
    gateway: Ipv4Addr,
    mtu: u16,
}

/// Returns the networks by the interface group of their guests. Of two with the same group, only one is open.
#[must_use]
pub fn guest_networks(view: &NetworkView, node: NodeId) -> BTreeMap<u32, GuestNetwork> {
    let mut networks = BTreeMap::new();
    let Some(settings) = &view.settings else { return networks };
    let mut sponsors = Vec::from_iter(view.members.values().filter(|member| {
        member.node == node && view.services.get(&member.service).is_some_and(|service| service.in_project)
    }));
    sponsors.sort_by_key(|member| (member.state, member.networks.len()));
    let public = if sponsors.is_empty() { BTreeSet::new() } else { public_networks(view) };
    for sponsor in sponsors {
        for name in sponsor.networks.iter().filter(|name| *name != SHARED_NETWORK) {
            networks.entry(group(name)).or_insert_with(|| GuestNetwork {
                name: name.clone(),
                stack: view.services[&sponsor.service].stack.clone(),
                sponsor: sponsor.address,
                internal: !public.contains(name),
                gateway: settings.gateway,
                mtu: settings.mtu,
            });
        }
    }
    networks
}

/// The networks that are certainly not internal, because each is some member's only way out.
fn public_networks(view: &NetworkView) -> BTreeSet<&String> {
    let (closed, open): (Vec<_>, Vec<_>) = view.members.values().partition(|member| member.internal);
    let internal = BTreeSet::from_iter(closed.into_iter().flat_map(|member| member.networks.iter()));
    let ways_out = open.into_iter().filter_map(|member| {
        let mut others = member.networks.iter().filter(|name| !internal.contains(name));
        others.next().filter(|_| others.next().is_none())
    });
    ways_out.collect()
}

/// Whether a guest may keep its interface. Once its project has left the network, the name can pass to another owner.
fn may_stay(view: &NetworkView, open: &BTreeMap<u32, GuestNetwork>, network: &str, stack: &str) -> bool {
    view.services.values().any(|service| service.stack == stack && service.networks.contains_key(network))
        && open.get(&group(network)).is_none_or(|owner| owner.name == network)
}

/// Never 0, which is the default group, and within the 31 bits that `ip` accepts.
fn group(network: &str) -> u32 {
    let hash = digest(&SHA256, network.as_bytes());
    hash.as_ref()[..4].iter().fold(0, |bits, byte| (bits << 8) | u32::from(*byte)) / 4 + 1
}

#[cfg(test)]
mod tests {
    use skein_common::routed::MemberState;

    use super::*;
    use crate::fixtures::{add_member, address, node, view};

    #[test]
    fn the_sponsor_is_a_projects_serving_local_member_with_the_fewest_networks() {
        let mut view = view();
        add_member(&mut view, (1, 2), 1, "back").state = MemberState::Unready;
        add_member(&mut view, (1, 3), 1, "back").networks = ["back".to_owned(), "front".to_owned()].into();
        add_member(&mut view, (1, 4), 1, "back").internal = true;
        add_member(&mut view, (1, 5), 2, "stack");
        let project = add_member(&mut view, (2, 2), 1, "remote").service;
        view.services.get_mut(&project).unwrap().in_project = true;
        let open = guest_networks(&view, node(1));
        assert_eq!(
            BTreeMap::from_iter(open.values().map(|one| (one.name.as_str(), (one.sponsor, one.internal)))),
            [("back", (address(1, 4), true)), ("front", (address(1, 3), false))].into()
        );
        assert_eq!(["", "other"].map(|stack| may_stay(&view, &open, "back", stack)), [true, false]);
        view.members.remove(&address(1, 2));
        view.members.remove(&address(1, 4));
        assert!(guest_networks(&view, node(1))[&group("back")].internal);
    }
}
