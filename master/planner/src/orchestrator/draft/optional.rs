//! Decides which instances wait for a node with enough measured memory: extra replicas, and moves that Skein chooses.
//!
//! Invariant: a service's first instance never waits for that, nor does the replacement after a failure, an update, a
//! user's drain or the removal of a node.

use skein_common::{ServiceId, instance::Slot};
use skein_master_state::ClusterState;

use crate::disruption::Purpose;

/// Assesses the pending instances of one service, in the order in which they are placed.
pub(super) struct OptionalWork<'a> {
    state: &'a ClusterState,
    service: ServiceId,
    has_instance: bool,
    /// This many instances are replacements, although they have no predecessor.
    untraced: usize,
}

impl<'a> OptionalWork<'a> {
    pub(super) fn of(state: &'a ClusterState, service: ServiceId) -> Self {
        let has_instance = state.instances_of(service).any(|one| one.is_live() && one.node.is_some());
        Self { state, service, has_instance, untraced: state.untraced_replicas(service) }
    }

    /// The memory that the slot's next instance requires; 0 = it is placed regardless of measured memory.
    pub(super) fn required_memory(&mut self, slot: Slot, is_move: bool) -> u64 {
        let Self { state, service, untraced, .. } = *self;
        let is_first = !std::mem::replace(&mut self.has_instance, true);
        let measured = state.measured_size(service, slot).memory_bytes;
        if measured == 0 || matches!(slot, Slot::Node(_)) {
            return 0;
        }
        let is_optional = if let Some(last) = state.last_placed(service, slot) {
            let drain = last.node.and_then(|node| Purpose::of_drain(state, state.node(node)?));
            drain.is_some_and(|purpose| purpose != Purpose::Reclamation)
        } else {
            self.untraced = untraced.saturating_sub(1);
            untraced == 0
        };
        if !is_first && (is_move || is_optional) { measured } else { 0 }
    }
}
