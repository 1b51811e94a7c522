//! Chooses the command that rolls back a single service without relaxing its access rules.
//!
//! Invariant: masters of version 0.7 can only revert the rules too, so their command is used only if that relaxes none.

use skein_common::{
    ServiceId,
    service::{Generation, ServiceSpec, rollout::RolloutControl},
};
use skein_master_state::{
    ClusterState, FeatureLevel,
    command::{RolloutStep, RolloutVerdict},
};

/// The command for a user's request.
#[must_use]
pub fn control(state: &ClusterState, id: ServiceId, requested: RolloutControl) -> RolloutControl {
    let RolloutControl::Undo { to } = requested else { return requested };
    let target = to.or_else(|| state.service_rollback_target(state.service(id)?));
    if state.level() >= FeatureLevel::EIGHTH || relaxes_rules(state, id, target) {
        RolloutControl::Revert { to }
    } else {
        requested
    }
}

/// The verdict to propose for the planner's conclusion.
pub(crate) fn verdict(state: &ClusterState, step: RolloutStep) -> RolloutStep {
    if step.verdict != RolloutVerdict::RollBack {
        return step;
    }
    if state.level() >= FeatureLevel::EIGHTH {
        return RolloutStep { verdict: RolloutVerdict::Revert, ..step };
    }
    let target = state.service(step.service).and_then(|service| Some(service.rollout.as_ref()?.from));
    if !relaxes_rules(state, step.service, target) {
        return step;
    }
    let reason =
        format!("{}; until all masters are upgraded, a rollback would relax its access rules", step.reason);
    RolloutStep { verdict: RolloutVerdict::Pause, reason, ..step }
}

fn relaxes_rules(state: &ClusterState, id: ServiceId, target: Option<Generation>) -> bool {
    let specs = state.service(id).zip(target.and_then(|target| state.spec(id, target)));
    specs.is_some_and(|(service, earlier)| {
        !ServiceSpec::clone(earlier).keep_access_rules(&service.spec).is_empty()
    })
}
