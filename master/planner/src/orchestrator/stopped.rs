//! Plans for a service that a user has stopped.
//!
//! See `apply/workloads/stops.rs` in `master/state` for the order in which services stop.

use skein_common::service::rollout::RolloutPhase;
use skein_master_state::{
    command::{RolloutStep, RolloutVerdict},
    state::{Service, completions::may_be_one_shot},
    workloads::lifecycle::StopPhase,
};

use super::{
    draft::PlanDraft,
    history,
    slots::{ServiceSlots, SlotHolder},
};

const REASON: &str = "the service was stopped";

pub(super) fn advance<'a>(draft: &mut PlanDraft<'a>, service: &'a Service, phase: StopPhase) {
    let mut slots = ServiceSlots::of(draft, service);
    for instance in slots.live().filter(|one| phase > StopPhase::Queued || one.node.is_none()) {
        draft.evict(&instance, REASON.to_owned());
    }
    // Only results survive a stop. A start gives every other slot a new instance, without a backoff.
    for (slot, hold) in slots.held().collect::<Vec<_>>() {
        let is_reset = match hold {
            SlotHolder::Failed(_) => true,
            SlotHolder::Completed(_) => !may_be_one_shot(&service.spec),
            _ => false,
        };
        if is_reset && service.job.is_none() {
            slots.retire(draft, slot, REASON);
        }
    }
    history::trim(draft, &slots);
    // No instance is left to replace, as in a service without replicas.
    let is_rolling = service.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Running);
    let is_held = service.pending_steps().is_some() || service.held_generation().is_some();
    if is_rolling && phase == StopPhase::Stopped && !is_held {
        let (verdict, reason) = (RolloutVerdict::Complete, String::new());
        draft.conclude(RolloutStep { service: service.id, generation: service.generation, verdict, reason });
    }
}
