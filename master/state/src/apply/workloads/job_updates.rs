//! Decides whether a new spec runs a job again.
//!
//! Invariant: below the fifth feature level, every change that replaces instances does, as in version 0.4.

use std::sync::Arc;

use skein_common::{
    config::ConfigMount,
    instance::DesiredState,
    placeholder,
    service::{JobPhase, JobRun, ServiceMode, ServiceSpec},
};

use super::generation::SpecOrigin;
use crate::{
    apply::ApplyContext,
    replay_rules::ReplayRule,
    state::{ClusterState, Service, completions::keeps_results},
    workloads::deployments::{DeploymentOutcome, ServiceChange},
};

/// The spec with which a run in progress continues; `None` = the job starts over. It keeps its versions of the secrets.
pub(in crate::apply) fn continued(
    state: &ClusterState,
    job: &Service,
    spec: &ServiceSpec,
) -> Option<Arc<ServiceSpec>> {
    if !(state.follows(ReplayRule::JobContinuity) && job.runs_now()) || spec.schedule.is_some() {
        return None;
    }
    // A job that has not started, or keeps failing, may need the new secret.
    let is_working = state.instances_of(job.id).any(|one| {
        (one.generation, one.desired) == (job.generation, DesiredState::Run)
            && one.node.is_some()
            && !one.has_failed()
            && one.observed.failed_attempts() == 0
    });
    let next = if is_working { without_rotations(state, &job.spec, spec) } else { spec.clone() };
    job.spec.can_reuse_instances(&without_tuning(&job.spec, next.clone())).then(|| Arc::new(next))
}

/// The completed run that also counts for the new spec.
pub(in crate::apply) fn kept_result(
    state: &ClusterState,
    job: &Service,
    spec: &ServiceSpec,
) -> Option<JobRun> {
    let run = job
        .job
        .as_ref()
        .filter(|run| run.phase == JobPhase::Completed && state.follows(ReplayRule::JobContinuity))?;
    // After a rollback, the spec is older than the data.
    let has_run =
        !run.done.is_empty() || state.instances_of(job.id).any(|one| one.generation == run.generation);
    let may_repeat = has_run && job.spec.job.backoff_limit > 0;
    let next = if may_repeat { spec.clone() } else { without_rotations(state, &job.spec, spec) };
    keeps_results(state, &job.spec, &without_tuning(&job.spec, next)).then(|| run.clone())
}

/// Whether a job that has failed gets a new generation although its container stays the same: a user raises one of its
/// limits, or rolls back the deployment that has repeated it.
pub(in crate::apply) fn discards_failure(
    state: &ClusterState,
    job: &Service,
    spec: &ServiceSpec,
    origin: SpecOrigin,
) -> bool {
    if !state.follows(ReplayRule::JobContinuity)
        || job.job.as_ref().is_none_or(|run| run.phase != JobPhase::Failed)
    {
        return false;
    }
    match origin {
        SpecOrigin::User => {
            let (old, new) = (job.spec.job, spec.job);
            new.backoff_limit > old.backoff_limit
                || old.active_deadline.is_some_and(|old| new.active_deadline.is_none_or(|new| new > old))
        }
        SpecOrigin::Rollback => {
            let history = state.deployments(spec.stack()).iter();
            let unsuccessful = history.filter(|one| one.result.outcome != DeploymentOutcome::Succeeded);
            let repetition = (job.id, job.generation, ServiceChange::Updated);
            unsuccessful
                .flat_map(|one| &one.services)
                .any(|one| (one.id, one.generation, one.change) == repetition)
        }
    }
}

/// Gives the owner's new spec to the runs that still wait for their dependencies. Otherwise, the runs of a release whose
/// migration has failed would start once another release, or a rollback, has completed that job.
pub(in crate::apply) fn update_waiting_runs(step: &mut ApplyContext<'_>, owner: &Service) {
    let waiting = step
        .state
        .active_runs(owner.id)
        .filter(|run| run.is_waiting() && step.state.follows(ReplayRule::JobContinuity));
    let unplaced = waiting.filter(|run| step.state.instances_of(run.id).all(|one| one.node.is_none()));
    for run in unplaced.cloned().collect::<Vec<_>>() {
        let spec = spec_of_run(step.state, owner, run.spec.name.clone());
        let deleting = owner.spec.schedule.is_none();
        step.put_service(Service { spec, deleting, ..Service::clone(&run) });
    }
}

/// `after`, with the earlier versions of the secrets that a user has set outside a deployment.
fn without_rotations(state: &ClusterState, before: &ServiceSpec, after: &ServiceSpec) -> ServiceSpec {
    let is_set_by_hand = |mount: &ConfigMount| {
        let mut versions = state.access.secrets.get(&mount.config).into_iter().flat_map(|one| &one.versions);
        versions.any(|version| Some(version.id) == mount.id && !version.deployed)
    };
    let mut spec = after.clone();
    for (mount, old) in spec.container.configs.iter_mut().zip(&before.container.configs) {
        if (&mount.config, mount.secret) == (&old.config, old.secret) && is_set_by_hand(mount) {
            mount.id = old.id;
        }
    }
    spec
}

/// `after`, with the earlier settings for where and how fast the slots run. The nodes of a global job are its work.
fn without_tuning(before: &ServiceSpec, mut after: ServiceSpec) -> ServiceSpec {
    if let (ServiceMode::Job { parallelism, .. }, ServiceMode::Job { parallelism: old, .. }) =
        (&mut after.mode, before.mode)
    {
        *parallelism = old;
        after.placement.constraints.clone_from(&before.placement.constraints);
        after.placement.tolerations.clone_from(&before.placement.tolerations);
        after.placement.max_replicas_per_node = before.placement.max_replicas_per_node;
    }
    after
}

/// A job from version 0.4 may rely on getting new volumes for each run.
pub(in crate::apply) fn spec_of_run(state: &ClusterState, owner: &Service, name: String) -> Arc<ServiceSpec> {
    let mut spec = ServiceSpec::clone(&owner.spec);
    if state.follows(ReplayRule::JobContinuity) && !state.is_legacy_service(owner) {
        placeholder::fill_volume_names(&mut spec, owner.id);
    }
    Arc::new(ServiceSpec { name, schedule: None, ..spec })
}
