//! Runs the `pre_start` steps of a new generation, one at a time, once the service's dependencies are satisfied.
//!
//! Invariant: a step starts only when no other step of the service has a container on a reachable node. A failed step
//! blocks its generation until a user retries it.
//!
//! See `apply/jobs/command_runs.rs` in `master/state` for how a service advances to its next step.

use skein_common::service::{COMMAND_RETENTION, FailureAction, rollout::Rollout};
use skein_master_state::{
    command::{JobVerdict, RolloutVerdict},
    state::{ClusterState, Service},
    workloads::command_runs::RunPurpose,
};

use super::{dependencies, draft::PlanDraft};

pub(super) fn advance(draft: &mut PlanDraft<'_>, service: &Service) {
    let state = draft.state;
    let next = service.next_step();
    let mut is_busy = false;
    for run in state.runs_of(service.id) {
        let (Some(RunPurpose::PreStart { generation, .. }), Some(job)) = (run.purpose, &run.job) else {
            continue;
        };
        is_busy |= state.instances_of(run.id).any(|one| one.occupies().is_some() && !one.lost);
        if run.deleting || run.purpose == next {
            continue;
        }
        let is_superseded = next.is_some() && generation != service.generation;
        match job.finished_at.map(|at| at + COMMAND_RETENTION) {
            Some(due) if due > draft.now && !is_superseded => draft.wake(due),
            Some(_) => draft.plan.expire.push(run.id),
            None => {
                is_busy = true;
                let reason = format!("canceled, because {} has changed", service.spec.name);
                draft.judge_job(run, job, JobVerdict::Fail, reason);
            }
        }
    }
    let Some(purpose) = next else { return };
    if let Some(reason) = failure(state, service) {
        if rolls_back(service) {
            draft.conclude(service.id, service.generation, RolloutVerdict::RollBack, reason);
        }
    } else if state.step_run(service).is_none()
        && !is_busy
        && !is_paused(service)
        && dependencies::missing(state, service).is_none()
    {
        draft.launch_step(service.id, purpose);
    }
}

fn is_paused(service: &Service) -> bool {
    service.rollout.as_ref().is_some_and(Rollout::is_waiting_for_user)
}

/// Whether a failed step causes a rollback.
pub(super) fn rolls_back(service: &Service) -> bool {
    service.failure_action() == FailureAction::Rollback
        && service.held_generation().is_some()
        && !is_paused(service)
}

/// Describes the step that the service is waiting for, and what delays it.
pub(super) fn progress(state: &ClusterState, service: &Service) -> Option<String> {
    let step = dependencies::awaited_step(service)?;
    let detail = state.step_run(service).map(|run| detail(state, run)).unwrap_or_default();
    Some(format!("waiting for {step}{detail}"))
}

/// Describes the step that has failed.
pub(super) fn failure(state: &ClusterState, service: &Service) -> Option<String> {
    let run = state.step_run(service).filter(|run| !run.runs_now())?;
    Some(format!("{} failed{}", dependencies::awaited_step(service)?, detail(state, run)))
}

fn detail(state: &ClusterState, run: &Service) -> String {
    let last = state.instances_of(run.id).max_by_key(|instance| instance.created_revision);
    let mut texts = last.into_iter().flat_map(|instance| [&instance.observed.message, &instance.explanation]);
    let cause = texts.find(|text| !text.is_empty()).map(|text| format!(": {text}")).unwrap_or_default();
    format!(" in job {}{cause}", run.spec.name)
}

#[cfg(test)]
mod tests;
