//! Decides when a service is ready for the routes and published ports that a deployment has moved to it.
//!
//! Invariant: until then, the planner neither updates, scales down nor deletes the service that still serves them.

use skein_master_state::{state::Service, workloads::handovers::HandoverStep};

use super::{draft::PlanDraft, readiness};

/// Completes the handovers to a service once all its instances have been ready for `monitor`. A container without a
/// health check is ready before it can serve, and a faulty one before it exits.
pub(super) fn advance(draft: &mut PlanDraft<'_>, service: &Service) {
    let state = draft.state;
    if state.handovers_to(service.id).next().is_none()
        || readiness::for_deployment(state, service).obstacle.is_some()
    {
        return;
    }
    match readiness::ready_since(state, service).map(|since| since + service.spec.update.monitoring_period())
    {
        Some(until) if until > draft.now => draft.wake(until),
        _ => draft.complete_handovers(HandoverStep { service: service.id, generation: service.generation }),
    }
}
