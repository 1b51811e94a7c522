//! Decides which instances wait for a node with enough measured memory: extra replicas, and moves that Skein chooses.
//!
//! Invariant: a service's first instance never waits for that, nor does the replacement after a failure, an update or
//! a user's drain.

use skein_common::{
    ServiceId,
    instance::{DesiredState, Slot},
};
use skein_master_state::ClusterState;

use crate::disruption::Purpose;

/// Assesses the pending instances of one service, in the order in which they are placed.
pub(super) struct OptionalWork<'a> {
    state: &'a ClusterState,
    service: ServiceId,
    has_instance: bool,
}

impl<'a> OptionalWork<'a> {
    pub(super) fn of(state: &'a ClusterState, service: ServiceId) -> Self {
        let has_instance = state.instances_of(service).any(|one| one.is_live() && one.node.is_some());
        Self { state, service, has_instance }
    }

    /// The memory that the slot's next instance requires; 0 = it is placed regardless of measured memory.
    pub(super) fn required_memory(&mut self, slot: Slot, is_move: bool) -> u64 {
        let Self { state, service, .. } = *self;
        let measured = state.measured_size(service, slot).memory_bytes;
        if !std::mem::replace(&mut self.has_instance, true) || measured == 0 || matches!(slot, Slot::Node(_))
        {
            return 0;
        }
        let placed = state.instances_in(service, slot).filter(|one| one.node.is_some());
        let is_optional = placed.max_by_key(|one| (one.is_live(), one.created_revision)).is_none_or(|last| {
            let drain = last.node.and_then(|node| Purpose::of_drain(state, state.node(node)?));
            let was_scaled_down = last.desired == DesiredState::Remove && !last.lost;
            was_scaled_down || drain.is_some_and(|purpose| purpose != Purpose::Reclamation)
        });
        if is_move || is_optional { measured } else { 0 }
    }
}
