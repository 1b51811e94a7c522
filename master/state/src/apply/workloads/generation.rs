//! Starts a new generation of a service, for an update, a rollback or another run of a job.

use std::sync::Arc;

use skein_common::{
    Timestamp,
    service::{
        Generation, JobRun, KEPT_GENERATIONS, RestartCondition, ScheduleState, ServiceSpec, rollout::Rollout,
    },
};

use super::completions;
use crate::{
    apply::{ApplyContext, config},
    replay_rules::ReplayRule,
    rollout_readiness::is_only_monitored,
    state::{ClusterState, GenerationOrigin, Service},
    workloads::{command_runs::PendingSteps, deployments::is_same_definition},
};

/// Why a service gets a spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::apply) enum SpecOrigin {
    User,
    /// The spec has run before, so it does not wait, and its job and `pre_start` steps are not repeated.
    Rollback,
}

/// Returns the service with a new generation that has this spec.
pub(in crate::apply) fn begin(
    step: &ApplyContext<'_>,
    service: &Service,
    spec: Arc<ServiceSpec>,
    is_rollback: bool,
) -> Service {
    let (at, generation) = (step.state.time, Generation(service.generation.0 + 1));
    // An automatic rollback must not return to a generation whose rollout never completed.
    let is_accepted = !is_rollback && is_only_monitored(step.state, service);
    let unfinished = service.rollout.as_ref().filter(|rollout| rollout.is_in_progress() && !is_accepted);
    let from = unfinished.map_or(service.generation, |rollout| rollout.from);
    let mut kept = service.kept.clone();
    kept.push(service.generation);
    let excess = kept.len().saturating_sub(KEPT_GENERATIONS);
    // The target of a rollback is kept, however many generations followed it.
    let stale: Vec<_> = kept.iter().copied().filter(|old| *old != from).take(excess).collect();
    kept.retain(|old| !stale.contains(old));
    let mut failed = service.failed.clone();
    failed.extend(
        (step.state.follows(ReplayRule::GenerationHistory) && !is_accepted && service.has_failed(step.state))
            .then_some(service.generation),
    );
    failed.retain(|old| kept.contains(old));
    // A job needs no rollout, because it has no instances to keep Ready. It starts a new run.
    let is_job = spec.mode.is_job();
    let job = (is_job && spec.schedule.is_none()).then(|| JobRun::begin(generation, at));
    let is_new = || service.pending_steps().is_some() || !spec.is_restart_of(&service.spec);
    let fallback = service.pending_steps().map_or((!is_job).then_some(from), |steps| steps.fallback);
    // A user who stops a service for a migration must not get the old version back while that runs.
    let fallback = fallback.filter(|_| !service.is_stopped());
    let pending_steps = (!spec.pre_start.is_empty() && !is_rollback && is_new())
        .then_some(PendingSteps { next: 0, fallback });
    // A rollback must not wait for dependencies.
    let waits = !spec.depends_on.is_empty() && spec.schedule.is_none() && !is_rollback;
    // Only a version that was meant to be running is a fallback, and none that must not start twice.
    let falls_back = step.state.follows(ReplayRule::DependencyFallback)
        && !(is_job || spec.depends_on.is_empty() || service.is_stopped() || service.is_scaled_to_zero())
        && (!service.is_waiting() || service.held_generation().is_some())
        && step
            .state
            .spec(service.id, from)
            .is_some_and(|old| old.restart.condition != RestartCondition::None);
    // If no generation has passed its steps, this is still a first deployment. A rollout could fall back to one of them.
    let is_first = step.state.follows(ReplayRule::RollbackPrerequisites)
        && !is_rollback
        && service.awaits_first_steps()
        && step.state.instances_of(service.id).all(|one| one.node.is_none());
    // The instances that were never replaced would pass for canaries, and keep the abandoned ones running.
    let is_revert = step.state.follows(ReplayRule::RolloutContinuity)
        && !is_rollback
        && unfinished.is_some()
        && step.state.spec(service.id, from).is_some_and(|old| old.can_reuse_instances(&spec));
    let rollout = Rollout {
        promoted: is_revert && spec.update.canary > 0,
        unfinished_since: unfinished.map(Rollout::disrupts_since),
        is_update: !is_rollback && unfinished.is_some_and(|one| one.is_update),
        ..Rollout::begin(generation, from, is_rollback, at, step.state.revision)
    };
    Service {
        lifecycle: completions::inherited(step.state, Some(service), &spec, is_rollback),
        spec,
        generation,
        kept,
        failed,
        blocked_by: None,
        falls_back,
        rollout: (!is_job && !is_first).then_some(rollout),
        job,
        waits: waits || pending_steps.is_some(),
        pending_steps,
        updated_at: at,
        ..service.clone()
    }
}

/// Records when and by whom a new generation was created, and forgets the generations that are no longer kept.
pub(in crate::apply) fn record_origin(step: &ApplyContext<'_>, service: &mut Service) {
    let generation = service.generation;
    let is_new = step.state.service(service.id).is_none_or(|before| before.generation != generation);
    if is_new && service.owner.is_none() && step.state.follows(ReplayRule::GenerationHistory) {
        service.origins.retain(|origin| service.kept.contains(&origin.generation));
        let (at, actor) = (step.state.time, step.actor_name());
        service.origins.push(GenerationOrigin { generation, at, actor, amended: false });
    }
}

/// The service's origins after it has got `spec` in place. Scaling, a rotated secret, and the settings of rollouts
/// themselves are nothing that a user would roll back.
pub(in crate::apply) fn amended_origins(
    state: &ClusterState,
    service: &Service,
    spec: &ServiceSpec,
) -> Vec<GenerationOrigin> {
    let old = config::resolve(state, &service.spec).unwrap_or_else(|_| service.spec.clone());
    let mut old = ServiceSpec { mode: spec.mode, ..ServiceSpec::clone(&old) };
    old.update.clone_from(&spec.update);
    old.rollback.clone_from(&spec.rollback);
    let is_amended = state.follows(ReplayRule::SelectiveRollbacks)
        && service.job.is_none()
        && !is_same_definition(&old, spec);
    let mut origins = service.origins.clone();
    for origin in origins.iter_mut().filter(|origin| origin.generation == service.generation) {
        origin.amended |= is_amended;
    }
    origins
}

/// Returns `after` with the schedule and the run that its spec needs. `before` is the service before the change.
pub(in crate::apply) fn with_schedule(before: &Service, after: Service, at: Timestamp) -> Service {
    match (&before.spec.schedule, &after.spec.schedule) {
        (_, None) if after.schedule.is_none() => after,
        (_, None) => {
            let job = Some(JobRun::begin(after.generation, at));
            Service { schedule: None, job, ..after }
        }
        (old, Some(new)) => {
            let same = old.as_ref().is_some_and(|old| old.has_same_due_times(new));
            let begun = ScheduleState { since: at, ..after.schedule.unwrap_or_default() };
            let schedule = if same { after.schedule } else { Some(begun) };
            Service { schedule, job: None, waits: false, ..after }
        }
    }
}
