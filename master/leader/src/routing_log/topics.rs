//! Divides one version of the routing data into topics, and selects those that a node needs.
//!
//! Invariant: each key is in [`Topic::Everything`], and in either [`Topic::Common`] or one group. The exception is a
//! service whose entry in `Common` is a sample; one other topic has all of its endpoints.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use imbl::{OrdMap, ordmap::DiffItem};
use skein_common::{
    NodeId, ServiceId,
    routed::{NetworkKey, Shard, ShardSums},
};

use super::{RoutingChange, RoutingCodec, RoutingKey, RoutingPosition};

/// The sorted hashes of the networks and the stack of an instance. A collision only sends a node more than it needs.
pub(super) type Audience = Arc<[u64]>;

/// Entries that go to the same nodes. Updates list topics in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// The only topic of all agents, unless networks are isolated.
    Everything,
    /// What all other agents need.
    Common,
    /// For the nodes with an instance in any of these networks, or in this stack.
    Group(Audience),
    /// The endpoints of a service on the kernel path, for the nodes whose own processes use it.
    Service(ServiceId),
    /// The nodes whose sessions do not come from their advertised addresses.
    Sources,
}

#[derive(Debug)]
pub(super) struct Entry<C: RoutingCodec> {
    pub(super) hash: u128,
    pub(super) shard: Shard,
    pub(super) change: C::Change,
    /// The topic with all endpoints, if these are only a sample. It is compared, so a move sends the sample again.
    pub(super) sampled_from: Option<Topic>,
}

impl<C: RoutingCodec> PartialEq for Entry<C> {
    fn eq(&self, other: &Self) -> bool {
        self.change == other.change && self.sampled_from == other.sampled_from
    }
}

type Entries<C> = OrdMap<RoutingKey, Arc<Entry<C>>>;

#[derive(Debug, Clone, Default)]
pub(super) struct TopicContent<C: RoutingCodec> {
    entries: Entries<C>,
    /// Of the hashes.
    pub(super) sum: u128,
    /// Lists only shards with entries.
    pub(super) shard_sums: Arc<ShardSums>,
    /// The number of a version.
    pub(super) changed_in: u64,
}

/// One version. Cloning takes constant time.
#[derive(Debug, Clone, Default)]
pub(super) struct Topics<C: RoutingCodec> {
    pub(super) number: u64,
    pub(super) is_isolated: bool,
    /// The audience of each instance, by its node.
    pub(super) residents: OrdMap<(NodeId, Ipv4Addr), Audience>,
    /// None is empty.
    contents: OrdMap<Topic, TopicContent<C>>,
    /// Each group, under every element of its audience.
    groups: OrdMap<u64, Arc<BTreeSet<Topic>>>,
}

/// The topics that one node has at one version.
pub(super) struct Scope<'a, C: RoutingCodec> {
    pub(super) is_everything: bool,
    pub(super) topics: BTreeMap<&'a Topic, &'a TopicContent<C>>,
}

impl<C: RoutingCodec> Scope<'_, C> {
    /// By the number of the shard.
    pub(super) fn shard_sums(&self) -> [u64; 256] {
        let mut sums = [0_u64; 256];
        for (shard, part) in self.topics.values().flat_map(|content| content.shard_sums.iter()) {
            let sum = &mut sums[usize::from(shard.0)];
            *sum = sum.wrapping_add(*part);
        }
        sums
    }
}

impl<C: RoutingCodec> TopicContent<C> {
    #[allow(clippy::cast_possible_truncation)] // A shard's sum has the lower halves of the hashes.
    fn add_hash(&mut self, shard: Shard, hash: u128) {
        self.sum = self.sum.wrapping_add(hash);
        let sums = Arc::make_mut(&mut self.shard_sums);
        match sums.get(&shard).unwrap_or(&0).wrapping_add(hash as u64) {
            0 => sums.remove(&shard),
            sum => sums.insert(shard, sum),
        };
    }
}

impl Topic {
    /// Every scope has exactly one such topic.
    pub(super) const fn is_base(&self) -> bool {
        matches!(self, Self::Everything | Self::Common)
    }

    fn audience(&self) -> &[u64] {
        if let Self::Group(audience) = self { audience } else { &[] }
    }
}

impl<C: RoutingCodec> Topics<C> {
    pub(super) fn content(&self, topic: &Topic) -> Option<&TopicContent<C>> {
        self.contents.get(topic)
    }

    pub(super) fn entry(&self, topic: &Topic, key: RoutingKey) -> Option<&Arc<Entry<C>>> {
        self.content(topic)?.entries.get(&key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = RoutingKey> {
        self.content(&Topic::Everything).into_iter().flat_map(|content| content.entries.keys().copied())
    }

    /// The sum of the hashes of all entries.
    pub(super) fn sum(&self) -> u128 {
        self.content(&Topic::Everything).map_or(0, |content| content.sum)
    }

    /// `None` = all nodes have all endpoints of the service.
    pub(super) fn sampled_from(&self, service: ServiceId) -> Option<&Topic> {
        self.entry(&Topic::Common, RoutingKey::Endpoints(service))?.sampled_from.as_ref()
    }

    pub(super) fn scope(&self, position: &RoutingPosition) -> Scope<'_, C> {
        let is_everything = !(position.is_scoped && self.is_isolated);
        let mut wanted = BTreeSet::from([if is_everything { &Topic::Everything } else { &Topic::Common }]);
        if !is_everything {
            let node = position.node;
            let local = self.residents.range((node, Ipv4Addr::UNSPECIFIED)..=(node, Ipv4Addr::BROADCAST));
            for name in BTreeSet::from_iter(local.flat_map(|(_, audience)| audience.iter().copied())) {
                wanted.extend(self.groups.get(&name).into_iter().flat_map(|groups| groups.iter()));
            }
            wanted.extend(position.used.iter().filter_map(|service| self.sampled_from(*service)));
        }
        let topics = wanted.into_iter().filter_map(|topic| self.contents.get_key_value(topic)).collect();
        Scope { is_everything, topics }
    }

    pub(super) fn insert(&mut self, topic: &Topic, key: RoutingKey, entry: Arc<Entry<C>>) {
        if self.entry(topic, key) == Some(&entry) {
            return;
        }
        let content = self.contents.entry(topic.clone()).or_default();
        if content.entries.is_empty() {
            for name in topic.audience() {
                Arc::make_mut(self.groups.entry(*name).or_default()).insert(topic.clone());
            }
        }
        content.changed_in = self.number;
        content.add_hash(entry.shard, entry.hash);
        if let Some(replaced) = content.entries.insert(key, entry) {
            content.add_hash(replaced.shard, replaced.hash.wrapping_neg());
        }
    }

    pub(super) fn remove(&mut self, topic: &Topic, key: RoutingKey) {
        let Some(content) = self.contents.get_mut(topic) else { return };
        let Some(removed) = content.entries.remove(&key) else { return };
        content.changed_in = self.number;
        content.add_hash(removed.shard, removed.hash.wrapping_neg());
        if content.entries.is_empty() {
            self.contents.remove(topic);
            for name in topic.audience() {
                let groups = Arc::make_mut(self.groups.entry(*name).or_default());
                groups.remove(topic);
                if groups.is_empty() {
                    self.groups.remove(name);
                }
            }
        }
    }
}

/// The changes of one topic between two versions.
#[derive(Debug)]
pub struct TopicChanges<C: RoutingCodec> {
    before: Entries<C>,
    /// `None` = the agent drops the topic.
    after: Option<Entries<C>>,
    common: Entries<C>,
    /// Only this shard of `after` is sent, and whether its removal precedes it.
    shard: Option<(Shard, bool)>,
    pub cache: C::Cache,
}

impl<C: RoutingCodec> TopicChanges<C> {
    pub(super) fn new(held: Option<&TopicContent<C>>, kept: Option<&Topic>, topics: &Topics<C>) -> Self {
        let entries =
            |content: Option<&TopicContent<C>>| content.map(|one| one.entries.clone()).unwrap_or_default();
        Self {
            before: entries(held),
            after: kept.map(|topic| entries(topics.content(topic))),
            common: entries(topics.content(&Topic::Common)),
            shard: None,
            cache: C::Cache::default(),
        }
    }

    pub(super) fn of_shard(topic: &Topic, shard: Shard, topics: &Topics<C>) -> Self {
        Self { shard: Some((shard, topic.is_base())), ..Self::new(None, Some(topic), topics) }
    }

    /// The cost depends on the number of changes, or for a shard on the size of the topic.
    pub fn pack(&self) -> C::Packed {
        let after = self.after.clone().unwrap_or_default();
        if let Some((shard, is_removed)) = self.shard {
            let removal = RoutingChange::Removal(RoutingKey::Network(NetworkKey::Shard(shard)));
            let entries =
                after.values().filter(|entry| entry.shard == shard).map(|entry| entry.change.clone());
            return C::pack(is_removed.then(|| C::encode(removal)).into_iter().chain(entries).collect());
        }
        let changes = self.before.diff(&after).filter_map(|item| match item {
            DiffItem::Add(_, entry) => Some(entry.change.clone()),
            DiffItem::Update { old: (key, old), new: (_, new) } => {
                // An agent that is sent a sample may have, or be about to receive, all endpoints instead.
                let is_whole = old.sampled_from.is_none() && new.sampled_from.is_none();
                let can_patch = is_whole && matches!(key, RoutingKey::Endpoints(_));
                let patch = can_patch.then(|| C::patch(&old.change, &new.change)).flatten();
                Some(patch.unwrap_or_else(|| new.change.clone()))
            }
            DiffItem::Remove(key, _) => match (key, self.common.get(key)) {
                // If the endpoints have only left the topic, their entry in `Common` has changed too.
                (RoutingKey::Endpoints(_), Some(entry)) => self.after.is_none().then(|| entry.change.clone()),
                _ => Some(C::encode(RoutingChange::Removal(*key))),
            },
        });
        C::pack(changes.collect())
    }
}
