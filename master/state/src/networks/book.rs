//! The leader's copy of the network view, from which all sessions compute their updates.
//!
//! Invariant: the entries describe one state, and never return to an earlier one. States and entries are persistent
//! maps, whose comparison skips what they share, so an update costs time in proportion to what has changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use imbl::{OrdMap, ordmap::DiffItem};
use skein_common::{
    InstanceId, NodeId, ServiceId,
    cluster::NetworkMode,
    node::Liveness,
    routed::{NetworkEntry, NetworkKey, NetworkUpdate, NodeLocation},
};

use super::{addresses::held_address, entries::peer};
use crate::ClusterState;

#[derive(Debug, Default)]
pub struct NetworkBook {
    state: ClusterState,
    snapshot: NetworkSnapshot,
    /// The source addresses of sessions.
    sources: BTreeMap<NodeId, IpAddr>,
    rotating: Option<NodeId>,
}

/// All entries at one time. Cloning takes constant time.
#[derive(Debug, Clone, Default)]
pub struct NetworkSnapshot {
    entries: OrdMap<NetworkKey, Arc<NetworkEntry>>,
    version: u64,
}

fn changed_keys<K: Ord + Copy, V: PartialEq>(old: &OrdMap<K, V>, new: &OrdMap<K, V>) -> BTreeSet<K> {
    let keys = old.diff(new).map(|item| match item {
        DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => *key,
    });
    keys.collect()
}

impl NetworkBook {
    /// Returns the entries for this state, or for a later one that the book has already seen.
    pub fn follow(&mut self, state: &ClusterState) -> NetworkSnapshot {
        if state.revision > self.state.revision {
            let before = std::mem::replace(&mut self.state, state.clone());
            self.write_changes(&before, state);
        }
        self.snapshot.clone()
    }

    /// Records where a node's session comes from. Returns whether that is news.
    pub fn record_source(&mut self, node: NodeId, source: IpAddr) -> bool {
        let is_news = self.sources.insert(node, source) != Some(source);
        self.write_node(node);
        is_news
    }

    fn write_changes(&mut self, before: &ClusterState, state: &ClusterState) {
        let has_new_settings = before.settings.config.networking != state.settings.config.networking;
        let nodes = changed_keys(&before.nodes, &state.nodes);
        if has_new_settings || !nodes.is_empty() {
            nodes
                .iter()
                .filter(|node| state.node(**node).is_none())
                .for_each(|node| _ = self.sources.remove(node));
            self.snapshot.set(NetworkKey::Settings, state.network_settings().map(NetworkEntry::Settings));
            let rotated = std::mem::replace(&mut self.rotating, state.rotating_node());
            for node in nodes.iter().copied().chain(rotated).chain(self.rotating) {
                self.write_node(node);
            }
        }
        if state.network_mode() == NetworkMode::HostPorts && !has_new_settings {
            return;
        }
        let mut services = changed_keys(&before.services, &state.services);
        let mut instances = changed_keys(&before.instances, &state.instances);
        if has_new_settings {
            services.extend(state.services.keys());
            instances.extend(state.instances.keys());
        } else {
            instances
                .extend(nodes.iter().flat_map(|node| state.instances_on(*node)).map(|instance| instance.id));
            for (service, slot) in state.volumes().changed_backups(before.volumes()) {
                instances.extend(state.instances_in(service, slot).map(|instance| instance.id));
            }
            // A host name can contain a label, which changes without a rollout.
            let labels =
                |state: &ClusterState, id| state.service(id).map(|service| service.spec.labels.clone());
            for id in services.iter().filter(|id| labels(before, **id) != labels(state, **id)) {
                instances.extend(state.instances_of(*id).map(|instance| instance.id));
            }
            // Instances report the ports of their images.
            let records =
                instances.iter().filter_map(|id| state.instance(*id).or_else(|| before.instance(*id)));
            services.extend(records.map(|instance| instance.service));
        }
        self.write_members(before, &instances);
        services.into_iter().for_each(|service| self.write_service(service));
    }

    fn write_node(&mut self, id: NodeId) {
        let node = self.state.node(id);
        let location = node.map(|node| NodeLocation {
            node: id,
            host: node.description.address.clone(),
            source: self.sources.get(&id).copied(),
            is_down: node.liveness == Liveness::Down,
            is_withdrawn: node.withdrawn.is_some(),
        });
        self.snapshot.set(NetworkKey::Node(id), location.map(NetworkEntry::Node));
        self.snapshot.set(
            NetworkKey::Peer(id),
            node.and_then(|node| peer(node, self.rotating)).map(NetworkEntry::Peer),
        );
    }

    fn write_service(&mut self, id: ServiceId) {
        let service = self.state.service(id).filter(|_| self.state.network_mode() != NetworkMode::HostPorts);
        let entry = service.and_then(|service| self.state.network_service(service));
        self.snapshot.set(NetworkKey::Service(id), entry.map(NetworkEntry::Service));
    }

    /// An address may have passed from one of these instances to another.
    fn write_members(&mut self, before: &ClusterState, instances: &BTreeSet<InstanceId>) {
        let held = instances.iter().filter_map(|id| held_address(before.instance(*id)?));
        let mut members: BTreeMap<_, _> = held.map(|address| (address, None)).collect();
        let current = instances.iter().filter_map(|id| self.state.network_member(self.state.instance(*id)?));
        members.extend(current.map(|member| (member.address, Some(member))));
        for (address, member) in members {
            self.snapshot.set(NetworkKey::Member(address), member.map(NetworkEntry::Member));
        }
    }
}

impl NetworkSnapshot {
    /// Increases with every change in the book.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The update for a node that has received `sent` from the same book; `None` = nothing has changed.
    #[must_use]
    pub fn update_since(&self, sent: Option<&Self>) -> Option<NetworkUpdate> {
        let keys = match sent {
            Some(sent) if sent.version == self.version => return None,
            Some(sent) => changed_keys(&sent.entries, &self.entries),
            None => self.entries.keys().copied().collect(),
        };
        let mut update = NetworkUpdate { complete: sent.is_none(), ..NetworkUpdate::default() };
        for key in keys {
            match self.entries.get(&key) {
                Some(entry) => update.entries.push(NetworkEntry::clone(entry)),
                None => update.removals.push(key),
            }
        }
        Some(update)
    }

    fn set(&mut self, key: NetworkKey, entry: Option<NetworkEntry>) {
        if self.entries.get(&key).map(AsRef::as_ref) == entry.as_ref() {
            return;
        }
        self.version += 1;
        match entry {
            Some(entry) => self.entries.insert(key, Arc::new(entry)),
            None => self.entries.remove(&key),
        };
    }
}
