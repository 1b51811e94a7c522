//! Decides which part of the cluster's network concerns this node.
//!
//! Invariant: pure. A plan contains only the networks that have a local instance, and their services.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use skein_common::{
    InstanceId, NodeId,
    network::Ipv4Network,
    routed::{MemberState, NetworkMember, NetworkPeer, NetworkSettings, NetworkView, TunnelKey},
    service::Protocol,
};

use crate::{
    family::IpFamily,
    guests::{GuestNetwork, guest_networks},
    host_ports::HostPorts,
};

/// The table sends the probe's packets for this port of the gateway back to it, as for a container's own service.
pub(crate) const LOOP_PORT: u16 = 7073;

/// What the node knows besides the leader's view.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalFacts {
    pub host_ports: HostPorts,
    /// The addresses of nodes that advertise a host name.
    pub hosts: BTreeMap<String, IpAddr>,
    /// Nodes that fail this node's probes.
    pub unreachable: BTreeSet<NodeId>,
}

/// The desired state of a node's data path.
#[derive(Debug, Clone)]
pub struct NodePlan {
    /// Its instance ranges are narrowed to the parts in use.
    pub(crate) settings: NetworkSettings,
    pub(crate) address: Ipv4Addr,
    pub(crate) blocks: Vec<Ipv4Network>,
    /// The tunnel addresses of all nodes.
    pub(crate) nodes: Vec<Ipv4Addr>,
    /// The address of this node's probe, and the addresses of all nodes' probes.
    pub(crate) probe: Ipv4Addr,
    pub(crate) probes: Vec<Ipv4Addr>,
    /// The addresses of all services.
    pub(crate) services: Vec<Ipv4Addr>,
    pub(crate) peers: BTreeMap<TunnelKey, TunnelPeer>,
    pub(crate) local: BTreeMap<Ipv4Addr, NetworkMember>,
    /// The instance and service addresses in each network.
    pub(crate) networks: BTreeMap<String, Vec<Ipv4Addr>>,
    /// By interface group.
    pub(crate) guests: BTreeMap<u32, GuestNetwork>,
    /// The instances in these networks, sorted by address.
    pub(crate) owners: Vec<(Ipv4Addr, InstanceId)>,
    pub(crate) stopping: BTreeMap<Ipv4Addr, InstanceId>,
    /// The addresses of the services without backends whose stopping instances do not wait for idle connections.
    pub(crate) skipping_idle: BTreeSet<Ipv4Addr>,
    /// By service address.
    pub(crate) backends: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    pub(crate) proxied: BTreeSet<(Ipv4Addr, Protocol, u16)>,
    pub(crate) host_ports: HostPorts,
    /// Unset if the kernel has rejected the rules for the addresses of clients.
    pub(crate) translates_clients: bool,
    /// The instances that this node reaches over IPv6. Empty unless one of them is local.
    pub(crate) ipv6: BTreeSet<Ipv4Addr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TunnelPeer {
    pub(crate) address: Ipv4Addr,
    /// `None` = the tunnel learns it from the peer's packets.
    pub(crate) endpoint: Option<SocketAddr>,
    /// Includes the blocks of the nodes for which this peer is the relay.
    pub(crate) blocks: Vec<Ipv4Network>,
    /// 0 = an idle tunnel sends nothing.
    pub(crate) keepalive_seconds: u16,
}

/// Below the 30 seconds after which many NAT devices forget a UDP flow.
const NAT_KEEPALIVE_SECONDS: u16 = 25;
/// The smallest part of an instance range that a node claims.
const CLAIMED_PREFIX: u8 = 20;

impl NodePlan {
    /// Returns `None` if the node is not part of a routed network.
    #[must_use]
    pub fn new(view: &NetworkView, node: NodeId, facts: &LocalFacts) -> Option<Self> {
        let (mut settings, own) = view.settings.clone().zip(view.peers.get(&node))?;
        settings.instance_addresses.iter_mut().for_each(|range| *range = claimed_part(*range, view));
        let local = view.members.values().filter(|member| member.node == node);
        let local: BTreeMap<_, _> = local.map(|member| (member.address, member.clone())).collect();
        let names = local.values().flat_map(|member| member.networks.iter());
        let mut host_ports = facts.host_ports.clone();
        host_ports.retain(|_, target| local.contains_key(target.ip()));
        let mut plan = Self {
            settings,
            address: own.address,
            blocks: own.blocks.clone(),
            nodes: view.peers.values().map(|peer| peer.address).collect(),
            probe: probe_address(own)?,
            probes: view.peers.values().filter_map(probe_address).collect(),
            services: view.services.values().filter_map(|service| service.address).collect(),
            peers: tunnel_peers(view, node, own.host.is_none(), facts),
            networks: names.map(|name| (name.clone(), Vec::new())).collect(),
            local,
            guests: guest_networks(view, node),
            owners: Vec::new(),
            stopping: BTreeMap::new(),
            skipping_idle: BTreeSet::new(),
            backends: BTreeMap::new(),
            proxied: BTreeSet::new(),
            host_ports,
            translates_clients: true,
            ipv6: BTreeSet::new(),
        };
        plan.fill_networks(view, node, &facts.unreachable);
        let reaches = |member: &&NetworkMember| view.reaches_over_ipv6(node, member);
        if plan.local.values().any(|member| reaches(&member)) {
            plan.ipv6 = view.members.values().filter(reaches).map(|member| member.address).collect();
        }
        Some(plan)
    }

    pub(crate) fn has_ipv6(&self) -> bool {
        !self.ipv6.is_empty()
    }

    pub(crate) fn families(&self) -> &'static [IpFamily] {
        if self.has_ipv6() { &[IpFamily::V4, IpFamily::V6] } else { &[IpFamily::V4] }
    }

    /// The plan without the instances that have only IPv4, and without the services that use the balancer.
    pub(crate) fn ipv6_part(&self) -> Self {
        let mut part = self.clone();
        part.local.retain(|address, _| self.ipv6.contains(address));
        for addresses in part.networks.values_mut().chain(part.backends.values_mut()) {
            addresses.retain(|address| self.ipv6.contains(address));
        }
        part.backends.retain(|_, all| !all.is_empty());
        for (service, ..) in std::mem::take(&mut part.proxied) {
            part.backends.remove(&service);
        }
        part
    }

    fn fill_networks(&mut self, view: &NetworkView, node: NodeId, unreachable: &BTreeSet<NodeId>) {
        let mut serving: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for member in view.members.values() {
            let is_lost = member.state == MemberState::Lost && member.node != node;
            if is_lost || !self.add_to_networks(member.address, member.networks.iter()) {
                continue;
            }
            self.owners.push((member.address, member.instance));
            match member.state {
                MemberState::Serving | MemberState::Fallback => {
                    serving.entry(member.service).or_default().push(member);
                }
                MemberState::Stopping => drop(self.stopping.insert(member.address, member.instance)),
                MemberState::Running | MemberState::Unready | MemberState::Lost => {}
            }
        }
        for service in view.services.values() {
            let Some(address) = service.address else { continue };
            if !self.add_to_networks(address, service.networks.keys()) {
                continue;
            }
            self.proxied.extend(service.proxied.iter().map(|(protocol, port)| (address, *protocol, *port)));
            let Some(mut members) = serving.remove(&service.service) else {
                self.skipping_idle.extend(service.skips_idle_connections.then_some(address));
                continue;
            };
            // While a service changes its networks, a local client may share none with some of its instances.
            let is_cut_off = |member: &NetworkMember| {
                let is_client = |local: &&NetworkMember| {
                    local.service != service.service
                        && service.networks.keys().any(|name| local.networks.contains(name))
                };
                let mut clients = self.local.values().filter(is_client);
                service.networks.keys().any(|name| !member.networks.contains(name))
                    && clients.any(|client| client.networks.is_disjoint(&member.networks))
            };
            // A probe can be wrong, so it never leaves a service without backends.
            let rank = |member: &&NetworkMember| {
                (
                    member.state,
                    unreachable.contains(&member.node),
                    is_cut_off(member),
                    view.avoids(node, member.node),
                )
            };
            let best = members.iter().map(rank).min();
            members.retain(|member| Some(rank(member)) == best);
            self.backends.insert(address, members.iter().map(|member| member.address).collect());
        }
    }

    /// Returns whether any of the networks concerns this node.
    fn add_to_networks<'a>(&mut self, address: Ipv4Addr, names: impl Iterator<Item = &'a String>) -> bool {
        let mut is_added = false;
        for name in names {
            if let Some(network) = self.networks.get_mut(name) {
                network.push(address);
                is_added = true;
            }
        }
        is_added
    }

    /// Reorders the backends of a new plan so that as few as possible change their index in the table.
    pub(crate) fn keep_backend_order(&mut self, previous: &Self) {
        for (service, sorted) in &mut self.backends {
            let Some(before) = previous.backends.get(service).filter(|before| *before != sorted) else {
                continue;
            };
            let mut unplaced: Vec<_> = sorted.iter().copied().map(Some).collect();
            let mut keep = |index| unplaced[sorted.binary_search(before.get(index)?).ok()?].take();
            let kept: Vec<_> = (0..sorted.len()).map(&mut keep).collect();
            let mut unplaced = unplaced.into_iter().flatten();
            *sorted = kept.into_iter().filter_map(|kept| kept.or_else(|| unplaced.next())).collect();
        }
    }
}

/// The last address of a block is never given to an instance.
pub(crate) fn probe_address(peer: &NetworkPeer) -> Option<Ipv4Addr> {
    peer.blocks.first().map(|block| block.last())
}

/// The start of a range, up to twice what nodes use, so that it also covers the blocks that are assigned next. Routes
/// and rules ignore the rest, where a network that the cluster does not know of may have addresses.
fn claimed_part(range: Ipv4Network, view: &NetworkView) -> Ipv4Network {
    let blocks = view.peers.values().flat_map(|peer| &peer.blocks);
    let last =
        blocks.map(|block| block.last()).filter(|last| range.contains(*last)).max().unwrap_or(range.base());
    let part = |prefix| Ipv4Network::cut(range.base(), prefix);
    (range.prefix()..=CLAIMED_PREFIX).rfind(|prefix| part(prefix + 1).contains(last)).map_or(range, part)
}

fn tunnel_peers(
    view: &NetworkView,
    node: NodeId,
    behind_nat: bool,
    facts: &LocalFacts,
) -> BTreeMap<TunnelKey, TunnelPeer> {
    let mut peers = BTreeMap::new();
    for other in view.peers.values().filter(|peer| peer.node != node) {
        let Some(hop) = view.next_hop(node, other.node) else { continue };
        let host =
            hop.host.as_ref().and_then(|host| literal(host).or_else(|| facts.hosts.get(host).copied()));
        let peer = peers.entry(hop.key).or_insert(TunnelPeer {
            address: hop.address,
            endpoint: host.map(|host| SocketAddr::new(host, hop.port)),
            blocks: Vec::new(),
            keepalive_seconds: if behind_nat { NAT_KEEPALIVE_SECONDS } else { 0 },
        });
        peer.blocks.extend(&other.blocks);
    }
    peers
}

/// Parses an advertised address; `None` = it is a host name.
pub(crate) fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Returns the items of `these` that are not in `others`. Both are sorted.
pub(crate) fn difference<'a, T: Ord>(these: &'a [T], mut others: &'a [T]) -> impl Iterator<Item = &'a T> {
    these.iter().filter(move |item| {
        while let [other, rest @ ..] = others {
            match other.cmp(item) {
                std::cmp::Ordering::Less => others = rest,
                std::cmp::Ordering::Equal => {
                    others = rest;
                    return false;
                }
                std::cmp::Ordering::Greater => break,
            }
        }
        true
    })
}

#[cfg(test)]
mod tests {
    use skein_common::routed::NodeLocation;

    use super::*;
    use crate::fixtures::{add_member, address, node, plan, service_address, view};

    #[test]
    fn a_node_holds_only_its_own_networks_without_lost_instances() {
        let mut view = view();
        add_member(&mut view, (1, 2), 1, "front");
        add_member(&mut view, (2, 2), 1, "front").state = MemberState::Unready;
        add_member(&mut view, (3, 2), 1, "front").state = MemberState::Lost;
        add_member(&mut view, (2, 3), 2, "back");
        let plan = plan(&view);
        let front = vec![address(1, 2), address(2, 2), service_address(1)];
        assert_eq!(plan.networks, [("front".to_owned(), front)].into());
        assert_eq!(plan.backends, [(service_address(1), vec![address(1, 2)])].into());
    }

    #[test]
    fn unreachable_backends_are_skipped_unless_they_are_the_last() {
        let mut view = view();
        add_member(&mut view, (1, 2), 1, "front");
        add_member(&mut view, (2, 2), 1, "front");
        add_member(&mut view, (2, 3), 2, "front");
        let facts = LocalFacts { unreachable: [node(2)].into(), ..LocalFacts::default() };
        let backends = NodePlan::new(&view, node(1), &facts).unwrap().backends;
        assert_eq!(Vec::from_iter(backends.into_values()), [[address(1, 2)], [address(2, 3)]]);
    }

    #[test]
    fn nodes_behind_nat_reach_each_other_through_the_relay() {
        let mut view = view();
        view.settings.as_mut().unwrap().relay = Some(node(3));
        for number in [1, 2] {
            view.peers.get_mut(&node(number)).unwrap().host = None;
        }
        let [relay] = &Vec::from_iter(plan(&view).peers.into_values())[..] else { panic!("one peer") };
        assert_eq!((relay.address, relay.blocks.len(), relay.keepalive_seconds), (address(3, 1), 2, 25));
    }

    #[test]
    fn a_withdrawn_node_is_used_only_by_itself_and_as_a_last_resort() {
        let mut view = view();
        for (place, service) in [((1, 2), 1), ((2, 2), 1), ((2, 3), 2)] {
            add_member(&mut view, place, service, "front");
        }
        let location = NodeLocation {
            node: node(2),
            host: String::new(),
            source: None,
            is_down: false,
            is_withdrawn: true,
        };
        view.nodes.insert(node(2), location);
        assert_eq!(Vec::from_iter(plan(&view).backends.into_values()), [[address(1, 2)], [address(2, 3)]]);
        let own = NodePlan::new(&view, node(2), &LocalFacts::default()).unwrap();
        assert_eq!(own.backends[&service_address(1)].len(), 2);
    }

    #[test]
    fn the_claimed_range_grows_ahead_of_the_blocks() {
        for (block, prefix) in [("10.248.7.192/26", 20), ("10.248.8.0/26", 19), ("10.251.0.0/26", 14)] {
            let mut view = view();
            view.peers.get_mut(&node(2)).unwrap().blocks.push(block.parse().unwrap());
            assert_eq!(plan(&view).settings.instance_addresses, [Ipv4Network::cut(address(0, 0), prefix)]);
        }
        let small = "10.9.0.0/24".parse().unwrap();
        assert_eq!(claimed_part(small, &view()), small);
    }

    #[test]
    fn a_fallback_is_a_backend_only_while_no_member_is_serving() {
        let mut view = view();
        add_member(&mut view, (1, 2), 1, "front").state = MemberState::Fallback;
        assert_eq!(plan(&view).backends[&service_address(1)], [address(1, 2)]);
        add_member(&mut view, (2, 2), 1, "front");
        assert_eq!(plan(&view).backends[&service_address(1)], [address(2, 2)]);
    }

    #[test]
    fn backends_share_a_network_with_the_local_clients() {
        let mut view = view();
        add_member(&mut view, (2, 2), 1, "a");
        add_member(&mut view, (2, 3), 1, "a").networks = ["a", "b"].map(str::to_owned).into();
        let service = view.members[&address(2, 3)].service;
        view.services[&service].networks.insert("b".to_owned(), Vec::new());
        add_member(&mut view, (1, 2), 2, "a");
        assert_eq!(plan(&view).backends[&service_address(1)].len(), 2);
        add_member(&mut view, (1, 3), 3, "b");
        assert_eq!(plan(&view).backends[&service_address(1)], [address(2, 3)]);
    }
}
