//! Decides which instances wait for a node with enough measured memory: extra replicas, and moves that Skein chooses.
//!
//! Invariant: a service's first instance never waits for that, nor does the replacement after a failure, an update, a
//! user's drain or the removal of a node. An instance that an update is about to stop does not count as the first.

use skein_common::{
    ServiceId,
    instance::{Instance, Slot},
    service::rollout::RolloutPhase,
};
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
        let mut placed = state.instances_of(service).filter(|one| one.is_live() && one.node.is_some());
        // Once the only instance has stopped, the next one is placed anyway. Waiting for that would only add an outage.
        let has_instance =
            placed.next().is_some_and(|first| placed.next().is_some() || !is_about_to_stop(state, first));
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

/// Whether a running update stops the instance before its successor starts.
fn is_about_to_stop(state: &ClusterState, instance: &Instance) -> bool {
    state.service(instance.service).is_some_and(|service| {
        service.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Running)
            && !service.is_waiting()
            && service.held_generation().is_none()
            && !service.spec.starts_first()
            && !state.is_current(instance)
    })
}
