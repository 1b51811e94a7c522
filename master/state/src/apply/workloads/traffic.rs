//! Stores what the traffic has shown about a release.
//!
//! Invariant: only the planner takes the failure action. For a late rollback, the rollout is therefore reopened.

use skein_common::{
    event::{EventReason, EventSeverity},
    service::{
        rollout::{Rollout, RolloutPhase},
        traffic::TrafficVerdict,
    },
};

use super::early_success;
use crate::{apply::ApplyContext, command::TrafficStep, state::Service};

pub(in crate::apply) fn judge(step: &mut ApplyContext<'_>, judged: &TrafficStep) {
    let Some(service) = step.state.service(judged.service).filter(|one| !one.deleting).cloned() else {
        return;
    };
    let Some(rollout) = service.rollout.clone().filter(|one| one.since == judged.since) else { return };
    let (judgment, is_late) = (judged.judgment, !rollout.is_in_progress());
    let mut rollout = Rollout { traffic: Some(Box::new(judgment)), ..rollout };
    if is_late && judged.reopens {
        early_success::withdraw_late(step, &service, &judgment.to_string());
        (rollout.phase, rollout.changed_at) = (RolloutPhase::Running, step.state.time);
    }
    let service = Service { rollout: Some(rollout), ..Service::clone(&service) };
    step.put_service(service.clone());
    // The failure action of a rollout in progress has its own event.
    if judgment.verdict == TrafficVerdict::Degraded || (judgment.verdict == TrafficVerdict::Failed && is_late)
    {
        let message =
            format!("generation {} of {} is failing: {judgment}", service.generation, service.spec.name);
        step.service_event(EventSeverity::Warning, EventReason::RolloutFailing, &service, message);
    }
}
