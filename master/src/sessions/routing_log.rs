//! The network view and the endpoints, which all nodes need, as a log of updates that are encoded once.
//!
//! Invariant: a digest depends only on what the replicated state determines. An agent that is up to date can therefore
//! continue with a new leader without receiving everything again.
//!
//! The dispatcher appends to the log. See `routing` for its readers.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, Vector};
use parking_lot::Mutex;
use prost::Message as _;
use skein_common::{
    Revision, ServiceId,
    endpoint::EndpointsUpdate,
    routed::{NetworkEntry, NetworkKey, NetworkUpdate},
};
use skein_proto::{
    routing::PackedChanges,
    v1::{self, network_entry::Entry},
};
use skein_security::crypto;
use tokio::sync::{Notify, OnceCell};

use crate::blocking;

/// An agent that is further behind than either limit receives a full update.
const MAX_STEPS: usize = 256;
const MAX_STEP_BYTES: usize = 16 << 20;

#[derive(Debug, Default)]
pub struct RoutingLog {
    latest: Mutex<Option<(Revision, Arc<RoutingVersion>)>>,
    /// Notifies the dispatcher that the network view has changed without a command.
    pub(super) outdated: Notify,
}

impl RoutingLog {
    /// The latest version, and the revision up to which it has all changes; `None` during a recovery.
    pub(super) fn latest(&self) -> Option<(Revision, Arc<RoutingVersion>)> {
        self.latest.lock().clone()
    }

    pub(super) fn publish(&self, revision: Revision, version: Arc<RoutingVersion>) {
        *self.latest.lock() = Some((revision, version));
    }
}

/// What an agent has.
#[derive(Debug)]
pub(super) enum RoutingPosition {
    /// From an earlier session; empty = nothing.
    Digest(Vec<u8>),
    Version(usize),
}

/// One update.
#[derive(Debug, Clone)]
pub(super) struct RoutingStep {
    pub(super) changes: PackedChanges,
    pub(super) is_full: bool,
    /// The digest and the entry of the endpoint book that the update leads to.
    pub(super) digest: u128,
    pub(super) book_number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RoutingKey {
    Network(NetworkKey),
    Endpoints(ServiceId),
}

/// The content at one time, and the most recent updates that led to it.
#[derive(Debug, Default)]
pub(super) struct RoutingVersion {
    number: usize,
    book_number: u64,
    /// Each entry's hash, and its encoding as a [`v1::RoutingChanges`]. Concatenating such messages merges them.
    entries: OrdMap<RoutingKey, (u128, Bytes)>,
    /// The sum of the hashes.
    digest: u128,
    /// Oldest first, each with the digest that it applies to.
    steps: Vector<(u128, RoutingStep)>,
    everything: OnceCell<PackedChanges>,
    locations: OnceCell<PackedChanges>,
}

impl RoutingVersion {
    /// Returns the following version. The cost depends on the size of the updates.
    pub(super) fn next(
        &self,
        network: &NetworkUpdate,
        endpoints: Option<&EndpointsUpdate>,
        book_number: u64,
    ) -> Self {
        let (entries, steps) = (self.entries.clone(), self.steps.clone());
        let mut next = Self {
            number: self.number + 1,
            book_number,
            entries,
            digest: self.digest,
            steps,
            ..Self::default()
        };
        let mut encoded = Vec::new();
        next.write_network(network, &mut encoded);
        if let Some(endpoints) = endpoints {
            next.write_endpoints(endpoints, &mut encoded);
        }
        // No agent has the empty version that a leader starts with.
        if self.number > 0 {
            let step = RoutingStep { changes: PackedChanges::new(encoded), ..next.empty_step() };
            next.steps.push_back((self.digest, step));
        }
        while next.steps.len() > MAX_STEPS
            || next.steps.iter().map(|(_, step)| step.changes.size()).sum::<usize>() > MAX_STEP_BYTES
        {
            next.steps.pop_front();
        }
        next
    }

    fn write_network(&mut self, update: &NetworkUpdate, encoded: &mut Vec<u8>) {
        // On the wire, removals come first.
        let mut entries = v1::NetworkUpdate::from(update).entries;
        let changed = entries.split_off(update.removals.len());
        encoded.extend(v1::RoutingChanges { entries, ..Default::default() }.encode_to_vec());
        update.removals.iter().for_each(|key| self.remove(RoutingKey::Network(*key)));
        for (key, entry) in update.entries.iter().map(NetworkEntry::key).zip(changed) {
            let change = v1::RoutingChanges { entries: vec![entry], ..Default::default() };
            encoded.extend_from_slice(&self.insert(RoutingKey::Network(key), change));
        }
    }

    fn write_endpoints(&mut self, update: &EndpointsUpdate, encoded: &mut Vec<u8>) {
        let mut removed = update.removals.clone();
        if update.from.is_none() {
            // Agents apply the removals first.
            removed.extend(self.entries.keys().filter_map(|key| match key {
                RoutingKey::Endpoints(service) => Some(*service),
                RoutingKey::Network(_) => None,
            }));
        }
        removed.iter().for_each(|service| self.remove(RoutingKey::Endpoints(*service)));
        let removals = removed.iter().map(ToString::to_string).collect();
        encoded.extend(v1::RoutingChanges { removals, ..Default::default() }.encode_to_vec());
        for service in &update.services {
            let key = RoutingKey::Endpoints(service.service);
            let before = self
                .entries
                .get(&key)
                .and_then(|(_, bytes)| v1::RoutingChanges::decode(bytes.clone()).ok()?.services.pop());
            let whole =
                self.insert(key, v1::RoutingChanges { services: vec![service.into()], ..Default::default() });
            match before.map(|before| vec![v1::EndpointsPatch::between(&before, service.into())]) {
                Some(patches) => {
                    encoded.extend(v1::RoutingChanges { patches, ..Default::default() }.encode_to_vec());
                }
                None => encoded.extend_from_slice(&whole),
            }
        }
    }

    /// Returns the entry's encoding.
    fn insert(&mut self, key: RoutingKey, mut change: v1::RoutingChanges) -> Bytes {
        let bytes = Bytes::from(change.encode_to_vec());
        let hash = if let [v1::NetworkEntry { entry: Some(Entry::Node(node)) }] = &mut change.entries[..] {
            // Each leader observes the source addresses for itself.
            node.source = None;
            hash(&change.encode_to_vec())
        } else {
            hash(&bytes)
        };
        let replaced = self.entries.insert(key, (hash, bytes.clone())).map_or(0, |(hash, _)| hash);
        self.digest = self.digest.wrapping_sub(replaced).wrapping_add(hash);
        bytes
    }

    fn remove(&mut self, key: RoutingKey) {
        self.digest = self.digest.wrapping_sub(self.entries.remove(&key).map_or(0, |(hash, _)| hash));
    }

    /// The size of the update that led to this version.
    pub(super) fn last_step_bytes(&self) -> usize {
        self.steps.last().map_or(0, |(_, step)| step.changes.size())
    }

    pub(super) fn empty_step(&self) -> RoutingStep {
        let Self { digest, book_number, .. } = *self;
        RoutingStep { changes: PackedChanges::default(), is_full: false, digest, book_number }
    }

    /// Returns the updates that lead to this version, and moves the position there.
    pub(super) async fn steps_from(&self, position: &mut RoutingPosition) -> Vec<RoutingStep> {
        let from = std::mem::replace(position, RoutingPosition::Version(self.number));
        let behind = match &from {
            RoutingPosition::Version(number) => self.number.checked_sub(*number),
            RoutingPosition::Digest(digest) => {
                let earlier = self.steps.iter().rev().map(|(before, _)| *before);
                std::iter::once(self.digest).chain(earlier).position(|known| *digest == known.to_be_bytes())
            }
        };
        let Some(first) = behind.and_then(|behind| self.steps.len().checked_sub(behind)) else {
            let changes = self.pack(&self.everything, |_| true).await;
            return vec![RoutingStep { changes, is_full: true, ..self.empty_step() }];
        };
        let mut steps: Vec<_> = (first..self.steps.len()).map(|index| self.steps[index].1.clone()).collect();
        if matches!(from, RoutingPosition::Digest(_)) {
            // The digest does not cover the source addresses.
            let is_location = |key| matches!(key, RoutingKey::Network(NetworkKey::Node(_)));
            steps.push(RoutingStep {
                changes: self.pack(&self.locations, is_location).await,
                ..self.empty_step()
            });
        }
        steps
    }

    async fn pack(
        &self,
        cache: &OnceCell<PackedChanges>,
        is_wanted: fn(RoutingKey) -> bool,
    ) -> PackedChanges {
        let entries = self.entries.clone();
        let pack = move || {
            let wanted = entries.iter().filter(|(key, _)| is_wanted(**key));
            PackedChanges::new(wanted.map(|(_, (_, bytes))| &bytes[..]).collect::<Vec<_>>().concat())
        };
        cache.get_or_init(|| blocking::run(pack)).await.clone()
    }
}

/// Half of a SHA-256 digest.
fn hash(bytes: &[u8]) -> u128 {
    crypto::digest(bytes).0.first_chunk().copied().map_or(0, u128::from_be_bytes)
}

#[cfg(test)]
mod tests;
