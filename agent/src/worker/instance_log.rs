//! Logs the events that matter to users: an instance became ready, is restarting, or terminated.
//!
//! Invariant: each event is logged once. Intermediate steps are not logged.

use std::collections::BTreeMap;

use skein_agent_core::NodeState;
use skein_common::{
    InstanceId,
    instance::{AttemptProgress, InstancePhase, ObservedState, ReportedStatus},
};

#[derive(Debug, Default)]
pub(super) struct InstanceLog {
    /// The last logged state of each instance: attempt, phase, readiness and message.
    said: BTreeMap<InstanceId, (u32, InstancePhase, bool, String)>,
}

impl InstanceLog {
    /// Marks the checkpoint's instances as logged, because a previous agent run has already logged them.
    pub(super) fn remember(&mut self, state: &NodeState) {
        for instance in state.held() {
            if let Some(ReportedStatus::Observed(observed)) = state.status_report(instance) {
                let AttemptProgress { attempt, phase } = observed.progress;
                let serves = observed.is_ready();
                self.said.insert(instance, (attempt, phase, serves, observed.message));
            }
        }
        if !self.said.is_empty() {
            tracing::info!(instances = self.said.len(), "instances restored from the checkpoint");
        }
    }

    pub(super) fn note(&mut self, state: &NodeState, changed: &[InstanceId]) {
        for instance in changed {
            match state.status_report(*instance) {
                Some(ReportedStatus::Observed(observed)) => self.observe(state, *instance, observed),
                Some(ReportedStatus::Gone) | None => {
                    if self.said.remove(instance).is_some() {
                        tracing::info!(%instance, "instance removed");
                    }
                }
            }
        }
    }

    fn observe(&mut self, state: &NodeState, instance: InstanceId, observed: ObservedState) {
        let phase = observed.progress.phase;
        let attempt = observed.progress.attempt;
        let before = self.said.get(&instance);
        let is_restart = before.is_none_or(|(known, ..)| *known < attempt);
        let what = match phase {
            InstancePhase::Ready if !observed.is_ready() => "not ready",
            InstancePhase::Ready => "ready",
            InstancePhase::Stopped => "stopped",
            InstancePhase::Failed => "failed",
            InstancePhase::Rejected => "rejected",
            InstancePhase::Pulling if !observed.message.is_empty() => "waiting for its image",
            _ if attempt > 1 && is_restart => "restarting",
            _ => return,
        };
        let says = (attempt, phase, observed.is_ready(), observed.message);
        if before == Some(&says) {
            return;
        }
        let service = state.assignments().get(instance).map(|assignment| assignment.service_name.as_str());
        let cause = Some(says.3.as_str()).filter(|cause| !cause.is_empty());
        tracing::info!(%instance, service, attempt, cause, "instance {what}");
        self.said.insert(instance, says);
    }
}
