//! Decides whether a release may still be rolled back after it has succeeded.
//!
//! Invariant: a late rollback never gives the previous version data that the release may have changed.

use skein_common::service::{FailureAction, rollout::Rollout, traffic::TRAFFIC_WATCH};
use skein_master_state::{
    ClusterState,
    state::{Service, completions::may_be_one_shot},
};

pub(super) fn is_safe(state: &ClusterState, service: &Service, rollout: &Rollout) -> bool {
    let spec = &service.spec;
    let mut volumes = state.instances_of(service.id).flat_map(|one| &one.observed.volumes);
    let stack = state.services_of_stack(spec.stack());
    let mut with_runs = stack.flat_map(|one| state.runs_of(one.id).chain([one]));
    spec.update.failure_action == FailureAction::Rollback
        // Otherwise a user who may not run the previous version could request it through the failure action.
        && service.user_revision <= rollout.since
        && spec.pre_start.is_empty()
        && spec.kept_writes().next().is_none()
        && volumes.all(|volume| !volume.anonymous || spec.is_disposable(&volume.target))
        && !with_runs.any(|one| may_have_migrated(state, one, rollout))
}

/// Whether the service has run a job, a command or a `pre_start` step with the release, or shortly before it.
fn may_have_migrated(state: &ClusterState, service: &Service, rollout: &Rollout) -> bool {
    let spec = &service.spec;
    let is_scheduled = spec.schedule.is_some() || (service.owner.is_some() && service.purpose.is_none());
    let is_recent = |at| at + TRAFFIC_WATCH >= rollout.started_at;
    let has_finished = may_be_one_shot(spec)
        && state.instances_of(service.id).any(|one| one.has_completed() && is_recent(one.created_at));
    let has_steps = spec.mode.is_job() || !spec.pre_start.is_empty();
    !is_scheduled && (has_finished || (has_steps && is_recent(service.updated_at)))
}
