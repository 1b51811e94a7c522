//! Determines whether a service's dependencies (`depends_on`) are satisfied.
//!
//! Only the first instances of a generation wait. Once a service has been released it is not blocked again: restarts,
//! replacements and scaling proceed regardless of its dependencies.
//!
//! Invariant: the result is a pure function of the state.
//!
//! See `draft` for how instances are held back, and `apply` in `master/state` for the release.

use skein_common::{
    instance::{DesiredState, Instance, InstancePhase},
    service::{Dependency, DependencyCondition, JobPhase, ServiceMode, rollout::RolloutPhase},
};
use skein_master_state::{
    state::{ClusterState, Service, Wait},
    status::RunState,
};

/// The dependencies that the service is still waiting for; `None` = all are satisfied.
pub(super) fn missing(state: &ClusterState, service: &Service) -> Option<String> {
    if let Some(Wait::Blocked { dependency, .. }) = service.wait() {
        return Some(format!("not starting, because its dependency {dependency} was rolled back"));
    }
    if is_ordered_rollback(service) {
        let mut returning = service.spec.depends_on.iter().filter(|each| is_returning(state, each));
        return returning.find_map(|each| unmet(state, each)).map(|what| format!("waiting for {what}"));
    }
    let awaited = service.spec.depends_on.iter().filter(|each| !is_waived(state, service, each));
    let unmet = awaited.filter_map(|each| unmet(state, each));
    let sharers = state.pruned_sharers(&service.spec).map(|other| {
        format!("{} to release its volumes", state.name_for_readers_of(service.id, &other.spec))
    });
    let missing: Vec<_> = unmet.chain(sharers).collect();
    (!missing.is_empty()).then(|| format!("waiting for {}", missing.join(" and ")))
}

/// As with Docker Compose, a dependency with `required: false` is awaited only until it fails.
fn is_waived(state: &ClusterState, service: &Service, dependency: &Dependency) -> bool {
    let has_failed = |other: &Service| {
        let is_failing = |one: &Instance| {
            matches!(RunState::of(state, one), RunState::Failing | RunState::Exited)
                && !state.volumes().lacks_data(one.service, one.slot)
        };
        has_failed_step(state, other)
            || has_failed_dependency(state, other)
            || match latest_run(state, other) {
                Some(phase) => phase == JobPhase::Failed || other.is_stopped(),
                None => !other.lifecycle.failed.is_empty() || current(state, other).any(is_failing),
            }
    };
    service.spec.can_start_without(&dependency.service)
        && state.service_by_name(&dependency.service).is_none_or(|other| other.deleting || has_failed(other))
}

/// Whether the service waits only to keep the order of a stack's rollback. Meanwhile, it runs the unwanted version.
fn is_ordered_rollback(service: &Service) -> bool {
    service.wait() == Some(Wait::Dependencies { falls_back: true })
        && service.rollout.as_ref().is_some_and(|rollout| rollout.is_rollback)
}

/// Whether the dependency's own rollback is advancing. Its progress deadline therefore bounds the wait.
fn is_returning(state: &ClusterState, dependency: &Dependency) -> bool {
    state.service_by_name(&dependency.service).is_some_and(|other| {
        let rollout = other.rollout.as_ref().filter(|one| one.is_rollback && one.reason.is_empty());
        let live = state.instances_of(other.id).filter(|one| one.is_live());
        rollout.is_some_and(|one| one.phase == RolloutPhase::Running)
            && !(other.deleting || state.is_held_for_handover(other.id))
            && live.filter_map(|one| state.node(one.node?)).all(|node| node.takes_instances())
    })
}

/// Names the `pre_start` step that the service is waiting for.
pub(super) fn awaited_step(service: &Service) -> Option<String> {
    let number = usize::from(service.pending_steps()?.next) + 1;
    Some(format!("pre_start step {number} of {}", service.spec.pre_start.len()))
}

fn unmet(state: &ClusterState, dependency: &Dependency) -> Option<String> {
    let name = &dependency.service;
    let Some(service) = state.service_by_name(name).filter(|service| !service.deleting) else {
        return Some(format!("{name}, which does not exist"));
    };
    match dependency.condition {
        _ if current(state, service).any(|one| state.volumes().lacks_data(one.service, one.slot)) => {
            Some(format!("the data of {name} to be restored"))
        }
        _ if has_failed_step(state, service) => Some(format!("{name}, whose pre_start step has failed")),
        // Like a service without replicas. A user who starts only the dependent has chosen to do without it.
        DependencyCondition::Started | DependencyCondition::Healthy if service.is_stopped() => None,
        DependencyCondition::Started if is_started(state, service) => None,
        DependencyCondition::Started => Some(format!("{name} to start")),
        DependencyCondition::Healthy if is_healthy(state, service) => None,
        DependencyCondition::Healthy => Some(format!("{name} to be healthy")),
        DependencyCondition::CompletedSuccessfully => incomplete(state, service),
    }
}

/// Instances that should run now. Instances of earlier generations are being replaced.
pub(super) fn current<'a>(
    state: &'a ClusterState,
    service: &'a Service,
) -> impl Iterator<Item = &'a Instance> {
    let wanted = state.instances_of(service.id).map(AsRef::as_ref);
    wanted.filter(|i| i.desired == DesiredState::Run && !state.is_out_of_reach(i) && state.is_current(i))
}

fn is_started(state: &ClusterState, service: &Service) -> bool {
    // A schedule only has to exist, and a service with zero replicas has nothing to start.
    let nothing_to_run = service.spec.schedule.is_some() || service.spec.replicas() == Some(0);
    let is_over = service.job.as_ref().is_some_and(|run| run.phase == JobPhase::Completed);
    let begun = |instance: &Instance| {
        let phase = instance.observed.progress.phase;
        let code = instance.observed.exit_code;
        // As with Docker Compose, a project's setup step may fail, such as when its work is already done.
        let has_failed = phase == InstancePhase::Failed
            && code.is_some()
            && service.job.is_none()
            && service.spec.is_in_project();
        phase.is_running() || has_failed || (phase == InstancePhase::Stopped && code == Some(0))
    };
    nothing_to_run || is_over || !service.lifecycle.completed.is_empty() || current(state, service).any(begun)
}

fn is_healthy(state: &ClusterState, service: &Service) -> bool {
    if service.job.is_some() || service.spec.schedule.is_some() {
        return incomplete(state, service).is_none();
    }
    let ready =
        current(state, service).filter(|one| one.is_ready()).count() + state.completed_slots(service).len();
    let wanted = match service.spec.mode {
        ServiceMode::Replicated { replicas } => usize::try_from(replicas).unwrap_or(usize::MAX),
        // The planner keeps one instance on every eligible node.
        ServiceMode::Global | ServiceMode::GlobalJob | ServiceMode::Job { .. } => {
            current(state, service).count().max(1)
        }
    };
    ready >= wanted
}

/// Whether a job or step that must complete has failed. The service then cannot start until a user intervenes.
pub(super) fn has_failed_dependency(state: &ClusterState, service: &Service) -> bool {
    if is_ordered_rollback(service) {
        return false;
    }
    let required =
        || service.spec.depends_on.iter().filter(|one| !service.spec.can_start_without(&one.service));
    let must_complete = required().filter(|one| one.condition != DependencyCondition::Started);
    let mut jobs = must_complete.filter_map(|one| state.service_by_name(&one.service));
    let mut all = required().filter_map(|one| state.service_by_name(&one.service));
    service.is_blocked()
        || jobs.any(|job| latest_run(state, job) == Some(JobPhase::Failed))
        || all.any(|other| has_failed_step(state, other))
}

fn has_failed_step(state: &ClusterState, service: &Service) -> bool {
    state.step_run(service).is_some_and(|run| !run.runs_now())
}

/// For a job with a schedule, the latest run counts.
fn latest_run(state: &ClusterState, service: &Service) -> Option<JobPhase> {
    let latest =
        state.scheduled_runs_of(service.id).filter(|run| !run.deleting).max_by_key(|run| run.scheduled_for);
    latest.map_or(service, |run| run.as_ref()).job.as_ref().map(|run| run.phase)
}

fn incomplete(state: &ClusterState, service: &Service) -> Option<String> {
    let name = &service.spec.name;
    match latest_run(state, service) {
        Some(JobPhase::Completed) => None,
        Some(JobPhase::Running) if service.is_stopped() => Some(format!("{name}, which is stopped")),
        Some(JobPhase::Running) => Some(format!("{name} to complete")),
        Some(JobPhase::Failed) => Some(format!("{name}, which has failed")),
        None if service.spec.schedule.is_some() => Some(format!("a run of {name} to complete")),
        None => Some(format!("{name}, which is not a job and never completes")),
    }
}

#[cfg(test)]
mod tests;
