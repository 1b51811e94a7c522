//! Compresses the content of a [`v1::RoutingUpdate`], splits it into parts, and reverses both.
//!
//! Invariant: large parts share the memory of the packed changes, so a session that queues them copies little.

mod patch;

use std::{
    collections::{BTreeSet, HashMap},
    io::Read as _,
    mem,
};

use flate2::{Compress, Compression, FlushCompress, read::DeflateDecoder};
use prost::{Message as _, bytes::Bytes};
use skein_common::routed::Shard;

use crate::{
    InvalidMessage,
    v1::{self, network_entry::Entry},
};

/// Other messages of a session can be sent between two parts.
pub const PART_BYTES: usize = 32 * 1024;
/// Below this size, setting up the compressor costs more than it saves.
const COMPRESS_FROM: usize = 256;
/// Smaller pieces are copied into one message.
const SHARE_FROM: usize = 1024;
/// The end of the empty block with which a compressor flushes its output to a byte boundary.
const FLUSHED: [u8; 4] = [0, 0, 0xff, 0xff];
/// An empty block that ends the stream (RFC 1951, 3.2.6).
const FINAL_BLOCK: [u8; 2] = [3, 0];

/// Encoded [`v1::RoutingChanges`], as DEFLATE blocks that others can follow. Cheap to clone; the default changes nothing.
#[derive(Debug, Clone, Default)]
pub struct PackedChanges {
    bytes: Bytes,
}

impl PackedChanges {
    #[must_use]
    pub fn new(encoded: Vec<u8>) -> Self {
        let smaller = (encoded.len() >= COMPRESS_FROM).then(|| compressed_blocks(&encoded)).flatten();
        Self { bytes: smaller.unwrap_or_else(|| stored_blocks(&encoded)).into_boxed_slice().into() }
    }

    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the messages for one node.
    #[must_use]
    pub fn into_parts(self, header: v1::EndpointsUpdate, digest: Bytes) -> Vec<v1::RoutingUpdate> {
        Self::join_into_parts(vec![self], header, digest)
    }

    /// Returns the messages of one update that consists of all these changes.
    #[must_use]
    pub fn join_into_parts(
        all: Vec<Self>,
        header: v1::EndpointsUpdate,
        digest: Bytes,
    ) -> Vec<v1::RoutingUpdate> {
        let compressed = all.iter().any(|changes| changes.size() > 0);
        let (mut pieces, mut copied) = (Vec::<Bytes>::new(), Vec::new());
        for Self { mut bytes } in all {
            if !copied.is_empty() && (bytes.len() >= SHARE_FROM || copied.len() + 2 * SHARE_FROM > PART_BYTES)
            {
                pieces.push(mem::take(&mut copied).into());
            }
            while bytes.len() >= SHARE_FROM {
                pieces.push(bytes.split_to(bytes.len().min(PART_BYTES)));
            }
            copied.extend_from_slice(&bytes);
        }
        if compressed {
            copied.extend(FINAL_BLOCK);
        }
        let last = v1::RoutingUpdate {
            part: copied.into(),
            header: Some(header),
            compressed,
            digest,
            ..Default::default()
        };
        pieces
            .into_iter()
            .map(|part| v1::RoutingUpdate { part, ..Default::default() })
            .chain([last])
            .collect()
    }
}

/// `None` = the result would not be smaller.
fn compressed_blocks(content: &[u8]) -> Option<Vec<u8>> {
    let (mut compressor, mut blocks) =
        (Compress::new(Compression::new(6), false), Vec::with_capacity(content.len()));
    compressor.compress_vec(content, &mut blocks, FlushCompress::Sync).ok()?;
    let is_complete = compressor.total_in() == content.len() as u64 && blocks.ends_with(&FLUSHED);
    (is_complete && blocks.len() < content.len()).then_some(blocks)
}

/// Blocks without compression (RFC 1951, 3.2.4).
fn stored_blocks(content: &[u8]) -> Vec<u8> {
    let mut blocks = Vec::new();
    for block in content.chunks(u16::MAX.into()) {
        let length = u16::try_from(block.len()).unwrap_or(u16::MAX);
        blocks.push(0);
        blocks.extend([length.to_le_bytes(), (!length).to_le_bytes()].as_flattened());
        blocks.extend_from_slice(block);
    }
    blocks
}

/// Reassembles the updates of one session.
#[derive(Debug, Default)]
pub struct RoutingJoiner(Vec<u8>);

impl RoutingJoiner {
    /// Returns the whole update when this was its last part.
    pub fn take(&mut self, update: v1::RoutingUpdate) -> Option<v1::RoutingUpdate> {
        self.0.extend_from_slice(&update.part);
        update.header.as_ref()?;
        Some(v1::RoutingUpdate { part: mem::take(&mut self.0).into(), ..update })
    }
}

impl v1::RoutingUpdate {
    /// Updates the checksums for the agent's next Hello.
    pub fn update_shard_sums(&self, sums: &mut HashMap<u32, u64>) {
        // A full update and the first one of a session have all checksums.
        if self.header.as_ref().is_some_and(|header| header.from_generation.unwrap_or(0) == 0) {
            sums.clear();
        }
        sums.extend(&self.shard_sums);
    }
}

/// Decodes the updates that one agent receives. It outlasts sessions, because patches refer to earlier updates.
#[derive(Debug, Default)]
pub struct RoutingDecoder {
    /// By ID. They stay encoded, which takes a fraction of the memory.
    services: HashMap<String, Bytes>,
    pub shard_sums: HashMap<u32, u64>,
}

impl RoutingDecoder {
    /// # Errors
    /// When this is not a whole update, or its content is corrupt. The next update must then be a full one.
    pub fn unpack(
        &mut self,
        update: &v1::RoutingUpdate,
    ) -> Result<(v1::NetworkUpdate, v1::EndpointsUpdate), InvalidMessage> {
        let header = update.header.clone().ok_or(InvalidMessage::Missing { field: "header" })?;
        let mut inflated = Vec::new();
        if update.compressed {
            let read = DeflateDecoder::new(&update.part[..]).read_to_end(&mut inflated);
            read.map_err(|error| InvalidMessage::invalid("part", error))?;
        }
        let changes =
            v1::RoutingChanges::decode(if update.compressed { inflated.into() } else { update.part.clone() });
        let v1::RoutingChanges { entries, mut services, mut removals, patches } =
            changes.map_err(|error| InvalidMessage::invalid("part", error))?;
        let network = v1::NetworkUpdate { complete: header.from_generation.is_none(), entries, more: false };
        if network.complete {
            self.services.clear();
        }
        update.update_shard_sums(&mut self.shard_sums);
        removals.extend(self.removed_with_shards(&network, &services));
        for id in &removals {
            self.services.remove(id);
        }
        for patch in patches {
            let misfit = || InvalidMessage::invalid("patches", "does not fit the previous endpoints");
            services.push(self.complete(patch).ok_or_else(misfit)?);
        }
        self.services.extend(services.iter().map(|one| (one.service_id.clone(), one.encode_to_vec().into())));
        Ok((network, v1::EndpointsUpdate { services, removals, ..header }))
    }

    fn removed_with_shards(&self, network: &v1::NetworkUpdate, kept: &[v1::ServiceEndpoints]) -> Vec<String> {
        let shards = BTreeSet::from_iter(network.entries.iter().filter_map(|entry| match entry.entry {
            Some(Entry::RemovedShard(number)) => number.try_into().ok().map(Shard),
            _ => None,
        }));
        if shards.is_empty() {
            return Vec::new();
        }
        let kept = BTreeSet::from_iter(kept.iter().map(|service| &service.service_id));
        let others = self.services.keys().filter(|id| !kept.contains(id));
        others
            .filter(|id| id.parse().is_ok_and(|id| shards.contains(&Shard::of_service(id))))
            .cloned()
            .collect()
    }

    fn complete(&self, patch: v1::EndpointsPatch) -> Option<v1::ServiceEndpoints> {
        let before = self.services.get(&patch.service.as_ref()?.service_id)?.clone();
        patch.apply(&v1::ServiceEndpoints::decode(before).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use skein_common::random::mix;

    use super::*;

    #[test]
    fn updates_of_any_size_arrive_whole() {
        let mut joiner = RoutingJoiner::default();
        for (count, is_split) in [(0, false), (10_000, true), (3, false), (1_000, false)] {
            let removals: Vec<_> = (0..count).map(|number| mix(number).to_string()).collect();
            let changes = v1::RoutingChanges { removals: removals.clone(), ..Default::default() };
            let parts =
                PackedChanges::new(changes.encode_to_vec()).into_parts(Default::default(), Bytes::new());
            assert!(parts.iter().all(|part| part.part.len() <= PART_BYTES));
            assert_eq!(parts.len() > 2, is_split);
            let whole: Vec<_> = parts.into_iter().filter_map(|part| joiner.take(part)).collect();
            assert_eq!(
                (whole.len(), RoutingDecoder::default().unpack(&whole[0]).unwrap().1.removals),
                (1, removals)
            );
        }
    }

    #[test]
    fn changes_that_are_packed_separately_form_one_update() {
        // The last one cannot be compressed, and needs several stored blocks.
        let noise = |count| Bytes::from_iter((0..count).flat_map(|number| mix(number).to_be_bytes()));
        let pieces = [noise(1), "text".repeat(100_000).into(), Bytes::new(), noise(2), noise(20_000)];
        let packed = pieces.iter().map(|piece| PackedChanges::new(piece.to_vec())).collect();
        let parts = PackedChanges::join_into_parts(packed, Default::default(), Bytes::new());
        let mut joiner = RoutingJoiner::default();
        let whole = parts.into_iter().find_map(|part| joiner.take(part)).unwrap();
        let mut inflated = Vec::new();
        DeflateDecoder::new(&whole.part[..]).read_to_end(&mut inflated).unwrap();
        assert!(inflated == pieces.concat() && whole.part.len() < 170_000);
    }

    proptest! {
        #[test]
        fn corrupt_content_never_panics(part: Vec<u8>, compressed: bool) {
            let header = Some(v1::EndpointsUpdate::default());
            let update = v1::RoutingUpdate { part: part.into(), header, compressed, ..Default::default() };
            drop(RoutingDecoder::default().unpack(&update));
        }
    }
}
