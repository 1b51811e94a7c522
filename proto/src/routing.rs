//! Compresses the content of a [`v1::RoutingUpdate`], splits it into parts, and reverses both.
//!
//! Invariant: parts share the memory of the packed changes, so a session that queues them copies nothing.

mod patch;

use std::{
    collections::HashMap,
    io::{Read as _, Write as _},
    mem,
};

use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use prost::{Message as _, bytes::Bytes};

use crate::{InvalidMessage, v1};

/// Other messages of a session can be sent between two parts.
pub const PART_BYTES: usize = 32 * 1024;
/// Below this size, setting up the compressor costs more than it saves.
const COMPRESS_FROM: usize = 1024;

/// Encoded [`v1::RoutingChanges`]. Cheap to clone; the default changes nothing.
#[derive(Debug, Clone, Default)]
pub struct PackedChanges {
    bytes: Bytes,
    compressed: bool,
}

impl PackedChanges {
    #[must_use]
    pub fn new(encoded: Vec<u8>) -> Self {
        let compress = || {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(6));
            encoder.write_all(&encoded).and_then(|()| encoder.finish()).ok()
        };
        let smaller = (encoded.len() >= COMPRESS_FROM).then(compress).flatten();
        Self { compressed: smaller.is_some(), bytes: smaller.unwrap_or(encoded).into_boxed_slice().into() }
    }

    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the messages for one node.
    #[must_use]
    pub fn into_parts(self, header: v1::EndpointsUpdate, digest: Bytes) -> Vec<v1::RoutingUpdate> {
        let (Self { mut bytes, compressed }, mut parts) = (self, Vec::new());
        while bytes.len() > PART_BYTES {
            parts.push(v1::RoutingUpdate { part: bytes.split_to(PART_BYTES), ..Default::default() });
        }
        parts.push(v1::RoutingUpdate { part: bytes, header: Some(header), compressed, digest });
        parts
    }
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

/// Decodes the updates that one agent receives. It outlasts sessions, because patches refer to earlier updates.
#[derive(Debug, Default)]
pub struct RoutingDecoder {
    /// By ID. They stay encoded, which takes a fraction of the memory.
    services: HashMap<String, Bytes>,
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
        let v1::RoutingChanges { entries, mut services, removals, patches } =
            changes.map_err(|error| InvalidMessage::invalid("part", error))?;
        let network = v1::NetworkUpdate { complete: header.from_generation.is_none(), entries, more: false };
        if network.complete {
            self.services.clear();
        }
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
            assert_eq!(parts.len() > 1, is_split);
            let whole: Vec<_> = parts.into_iter().filter_map(|part| joiner.take(part)).collect();
            assert_eq!(
                (whole.len(), RoutingDecoder::default().unpack(&whole[0]).unwrap().1.removals),
                (1, removals)
            );
        }
    }

    proptest! {
        #[test]
        fn corrupt_content_never_panics(part: Vec<u8>, compressed: bool) {
            let header = Some(v1::EndpointsUpdate::default());
            let update = v1::RoutingUpdate { part: part.into(), header, compressed, digest: Bytes::new() };
            drop(RoutingDecoder::default().unpack(&update));
        }
    }
}
