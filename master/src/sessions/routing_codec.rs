//! The wire format of the routing log.
//!
//! Invariant: each change is a [`v1::RoutingChanges`] of its own. Concatenating such messages merges them, so nothing is
//! encoded again for an update or for a node.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use skein_common::{endpoint::ServiceEndpoints, routed::NetworkUpdate};
use skein_master_leader::routing_log::{
    RoutingChange, RoutingCodec, RoutingKey, RoutingVersion, Selection, StepContent,
};
use skein_proto::{routing::PackedChanges, v1};
use skein_security::crypto;
use tokio::sync::OnceCell;

use crate::blocking;

#[derive(Debug, Clone, Default)]
pub struct WireRouting;

impl RoutingCodec for WireRouting {
    type Change = Bytes;
    type Packed = PackedChanges;
    type Cache = [OnceCell<PackedChanges>; 2];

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

    fn patch(before: &Bytes, after: &ServiceEndpoints) -> Option<Bytes> {
        let before = v1::RoutingChanges::decode(before.clone()).ok()?.services.pop()?;
        let patches = vec![v1::EndpointsPatch::between(&before, after.into())];
        Some(v1::RoutingChanges { patches, ..Default::default() }.encode_to_vec().into())
    }

    /// Half of a SHA-256 digest.
    fn hash(change: &Bytes) -> u128 {
        crypto::digest(change).0.first_chunk().copied().map_or(0, u128::from_be_bytes)
    }

    fn pack(changes: Vec<&Bytes>) -> PackedChanges {
        PackedChanges::new(changes.into_iter().map(|bytes| &bytes[..]).collect::<Vec<_>>().concat())
    }

    fn size(packed: &PackedChanges) -> usize {
        packed.size()
    }
}

/// Packs the entries of a version once for all sessions.
pub(super) async fn packed(
    version: &Arc<RoutingVersion<WireRouting>>,
    content: StepContent<WireRouting>,
) -> PackedChanges {
    match content {
        StepContent::Packed(changes) => changes,
        StepContent::Entries(selection) => {
            let (cache, version) =
                (&version.cache[usize::from(selection == Selection::Everything)], version.clone());
            cache.get_or_init(|| blocking::run(move || version.pack(selection))).await.clone()
        }
    }
}

#[cfg(test)]
mod tests;
