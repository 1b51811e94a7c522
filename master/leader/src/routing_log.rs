//! The network view and the endpoints, which all nodes need, as a log of updates that are encoded once.
//!
//! Invariant: a digest depends only on what the replicated state determines. An agent that is up to date can therefore
//! continue with a new leader without receiving everything again.
//!
//! See `dispatch` for its writer and `session` for its readers.

use std::{fmt::Debug, iter, mem};

use imbl::{OrdMap, Vector};
use skein_common::{
    ServiceId,
    endpoint::{EndpointsUpdate, ServiceEndpoints},
    routed::{NetworkEntry, NetworkKey, NetworkUpdate, NodeLocation},
};

/// An agent that is further behind than either limit receives a full update.
pub const MAX_STEPS: usize = 256;
const MAX_STEP_BYTES: usize = 16 << 20;

/// The format in which a driver sends updates.
pub trait RoutingCodec: Debug + Default + Clone {
    /// One encoded change. Cheap to clone.
    type Change: Debug + Clone;
    /// The changes of one update. Cheap to clone; the default changes nothing.
    type Packed: Debug + Default + Clone;
    /// Where the driver keeps the results of [`RoutingVersion::pack`].
    type Cache: Debug + Default;

    fn encode(change: RoutingChange) -> Self::Change;
    /// A shorter encoding for an agent that has `before`.
    fn patch(before: &Self::Change, after: &ServiceEndpoints) -> Option<Self::Change>;
    fn hash(change: &Self::Change) -> u128;
    fn pack(changes: Vec<&Self::Change>) -> Self::Packed;
    /// In bytes.
    fn size(packed: &Self::Packed) -> usize;
}

#[derive(Debug, Clone)]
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

/// What an agent has.
#[derive(Debug)]
pub enum RoutingPosition {
    /// From an earlier session; empty = nothing.
    Digest(Vec<u8>),
    Version(usize),
}

/// One update.
#[derive(Debug, Clone)]
pub struct RoutingStep<C: RoutingCodec> {
    pub content: StepContent<C>,
    /// The digest and the entry of the endpoint book that the update leads to.
    pub digest: [u8; 16],
    pub book_number: u64,
}

#[derive(Debug, Clone)]
pub enum StepContent<C: RoutingCodec> {
    Packed(C::Packed),
    /// Packing these entries of the latest version is slow, so the driver decides where that happens.
    Entries(Selection),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    Everything,
    NodeLocations,
}

/// The content at one time, and the most recent updates that led to it.
#[derive(Debug)]
pub struct RoutingVersion<C: RoutingCodec> {
    number: usize,
    book_number: u64,
    /// Each entry's hash and encoding.
    entries: OrdMap<RoutingKey, (u128, C::Change)>,
    /// The sum of the hashes.
    digest: u128,
    /// Oldest first, each with the digest that it applies to and its size.
    steps: Vector<(u128, usize, RoutingStep<C>)>,
    pub cache: C::Cache,
}

impl<C: RoutingCodec> Default for RoutingVersion<C> {
    fn default() -> Self {
        let (number, book_number, entries, digest, steps, cache) = Default::default();
        Self { number, book_number, entries, digest, steps, cache }
    }
}

impl<C: RoutingCodec> RoutingVersion<C> {
    /// Returns the following version. The cost depends on the size of the updates.
    #[must_use]
    pub fn next(&self, network: NetworkUpdate, endpoints: Option<EndpointsUpdate>, book_number: u64) -> Self {
        let (number, entries, steps) = (self.number + 1, self.entries.clone(), self.steps.clone());
        let mut next = Self { number, book_number, entries, digest: self.digest, steps, ..Self::default() };
        // Agents apply the removals first.
        let mut changes =
            Vec::from_iter(network.removals.iter().map(|key| next.remove(RoutingKey::Network(*key))));
        changes.extend(network.entries.into_iter().map(|entry| next.write_network(entry)));
        if let Some(EndpointsUpdate { from, services, removals, .. }) = endpoints {
            let mut removed: Vec<_> = removals.into_iter().map(RoutingKey::Endpoints).collect();
            if from.is_none() {
                removed.extend(next.entries.keys().filter(|key| matches!(key, RoutingKey::Endpoints(_))));
            }
            changes.extend(removed.into_iter().map(|key| next.remove(key)));
            changes.extend(services.into_iter().map(|service| next.write_endpoints(service)));
        }
        // No agent has the empty version that a leader starts with.
        if self.number > 0 {
            let packed = C::pack(changes.iter().collect());
            let step = (self.digest, C::size(&packed), next.step(StepContent::Packed(packed)));
            next.steps.push_back(step);
        }
        while next.steps.len() > MAX_STEPS
            || next.steps.iter().map(|(_, size, _)| size).sum::<usize>() > MAX_STEP_BYTES
        {
            next.steps.pop_front();
        }
        next
    }

    fn write_network(&mut self, entry: NetworkEntry) -> C::Change {
        // Each leader observes the source addresses for itself.
        let hashed = match &entry {
            NetworkEntry::Node(node) => {
                Some(NetworkEntry::Node(NodeLocation { source: None, ..node.clone() }))
            }
            _ => None,
        };
        let hashed = hashed.map(|entry| C::encode(RoutingChange::Network(entry)));
        let (key, change) = (RoutingKey::Network(entry.key()), C::encode(RoutingChange::Network(entry)));
        self.insert(key, C::hash(hashed.as_ref().unwrap_or(&change)), change.clone());
        change
    }

    fn write_endpoints(&mut self, service: ServiceEndpoints) -> C::Change {
        let key = RoutingKey::Endpoints(service.service);
        let patch = self.entries.get(&key).and_then(|(_, before)| C::patch(before, &service));
        let whole = C::encode(RoutingChange::Endpoints(service));
        self.insert(key, C::hash(&whole), whole.clone());
        patch.unwrap_or(whole)
    }

    fn insert(&mut self, key: RoutingKey, hash: u128, change: C::Change) {
        let replaced = self.entries.insert(key, (hash, change)).map_or(0, |(hash, _)| hash);
        self.digest = self.digest.wrapping_sub(replaced).wrapping_add(hash);
    }

    fn remove(&mut self, key: RoutingKey) -> C::Change {
        self.digest = self.digest.wrapping_sub(self.entries.remove(&key).map_or(0, |(hash, _)| hash));
        C::encode(RoutingChange::Removal(key))
    }

    /// The size of the update that led to this version.
    pub(crate) fn last_step_bytes(&self) -> usize {
        self.steps.last().map_or(0, |(_, size, _)| *size)
    }

    /// An update that leads to this version.
    pub const fn step(&self, content: StepContent<C>) -> RoutingStep<C> {
        RoutingStep { content, digest: self.digest.to_be_bytes(), book_number: self.book_number }
    }

    /// Returns the updates that lead to this version, and moves the position there.
    pub fn steps_from(&self, position: &mut RoutingPosition) -> Vec<RoutingStep<C>> {
        let from = mem::replace(position, RoutingPosition::Version(self.number));
        let behind = match &from {
            RoutingPosition::Version(number) => self.number.checked_sub(*number),
            RoutingPosition::Digest(digest) => {
                let earlier = self.steps.iter().rev().map(|(before, ..)| *before);
                iter::once(self.digest).chain(earlier).position(|known| *digest == known.to_be_bytes())
            }
        };
        let Some(first) = behind.and_then(|behind| self.steps.len().checked_sub(behind)) else {
            return vec![self.step(StepContent::Entries(Selection::Everything))];
        };
        let mut steps: Vec<_> = (first..self.steps.len()).map(|index| self.steps[index].2.clone()).collect();
        if matches!(from, RoutingPosition::Digest(_)) {
            // The digest does not cover the source addresses.
            steps.push(self.step(StepContent::Entries(Selection::NodeLocations)));
        }
        steps
    }

    pub fn pack(&self, selection: Selection) -> C::Packed {
        let wanted = self.entries.iter().filter(|(key, _)| {
            selection == Selection::Everything || matches!(key, RoutingKey::Network(NetworkKey::Node(_)))
        });
        C::pack(wanted.map(|(_, (_, change))| change).collect())
    }
}

impl<C: RoutingCodec> RoutingStep<C> {
    /// Whether the update replaces everything that the agent has.
    pub const fn is_full(&self) -> bool {
        matches!(self.content, StepContent::Entries(Selection::Everything))
    }
}
