//! The wire format of the routing log.
//!
//! Invariant: each change is a [`v1::RoutingChanges`] of its own. Concatenating such messages merges them, so nothing is
//! encoded again for an update or for a node.

use std::{collections::HashMap, sync::OnceLock};

use bytes::Bytes;
use prost::Message as _;
use skein_common::routed::{NetworkUpdate, Shard, ShardSums};
use skein_master_leader::routing_log::{RoutingChange, RoutingCodec, RoutingKey, RoutingStep, TopicChanges};
use skein_proto::{routing::PackedChanges, v1};
use skein_security::crypto;
use tokio::sync::{OnceCell, Semaphore};

use crate::blocking;

/// A version can change hundreds of topics. A thread for each would take the CPU from Raft and the heartbeats.
static PACKING_THREADS: Semaphore = Semaphore::const_new(2);

#[derive(Debug, Clone, Default)]
pub struct WireRouting;

#[derive(Debug, Default)]
pub struct PackingCache {
    packed: OnceLock<PackedChanges>,
    /// Lets sessions wait for `packed` without a thread.
    job: OnceCell<()>,
}

impl RoutingCodec for WireRouting {
    type Change = Bytes;
    type Packed = PackedChanges;
    type Cache = PackingCache;

    fn encode(change: RoutingChange) -> Bytes {
        let (mut wire, mut network) = (v1::RoutingChanges::default(), NetworkUpdate::default());
        match change {
            RoutingChange::Network(entry) => network.entries = vec![entry],
            RoutingChange::Removal(RoutingKey::Network(key)) => network.removals = vec![key],
            RoutingChange::Endpoints(service) => wire.services = vec![(&service).into()],
            RoutingChange::Removal(RoutingKey::Endpoints(service)) => {
                wire.removals = vec![service.to_string()];
            }
        }
        wire.entries = v1::NetworkUpdate::from(&network).entries;
        wire.encode_to_vec().into()
    }

    fn patch(before: &Bytes, after: &Bytes) -> Option<Bytes> {
        let decode = |change: &Bytes| v1::RoutingChanges::decode(change.clone()).ok()?.services.pop();
        let patches = vec![v1::EndpointsPatch::between(&decode(before)?, decode(after)?)];
        Some(v1::RoutingChanges { patches, ..Default::default() }.encode_to_vec().into())
    }

    /// Half of a SHA-256 digest.
    fn hash(change: &Bytes) -> u128 {
        crypto::digest(change).0.first_chunk().copied().map_or(0, u128::from_be_bytes)
    }

    fn pack(changes: Vec<Bytes>) -> PackedChanges {
        PackedChanges::new(changes.concat())
    }

    fn size(packed: &PackedChanges) -> usize {
        packed.size()
    }
}

/// Returns the messages of an update. The changes of each topic are packed once for all sessions.
pub(super) async fn parts(
    header: v1::EndpointsUpdate,
    step: RoutingStep<WireRouting>,
) -> Vec<v1::RoutingUpdate> {
    for (index, changes) in step.changes.iter().enumerate() {
        if changes.cache.packed.get().is_none() {
            // One job packs all the rest, because each return to a busy runtime waits behind thousands of sessions.
            let rest = step.changes[index..].to_vec();
            let job = || async move {
                let _thread = PACKING_THREADS.acquire().await;
                blocking::run(move || rest.iter().for_each(|changes| drop(pack_once(changes)))).await;
            };
            changes.cache.job.get_or_init(job).await;
        }
    }
    let packed = step.changes.iter().map(|changes| pack_once(changes)).collect();
    let mut parts = PackedChanges::join_into_parts(packed, header, step.digest.into());
    if let Some(last) = parts.last_mut() {
        last.shard_sums = step.shard_sums.into_iter().map(|(shard, sum)| (shard.0.into(), sum)).collect();
    }
    parts
}

fn pack_once(changes: &TopicChanges<WireRouting>) -> PackedChanges {
    changes.cache.packed.get_or_init(|| changes.pack()).clone()
}

pub(super) fn shard_sums(wire: &HashMap<u32, u64>) -> ShardSums {
    wire.iter().filter_map(|(number, sum)| Some((Shard((*number).try_into().ok()?), *sum))).collect()
}

#[cfg(test)]
mod tests;
