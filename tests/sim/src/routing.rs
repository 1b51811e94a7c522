//! Sends the changes of the routing log as values. The master's tests cover the wire format.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use skein_common::{endpoint::EndpointsUpdate, routed::NetworkUpdate};
use skein_master_leader::routing_log::{RoutingChange, RoutingCodec, RoutingKey, RoutingStep};

#[derive(Debug, Clone, Default)]
pub struct PlainRouting;

impl RoutingCodec for PlainRouting {
    type Change = Arc<RoutingChange>;
    type Packed = Vec<Arc<RoutingChange>>;
    type Cache = ();
    /// The log is short, so that some agents need a full update.
    const MAX_VERSIONS: usize = 8;

    fn encode(change: RoutingChange) -> Self::Change {
        Arc::new(change)
    }

    fn patch(_: &Self::Change, _: &Self::Change) -> Option<Self::Change> {
        None
    }

    fn hash(change: &Self::Change) -> u128 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(format!("{change:?}")).into()
    }

    fn pack(changes: Vec<Self::Change>) -> Self::Packed {
        changes
    }

    fn size(packed: &Self::Packed) -> usize {
        packed.len() * 32
    }
}

impl PlainRouting {
    /// Returns the content of an update. `endpoints` is its header.
    #[must_use]
    pub fn unpack(
        mut endpoints: EndpointsUpdate,
        step: &RoutingStep<Self>,
    ) -> (NetworkUpdate, EndpointsUpdate) {
        let mut network = NetworkUpdate { complete: step.is_full, ..NetworkUpdate::default() };
        for change in step.changes.iter().flat_map(|changes| changes.pack()) {
            match Arc::unwrap_or_clone(change) {
                RoutingChange::Network(entry) => network.entries.push(entry),
                RoutingChange::Endpoints(service) => endpoints.services.push(service),
                RoutingChange::Removal(RoutingKey::Network(key)) => network.removals.push(key),
                RoutingChange::Removal(RoutingKey::Endpoints(service)) => endpoints.removals.push(service),
            }
        }
        (network, endpoints)
    }
}
