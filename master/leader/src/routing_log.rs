//! The network view and the endpoints, as a series of versions from which each node receives what it needs.
//!
//! Invariant: one update takes a node from its part of one version to its part of another, so a node that knows a local
//! instance also knows that instance's networks. A digest depends only on what the replicated state determines, so an
//! agent that is up to date can continue with a new leader without receiving everything again. One that is behind
//! receives the shards that differ.
//!
//! See `topics` for the parts, `dispatch` for the writer and `session` for the readers.

mod topics;
mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    mem,
    sync::Arc,
};

use imbl::Vector;
use parking_lot::Mutex;
use skein_common::{
    NodeId, ServiceId,
    endpoint::ServiceEndpoints,
    routed::{NetworkEntry, NetworkKey, Shard, ShardSums},
};

use self::topics::{Scope, Topic, TopicContent, Topics};
pub use self::{
    topics::TopicChanges,
    writer::{RoutingLog, SAMPLE_SIZE},
};

const SUM_BYTES: usize = size_of::<u128>();
/// A full update compresses better than more shards than these.
const MAX_REPLACED_SHARDS: usize = 128;

/// The format in which a driver sends updates.
pub trait RoutingCodec: Debug + Default + Clone {
    /// One encoded change. Cheap to clone.
    type Change: Debug + Clone + PartialEq;
    /// Several changes. An update is a sequence of these.
    type Packed;
    /// Where the driver keeps the result of [`TopicChanges::pack`].
    type Cache: Debug + Default;
    /// An agent that is further behind receives a full update.
    const MAX_VERSIONS: usize = 256;

    fn encode(change: RoutingChange) -> Self::Change;
    /// A shorter encoding of a service's endpoints for an agent that has `before`.
    fn patch(before: &Self::Change, after: &Self::Change) -> Option<Self::Change>;
    fn hash(change: &Self::Change) -> u128;
    fn pack(changes: Vec<Self::Change>) -> Self::Packed;
    /// In bytes.
    fn size(packed: &Self::Packed) -> usize;
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // A change is encoded immediately.
pub enum RoutingChange {
    Network(NetworkEntry),
    Endpoints(ServiceEndpoints),
    Removal(RoutingKey),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoutingKey {
    Network(NetworkKey),
    Endpoints(ServiceId),
}

/// What an agent needs, and what it has.
#[derive(Debug)]
pub struct RoutingPosition {
    node: NodeId,
    /// The agent accepts a view without the instances of other networks. Only observers, as in benchmarks, do not.
    is_scoped: bool,
    held: HeldVersion,
    /// Services of which it has all endpoints, because processes of the node use them.
    used: BTreeSet<ServiceId>,
    /// Those that join `used` with the next update.
    newly_used: BTreeSet<ServiceId>,
}

#[derive(Debug, PartialEq, Eq)]
enum HeldVersion {
    /// From an earlier session; empty = nothing.
    Digest(Vec<u8>, ShardSums),
    Number(u64),
}

impl RoutingPosition {
    /// The position that a Hello describes.
    #[must_use]
    pub fn new(node: NodeId, digest: Vec<u8>, shard_sums: ShardSums, is_scoped: bool) -> Self {
        let ids = digest.get(SUM_BYTES..digest.len().saturating_sub(SUM_BYTES)).unwrap_or_default();
        let used =
            ids.as_chunks().0.iter().map(|id| ServiceId::from_random(u64::from_be_bytes(*id))).collect();
        Self {
            node,
            is_scoped,
            held: HeldVersion::Digest(digest, shard_sums),
            used,
            newly_used: BTreeSet::new(),
        }
    }

    /// Makes the next update a full one.
    pub fn restart(&mut self) {
        self.held = HeldVersion::Digest(Vec::new(), ShardSums::new());
    }

    /// Whether the agent has received an update since its Hello or the last restart.
    pub(crate) const fn has_started(&self) -> bool {
        matches!(self.held, HeldVersion::Number(_))
    }
}

/// One update.
#[derive(Debug)]
pub struct RoutingStep<C: RoutingCodec> {
    /// Agents apply all removals first. Of two other changes with the same key, the later one counts. Packing is slow,
    /// so the driver decides where that happens.
    pub changes: Vec<Arc<TopicChanges<C>>>,
    /// The update replaces everything that the agent has.
    pub is_full: bool,
    /// The digest and the entry of the endpoint book that the update leads to.
    pub digest: Vec<u8>,
    pub book_number: u64,
    /// Those that have changed. A full update and the first one of a session have all.
    pub shard_sums: ShardSums,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChangesKey {
    /// With the version in which the agent's copy was last changed, and whether the agent keeps the topic.
    Since(Topic, u64, bool),
    Shard(Topic, Shard),
}

/// The content at one time, and the most recent versions before it.
#[derive(Debug)]
pub struct RoutingVersion<C: RoutingCodec> {
    book_number: u64,
    topics: Arc<Topics<C>>,
    /// Oldest first.
    earlier: Vector<Arc<Topics<C>>>,
    /// Shared by all agents that need the same changes.
    requested: Mutex<BTreeMap<ChangesKey, Arc<TopicChanges<C>>>>,
}

impl<C: RoutingCodec> RoutingVersion<C> {
    /// The size of the update that led to this version, for an agent that receives everything.
    pub(crate) fn last_step_bytes(&self) -> usize {
        let before = self.earlier.last().and_then(|topics| topics.content(&Topic::Everything));
        before.map_or(0, |_| C::size(&self.changes(&Topic::Everything, before, true).pack()))
    }

    /// Whether the agent has everything that it needs from this version.
    pub fn is_at(&self, position: &RoutingPosition) -> bool {
        position.held == HeldVersion::Number(self.topics.number) && position.newly_used.is_empty()
    }

    /// Records that the node's balancer has traffic for these services. Returns whether it lacks endpoints of any.
    pub fn record_traffic(
        &self,
        position: &mut RoutingPosition,
        services: impl IntoIterator<Item = ServiceId>,
    ) -> bool {
        let unknown = services.into_iter().filter(|service| !position.used.contains(service));
        let mut sampled: Vec<_> =
            unknown.filter_map(|id| Some((id, self.topics.sampled_from(id)?))).collect();
        if !sampled.is_empty() {
            let scope = self.topics.scope(position);
            sampled.retain(|(_, topic)| !scope.is_everything && !scope.topics.contains_key(topic));
        }
        position.newly_used.extend(sampled.iter().map(|(service, _)| *service));
        !sampled.is_empty()
    }

    /// Returns the update that leads to this version, and moves the position there.
    pub fn step_from(&self, position: &mut RoutingPosition) -> RoutingStep<C> {
        let (before, is_resumed) = (self.held_scope(position), !position.has_started());
        let held = mem::replace(&mut position.held, HeldVersion::Number(self.topics.number));
        position.used.append(&mut position.newly_used);
        position.used.retain(|id| self.topics.entry(&Topic::Common, RoutingKey::Endpoints(*id)).is_some());
        let scope = self.topics.scope(position);
        let before = before.filter(|before| before.is_everything == scope.is_everything);
        let sums = scope.shard_sums();
        let known = before.as_ref().filter(|_| !is_resumed).map_or([0; _], Scope::shard_sums);
        let shard_sums = differing(&sums, |shard| known[usize::from(shard.0)]);
        let partial = match &before {
            Some(before) => Some(self.changed_topics(&before.topics, &scope)),
            None => self.changed_shards(&held, &scope),
        };
        let is_full = partial.is_none();
        let mut changes = partial.unwrap_or_else(|| self.changed_topics(&BTreeMap::new(), &scope));
        // The digest does not cover the source addresses.
        if is_resumed && !is_full && scope.is_everything {
            changes.push(self.changes(&Topic::Sources, None, true));
        }
        let digest = digest(&self.topics, &scope, &position.used);
        RoutingStep { changes, is_full, digest, book_number: self.book_number, shard_sums }
    }

    fn changed_topics(
        &self,
        held: &BTreeMap<&Topic, &TopicContent<C>>,
        scope: &Scope<'_, C>,
    ) -> Vec<Arc<TopicChanges<C>>> {
        // Dropping a topic restores samples, which a later topic may replace.
        let dropped = held.iter().filter(|(topic, _)| !scope.topics.contains_key(**topic));
        let mut changes: Vec<_> = dropped.map(|(topic, old)| self.changes(topic, Some(old), false)).collect();
        for (topic, content) in &scope.topics {
            let old = held.get(*topic).copied();
            if old.is_none_or(|old| old.changed_in != content.changed_in) {
                changes.push(self.changes(topic, old, true));
            }
        }
        changes
    }

    /// For an agent whose version is unknown. `None` = it needs a full update.
    fn changed_shards(&self, held: &HeldVersion, scope: &Scope<'_, C>) -> Option<Vec<Arc<TopicChanges<C>>>> {
        let HeldVersion::Digest(digest, sums) = held else { return None };
        let shards = differing(&scope.shard_sums(), |shard| sums.get(&shard).copied().unwrap_or(0));
        let is_same_kind = !digest.is_empty() && (digest.len() == SUM_BYTES) == scope.is_everything;
        if !is_same_kind || sums.is_empty() || shards.len() > MAX_REPLACED_SHARDS {
            return None;
        }
        let (mut changes, mut requested) = (Vec::new(), self.requested.lock());
        for (&topic, content) in &scope.topics {
            for &shard in
                shards.keys().filter(|shard| topic.is_base() || content.shard_sums.contains_key(shard))
            {
                let new = || Arc::new(TopicChanges::of_shard(topic, shard, &self.topics));
                changes.push(
                    requested.entry(ChangesKey::Shard(topic.clone(), shard)).or_insert_with(new).clone(),
                );
            }
        }
        Some(changes)
    }

    /// `None` = the log does not have the agent's version.
    fn held_scope(&self, position: &RoutingPosition) -> Option<Scope<'_, C>> {
        let mut versions = std::iter::once(&self.topics).chain(self.earlier.iter().rev());
        match &position.held {
            HeldVersion::Number(number) => Some(versions.find(|one| one.number == *number)?.scope(position)),
            HeldVersion::Digest(held, _) => {
                let topics = versions.find(|one| held.ends_with(&one.sum().to_be_bytes()))?;
                Some(topics.scope(position)).filter(|scope| digest(topics, scope, &position.used) == *held)
            }
        }
    }

    fn changes(&self, topic: &Topic, held: Option<&TopicContent<C>>, is_kept: bool) -> Arc<TopicChanges<C>> {
        let key = ChangesKey::Since(topic.clone(), held.map_or(0, |held| held.changed_in), is_kept);
        let new = || Arc::new(TopicChanges::new(held, is_kept.then_some(topic), &self.topics));
        self.requested.lock().entry(key).or_insert_with(new).clone()
    }
}

fn differing(sums: &[u64], known: impl Fn(Shard) -> u64) -> ShardSums {
    (0..=u8::MAX).map(Shard).zip(sums.iter().copied()).filter(|(shard, sum)| known(*shard) != *sum).collect()
}

/// Ends with the sum of all entries, which identifies the version, and is the whole digest of an agent that has
/// everything. An agent that has only a part also gets the sum of that part, and the services that it uses.
fn digest<C: RoutingCodec>(topics: &Topics<C>, scope: &Scope<'_, C>, used: &BTreeSet<ServiceId>) -> Vec<u8> {
    let mut digest = Vec::new();
    if !scope.is_everything {
        let sum = scope.topics.values().fold(0, |sum: u128, content| sum.wrapping_add(content.sum));
        digest.extend(sum.to_be_bytes());
        digest.extend(used.iter().flat_map(|service| service.get().to_be_bytes()));
    }
    digest.extend(topics.sum().to_be_bytes());
    digest
}
