//! Encodes each change of the routing data once, and decides which nodes need it.
//!
//! Invariant: only what grows with the number of instances is withheld from a node. Every node has all nodes and all
//! services, so it can answer for every name and serve every service address.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    net::Ipv4Addr,
    sync::Arc,
};

use imbl::Vector;
use parking_lot::Mutex;
use skein_common::{
    NodeId, ServiceId,
    endpoint::{EndpointsUpdate, ServiceEndpoints},
    routed::{
        MemberState, NetworkEntry, NetworkKey, NetworkMember, NetworkService, NetworkUpdate, NodeLocation,
        Shard,
    },
    service::BalancingAlgorithm,
};

use super::{
    RoutingChange, RoutingCodec, RoutingKey, RoutingVersion,
    topics::{Audience, Entry, Topic, Topics},
};

/// Every node has this many endpoints for each unpublished port, so that its own processes can connect without a master.
pub const SAMPLE_SIZE: usize = 3;
/// Limits the memory of earlier versions, which keep up to a kilobyte for each change since then.
const MAX_CHANGES: usize = 100_000;
/// This many endpoints take as much memory as one change.
const ENDPOINTS_PER_CHANGE: usize = 16;

#[derive(Debug, Default)]
pub struct RoutingLog<C: RoutingCodec> {
    topics: Topics<C>,
    /// Oldest first, each with the number of changes that lead to the next version.
    earlier: Vector<Arc<Topics<C>>>,
    changes: VecDeque<usize>,
    members: BTreeMap<Ipv4Addr, (NodeId, Topic)>,
    /// The stack of each service, and the topic for all of its endpoints.
    services: BTreeMap<ServiceId, (String, Topic)>,
}

impl<C: RoutingCodec> RoutingLog<C> {
    /// Returns the next version. The cost depends on the size of the updates.
    pub fn append(
        &mut self,
        network: NetworkUpdate,
        endpoints: Option<EndpointsUpdate>,
        book_number: u64,
    ) -> Arc<RoutingVersion<C>> {
        let ports = endpoints.iter().flat_map(|update| &update.services).flat_map(|service| &service.ports);
        let changes: usize = ports.map(|port| 1 + port.endpoints.len() / ENDPOINTS_PER_CHANGE).sum();
        self.keep_version(changes + network.removals.len() + network.entries.len());
        self.topics.number += 1;
        network.removals.into_iter().for_each(|key| self.remove_network(key));
        // Services precede their members.
        network.entries.into_iter().for_each(|entry| self.write_network(entry));
        if let Some(EndpointsUpdate { from, services, mut removals, .. }) = endpoints {
            if from.is_none() {
                removals.extend(self.topics.keys().filter_map(|key| match key {
                    RoutingKey::Endpoints(service) => Some(service),
                    RoutingKey::Network(_) => None,
                }));
            }
            removals.into_iter().for_each(|service| self.remove_endpoints(service));
            services.into_iter().for_each(|service| self.write_endpoints(service));
        }
        let (topics, earlier) = (Arc::new(self.topics.clone()), self.earlier.clone());
        Arc::new(RoutingVersion { book_number, topics, earlier, requested: Mutex::default() })
    }

    fn keep_version(&mut self, changes: usize) {
        // No agent has the empty version that a leader starts with.
        if self.topics.number > 0 {
            self.earlier.push_back(Arc::new(self.topics.clone()));
            self.changes.push_back(changes);
        }
        while self.changes.len() > C::MAX_VERSIONS
            || self.changes.len() > 1 && self.changes.iter().sum::<usize>() > MAX_CHANGES
        {
            self.earlier.pop_front();
            self.changes.pop_front();
        }
    }

    fn write_network(&mut self, entry: NetworkEntry) {
        let (key, mut topic) = (RoutingKey::Network(entry.key()), Topic::Common);
        match &entry {
            NetworkEntry::Settings(settings) => self.topics.is_isolated = settings.isolated,
            NetworkEntry::Node(location) => return self.write_node(key, location),
            NetworkEntry::Peer(_) => {}
            NetworkEntry::Service(service) => self.note_service(service),
            NetworkEntry::Member(member) => topic = self.place_member(member),
        }
        let entry = encode(entry.shard(), RoutingChange::Network(entry));
        self.topics.insert(&topic, key, entry.clone());
        self.topics.insert(&Topic::Everything, key, entry);
    }

    /// Each leader observes the source addresses for itself, so no hash covers them. They only open host ports and the
    /// probe port, and isolated networks use neither outside the tunnel.
    fn write_node(&mut self, key: RoutingKey, location: &NodeLocation) {
        let change =
            |source| RoutingChange::Network(NetworkEntry::Node(NodeLocation { source, ..location.clone() }));
        let mut entry = encode(Shard::of_node(location.node), change(None));
        self.topics.insert(&Topic::Common, key, entry.clone());
        if location.source.is_some() {
            entry = Arc::new(Entry {
                hash: entry.hash,
                shard: entry.shard,
                change: C::encode(change(location.source)),
                sampled_from: None,
            });
            self.topics.insert(&Topic::Sources, key, entry.clone());
        } else {
            self.topics.remove(&Topic::Sources, key);
        }
        self.topics.insert(&Topic::Everything, key, entry);
    }

    fn note_service(&mut self, service: &NetworkService) {
        let topic = if service.proxied.is_empty() {
            Topic::Service(service.service)
        } else {
            Topic::Group(audience(service.networks.keys(), &service.stack))
        };
        self.services.insert(service.service, (service.stack.clone(), topic));
        self.move_endpoints(service.service);
    }

    fn place_member(&mut self, member: &NetworkMember) -> Topic {
        // A host name hides the same name in other stacks from its whole stack, whatever the networks.
        let stack = self.services.get(&member.service).map_or("", |(stack, _)| stack);
        let audience = audience(member.networks.iter(), stack);
        // Every balancer must abort its connections to a lost instance.
        let is_common = member.state == MemberState::Lost || audience.is_empty();
        let topic = if is_common { Topic::Common } else { Topic::Group(audience.clone()) };
        let place = (member.node, topic.clone());
        if self.members.get(&member.address) != Some(&place) || is_common {
            self.remove_member(member.address);
            self.members.insert(member.address, place);
            self.topics.residents.insert((member.node, member.address), audience);
        }
        topic
    }

    fn remove_member(&mut self, address: Ipv4Addr) {
        if let Some((node, topic)) = self.members.remove(&address) {
            self.topics.residents.remove(&(node, address));
            self.topics.remove(&topic, RoutingKey::Network(NetworkKey::Member(address)));
        }
    }

    fn remove_network(&mut self, key: NetworkKey) {
        match key {
            NetworkKey::Settings => self.topics.is_isolated = false,
            NetworkKey::Node(_) | NetworkKey::Peer(_) | NetworkKey::Shard(_) => {}
            NetworkKey::Service(service) => {
                self.services.remove(&service);
                self.move_endpoints(service);
            }
            NetworkKey::Member(address) => self.remove_member(address),
        }
        for topic in [Topic::Everything, Topic::Common, Topic::Sources] {
            self.topics.remove(&topic, RoutingKey::Network(key));
        }
    }

    fn write_endpoints(&mut self, service: ServiceEndpoints) {
        let (id, sample) = (service.service, sample(&service).map(RoutingChange::Endpoints));
        let whole = encode(Shard::of_service(id), RoutingChange::Endpoints(service));
        self.topics.insert(&Topic::Everything, RoutingKey::Endpoints(id), whole.clone());
        self.place_endpoints(id, whole, sample.map(C::encode));
    }

    /// Follows a change of the service's networks or path.
    fn move_endpoints(&mut self, service: ServiceId) {
        let entry = |topic| self.topics.entry(topic, RoutingKey::Endpoints(service)).cloned();
        let sample = entry(&Topic::Common).filter(|entry| entry.sampled_from.is_some());
        if let Some((whole, sample)) = entry(&Topic::Everything).zip(sample) {
            self.place_endpoints(service, whole, Some(sample.change.clone()));
        }
    }

    fn place_endpoints(&mut self, service: ServiceId, whole: Arc<Entry<C>>, sample: Option<C::Change>) {
        let key = RoutingKey::Endpoints(service);
        let topic = self.services.get(&service).map_or(Topic::Service(service), |(_, topic)| topic.clone());
        let left = self.topics.sampled_from(service).filter(|old| sample.is_none() || **old != topic);
        if let Some(left) = left.cloned() {
            self.topics.remove(&left, key);
        }
        let Some(change) = sample else { return self.topics.insert(&Topic::Common, key, whole) };
        let shard = whole.shard;
        self.topics.insert(&topic, key, whole);
        let sample = Entry { hash: C::hash(&change), shard, change, sampled_from: Some(topic) };
        self.topics.insert(&Topic::Common, key, Arc::new(sample));
    }

    fn remove_endpoints(&mut self, service: ServiceId) {
        let sampled_from = self.topics.sampled_from(service).cloned();
        for topic in [Topic::Everything, Topic::Common].into_iter().chain(sampled_from) {
            self.topics.remove(&topic, RoutingKey::Endpoints(service));
        }
    }
}

fn encode<C: RoutingCodec>(shard: Shard, change: RoutingChange) -> Arc<Entry<C>> {
    let change = C::encode(change);
    Arc::new(Entry { hash: C::hash(&change), shard, change, sampled_from: None })
}

fn audience<'a>(networks: impl Iterator<Item = &'a String>, stack: &str) -> Audience {
    let hash =
        |is_stack: bool, name: &str| BuildHasherDefault::<DefaultHasher>::new().hash_one((is_stack, name));
    let stack = (!stack.is_empty()).then(|| hash(true, stack));
    BTreeSet::from_iter(networks.map(|name| hash(false, name)).chain(stack)).into_iter().collect()
}

/// `None` = all nodes receive all endpoints, because the service is published or small, or its policy chooses among
/// all of them.
fn sample(service: &ServiceEndpoints) -> Option<ServiceEndpoints> {
    let is_published =
        !service.routes.is_empty() || service.ports.iter().any(|port| port.published.is_some());
    let policy = &service.policy;
    let is_selective =
        policy.prefer.is_some() || matches!(policy.algorithm, BalancingAlgorithm::ConsistentHash { .. });
    if is_published || is_selective || service.ports.iter().all(|port| port.endpoints.len() <= SAMPLE_SIZE) {
        return None;
    }
    let mut sample = service.clone();
    for port in &mut sample.ports {
        port.endpoints.retain(|endpoint| endpoint.weight > 0);
        port.endpoints.truncate(SAMPLE_SIZE);
    }
    Some(sample)
}
