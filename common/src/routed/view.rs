//! A node's view of the routed network, and the updates that maintain it.
//!
//! Invariant: after each update, the view describes the replicated state at one revision. It has all nodes and
//! services, but may lack members that share no network with a local one. A session delivers its updates in order.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use imbl::{OrdMap, ordmap::DiffItem};
use serde::{Deserialize, Serialize};

use super::{NetworkNames, Shard, TunnelKey};
use crate::{InstanceId, NodeId, ServiceId, network::Ipv4Network, service::Protocol};

/// The network that contains everything while a cluster is being switched. It is not a valid name for other networks.
pub const SHARED_NETWORK: &str = "_shared";

/// Cloning takes constant time.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NetworkView {
    /// `None` = the cluster uses host ports, and the view contains only `nodes`.
    pub settings: Option<NetworkSettings>,
    pub nodes: OrdMap<NodeId, NodeLocation>,
    /// Includes the node itself, once the leader has recorded its status.
    pub peers: OrdMap<NodeId, NetworkPeer>,
    pub services: OrdMap<ServiceId, NetworkService>,
    pub members: OrdMap<Ipv4Addr, NetworkMember>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSettings {
    /// WireGuard if set, otherwise VXLAN.
    pub encrypted: bool,
    /// Unset during a switch: some instances may use host ports, and everything is in [`SHARED_NETWORK`].
    pub isolated: bool,
    pub instance_addresses: Vec<Ipv4Network>,
    pub service_addresses: Ipv4Network,
    /// The gateway and name server of containers on every node. It is in no node's block.
    pub gateway: Ipv4Addr,
    /// The MTU of the tunnel and of containers.
    pub mtu: u16,
    /// The node that forwards packets between nodes without an endpoint.
    pub relay: Option<NodeId>,
}

/// A node outside the tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLocation {
    pub node: NodeId,
    /// The advertised IP address or host name.
    pub host: String,
    /// The source address of its session; `None` = it is `host`, or the node has not connected to this leader.
    pub source: Option<IpAddr>,
    pub is_down: bool,
    /// Containers do not work there. See [`NetworkView::avoids`].
    #[serde(default)]
    pub is_withdrawn: bool,
}

/// A node in the tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkPeer {
    pub node: NodeId,
    pub key: TunnelKey,
    /// The advertised IP address or host name; `None` = the node is behind NAT.
    pub host: Option<String>,
    pub port: u16,
    /// The node's own address, which is in its first block. It may reach every instance.
    pub address: Ipv4Addr,
    pub blocks: Vec<Ipv4Network>,
    /// The masters have declared the node down.
    pub is_down: bool,
    /// Asks the node to report a key other than `key`. Set for one node at a time.
    pub replace_key: bool,
    /// The node can give its instances IPv6 addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkService {
    pub service: ServiceId,
    /// The full name, such as `shop_web`.
    pub name: String,
    /// Empty = none.
    pub stack: String,
    /// `None` = the service's names resolve to its serving members.
    pub address: Option<Ipv4Addr>,
    /// The service's networks, with its aliases in each.
    pub networks: BTreeMap<String, Vec<String>>,
    /// The spec's host name, with `*` for what differs between instances; empty = the spec sets none.
    #[serde(default)]
    pub hostname: String,
    /// It belongs to a Compose project, so each member resolves the service's names to itself first.
    #[serde(default)]
    pub in_project: bool,
    /// While no member serves, idle connections do not delay the stop of one.
    #[serde(default)]
    pub skips_idle_connections: bool,
    /// Names such as `db-1` that do not mean one of its replicas.
    #[serde(default)]
    pub reserved_names: Vec<String>,
    /// The ports of `address` that lead to the balancer. The kernel spreads all others evenly over the serving members.
    pub proxied: BTreeSet<(Protocol, u16)>,
}

/// An instance with an address, from its placement until its agent reports that it has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkMember {
    pub address: Ipv4Addr,
    pub instance: InstanceId,
    /// A lost member can outlive its service.
    pub service: ServiceId,
    pub node: NodeId,
    /// 0 for a global service.
    pub slot: u32,
    /// The spec's host name with its placeholders filled in; empty = the spec sets none.
    pub hostname: String,
    /// Those of its spec, [`SHARED_NETWORK`] during the switch, and the stack's own that its service has joined since.
    pub networks: NetworkNames,
    /// The instance reaches neither the outside nor the ports of its node.
    pub internal: bool,
    pub state: MemberState,
    /// Its spec asks for an IPv6 address. See [`NetworkView::reaches_over_ipv6`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
}

/// If members share a slot or a host name, the name belongs to those with the lowest state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberState {
    /// Receives new connections to its service.
    Serving,
    /// Runs but is not ready, and receives new connections only while no member of its service is serving.
    Fallback,
    /// A project's replica that runs, but receives no balanced connections. Names still list it.
    Running,
    /// Should run, but is not ready.
    Unready,
    /// Its open connections continue.
    Stopping,
    /// Its node is down. It has no names, and connections to it are closed.
    Lost,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkEntry {
    Settings(NetworkSettings),
    Node(NodeLocation),
    Peer(NetworkPeer),
    Service(NetworkService),
    Member(NetworkMember),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetworkKey {
    Settings,
    Node(NodeId),
    Peer(NodeId),
    Service(ServiceId),
    Member(Ipv4Addr),
    /// Only in removals: all entries of the shard.
    Shard(Shard),
}

/// A message from the leader. An entry overrides a removal and earlier entries with the same key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkUpdate {
    /// Entries that are not in this update are gone.
    pub complete: bool,
    pub entries: Vec<NetworkEntry>,
    pub removals: Vec<NetworkKey>,
}

/// An entry that was added, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkChange {
    pub before: Option<NetworkEntry>,
    pub after: Option<NetworkEntry>,
}

impl NetworkEntry {
    #[must_use]
    pub fn shard(&self) -> Shard {
        match self {
            Self::Settings(_) => Shard::SETTINGS,
            Self::Node(location) => Shard::of_node(location.node),
            Self::Peer(peer) => Shard::of_node(peer.node),
            Self::Service(service) => Shard::of_service(service.service),
            Self::Member(member) => Shard::of_service(member.service),
        }
    }

    #[must_use]
    pub const fn key(&self) -> NetworkKey {
        match self {
            Self::Settings(_) => NetworkKey::Settings,
            Self::Node(location) => NetworkKey::Node(location.node),
            Self::Peer(peer) => NetworkKey::Peer(peer.node),
            Self::Service(service) => NetworkKey::Service(service.service),
            Self::Member(member) => NetworkKey::Member(member.address),
        }
    }
}

impl NetworkUpdate {
    #[must_use]
    pub fn removed_shards(&self) -> BTreeSet<Shard> {
        let shard = |key: &NetworkKey| if let NetworkKey::Shard(shard) = key { Some(*shard) } else { None };
        self.removals.iter().filter_map(shard).collect()
    }
}

impl NetworkView {
    /// Whether the node `from` uses instances on `to` only as a last resort. A withdrawn node keeps using its own,
    /// because it may not reach any others.
    #[must_use]
    pub fn avoids(&self, from: NodeId, to: NodeId) -> bool {
        from != to && self.nodes.get(&to).is_some_and(|node| node.is_withdrawn)
    }

    /// Applies an update and returns what it changed, removals first. The cost depends on the size of the update.
    pub fn apply(&mut self, update: NetworkUpdate) -> Vec<NetworkChange> {
        let mut changes = Vec::new();
        self.apply_with(update, |change| changes.push(change));
        changes
    }

    /// Like [`Self::apply`], without holding all changes in memory.
    pub fn apply_with(&mut self, update: NetworkUpdate, mut on_change: impl FnMut(NetworkChange)) {
        let shards = update.removed_shards();
        let NetworkUpdate { complete, entries, mut removals } = update;
        if complete || !shards.is_empty() {
            removals.extend(
                self.keys().filter(|(_, shard)| complete || shards.contains(shard)).map(|(key, _)| key),
            );
        }
        let kept: BTreeSet<_> = entries.iter().map(NetworkEntry::key).collect();
        let mut report = |before, after| {
            if before != after {
                on_change(NetworkChange { before, after });
            }
        };
        for key in removals.into_iter().filter(|key| !kept.contains(key)) {
            report(self.remove(key), None);
        }
        for entry in entries {
            report(self.insert(entry.clone()), Some(entry));
        }
    }

    /// Whether the updates since `before` concern only members that are not lost. The cost depends on their size.
    #[must_use]
    pub fn differs_only_in_live_members(&self, before: &Self) -> bool {
        self.settings == before.settings
            && self.nodes.ptr_eq(&before.nodes)
            && self.peers.ptr_eq(&before.peers)
            && self.services.ptr_eq(&before.services)
            && before.members.diff(&self.members).all(|change| match change {
                DiffItem::Add(_, member) | DiffItem::Remove(_, member) => member.state != MemberState::Lost,
                DiffItem::Update { old, new } => ![old.1.state, new.1.state].contains(&MemberState::Lost),
            })
    }

    /// Whether the address belongs to this instance, so that rules made from this view are right for its container.
    #[must_use]
    pub fn admits(&self, instance: InstanceId, address: Ipv4Addr) -> bool {
        self.members.get(&address).is_some_and(|member| member.instance == instance)
    }

    /// Whether two instance addresses share a network.
    #[must_use]
    pub fn connects(&self, from: Ipv4Addr, to: Ipv4Addr) -> bool {
        let pair = self.members.get(&from).zip(self.members.get(&to));
        pair.is_some_and(|(from, to)| !from.networks.is_disjoint(&to.networks))
    }

    /// Whether the instance with this address shares a network with the service.
    #[must_use]
    pub fn reaches_service(&self, from: Ipv4Addr, service: ServiceId) -> bool {
        let pair = self.members.get(&from).zip(self.services.get(&service));
        pair.is_some_and(|(from, to)| from.networks.iter().any(|name| to.networks.contains_key(name)))
    }

    /// The peer to which `from` sends the packets for the blocks of `to`; `None` = there is no path.
    #[must_use]
    pub fn next_hop(&self, from: NodeId, to: NodeId) -> Option<&NetworkPeer> {
        let (from, to) = (self.peers.get(&from)?, self.peers.get(&to)?);
        if from.host.is_some() || to.host.is_some() {
            return Some(to);
        }
        self.peers.get(&self.settings.as_ref()?.relay?)
    }

    fn keys(&self) -> impl Iterator<Item = (NetworkKey, Shard)> {
        let members = self.members.iter();
        std::iter::once((NetworkKey::Settings, Shard::SETTINGS))
            .chain(self.nodes.keys().map(|id| (NetworkKey::Node(*id), Shard::of_node(*id))))
            .chain(self.peers.keys().map(|id| (NetworkKey::Peer(*id), Shard::of_node(*id))))
            .chain(self.services.keys().map(|id| (NetworkKey::Service(*id), Shard::of_service(*id))))
            .chain(members.map(|(at, member)| (NetworkKey::Member(*at), Shard::of_service(member.service))))
    }

    fn insert(&mut self, entry: NetworkEntry) -> Option<NetworkEntry> {
        match entry {
            NetworkEntry::Settings(new) => self.settings.replace(new).map(NetworkEntry::Settings),
            NetworkEntry::Node(new) => self.nodes.insert(new.node, new).map(NetworkEntry::Node),
            NetworkEntry::Peer(new) => self.peers.insert(new.node, new).map(NetworkEntry::Peer),
            NetworkEntry::Service(new) => self.services.insert(new.service, new).map(NetworkEntry::Service),
            NetworkEntry::Member(new) => self.members.insert(new.address, new).map(NetworkEntry::Member),
        }
    }

    fn remove(&mut self, key: NetworkKey) -> Option<NetworkEntry> {
        match key {
            NetworkKey::Settings => self.settings.take().map(NetworkEntry::Settings),
            NetworkKey::Node(node) => self.nodes.remove(&node).map(NetworkEntry::Node),
            NetworkKey::Peer(node) => self.peers.remove(&node).map(NetworkEntry::Peer),
            NetworkKey::Service(service) => self.services.remove(&service).map(NetworkEntry::Service),
            NetworkKey::Member(address) => self.members.remove(&address).map(NetworkEntry::Member),
            NetworkKey::Shard(_) => None,
        }
    }
}
