//! Stores the results of one-shot services, so that they outlive the instances that produced them.
//!
//! Invariant: only an instance that was meant to run has a result. One that the masters have stopped has none, and agents
//! never report an interrupted process as completed.

use std::sync::Arc;

use skein_common::{
    ServiceId,
    instance::{DesiredState, Instance, InstancePhase, Slot},
    service::{JobPhase, JobRun, RestartCondition, ServiceSpec},
};

use crate::{
    apply::ApplyContext,
    replay_rules::ReplayRule,
    state::{
        ClusterState, Service,
        completions::{is_same_work, keeps_results, may_be_one_shot},
    },
    workloads::{deployments::DeployedService, lifecycle::Lifecycle},
};

/// Stores the result of an instance, if it has one. A restored state does not know which instances were meant to run
/// until its recovery has finished.
pub(in crate::apply) fn record(step: &mut ApplyContext<'_>, instance: &Instance) {
    let state = &*step.state;
    let has_ended = instance.desired == DesiredState::Run
        && instance.observed.progress.phase.is_terminal()
        && instance.observed.exit_code.is_some()
        && !instance.lost;
    if !has_ended || !state.follows(ReplayRule::Completions) || state.recovery().is_some() {
        return;
    }
    let Some(service) = state.service(instance.service).filter(|one| may_be_one_shot(&one.spec)) else {
        return;
    };
    if service.lifecycle.has_finished(instance.slot)
        || is_surplus(&service.spec, instance.slot)
        || !state.spec_of(instance).is_some_and(|spec| keeps_results(state, spec, &service.spec))
        || state.instances_in(service.id, instance.slot).any(|other| other.is_live() || other.is_warm())
    {
        return;
    }
    let mut service = Service::clone(service);
    match (instance.observed.progress.phase, service.spec.restart.condition) {
        _ if instance.has_completed() => service.lifecycle.completed.insert(instance.slot),
        (InstancePhase::Failed, RestartCondition::None) => service.lifecycle.failed.insert(instance.slot),
        _ => return,
    };
    step.put_service(service);
}

/// Catches up after an upgrade or a recovery.
pub(in crate::apply) fn record_all(step: &mut ApplyContext<'_>) {
    step.state.instances.clone().values().for_each(|instance| record(step, instance));
}

/// Lets the slot run again.
pub(in crate::apply) fn forget(step: &mut ApplyContext<'_>, id: ServiceId, slot: Slot) {
    let Some(service) = step.state.service(id).filter(|one| one.lifecycle.has_finished(slot)) else { return };
    let mut service = Service::clone(service);
    service.lifecycle.forget_results(|other| other == slot);
    step.put_service(service);
}

/// The lifecycle of a service that gets a new generation with this spec. `before` is `None` for its first one.
pub(in crate::apply) fn inherited(
    state: &ClusterState,
    before: Option<&Service>,
    spec: &ServiceSpec,
    is_rollback: bool,
) -> Lifecycle {
    let mut lifecycle = before.map(|service| service.lifecycle.clone()).unwrap_or_default();
    lifecycle.has_served &= before.is_some_and(|old| old.spec.container.has_command_of(&spec.container));
    if lifecycle.finished().next().is_some()
        && !before.is_some_and(|old| keeps_results(state, &old.spec, spec))
    {
        lifecycle.forget_results(|_| true);
    }
    if is_rollback && !spec.mode.is_job() && state.had_completed(spec) {
        lifecycle.failed.clear();
        lifecycle.completed = match spec.replicas() {
            Some(replicas) => (1..=replicas).map(Slot::Number).collect(),
            None => state.nodes().filter(|node| node.suits(spec)).map(|node| Slot::Node(node.id)).collect(),
        };
    }
    lifecycle
}

/// Call this before a service is stored. It drops the results of slots that no longer exist, and remembers for a rollback
/// whether a version that is being replaced or pruned has completed.
pub(in crate::apply) fn follow_change(state: &mut ClusterState, after: &mut Service) {
    let Some(before) = state.service(after.id).filter(|_| state.follows(ReplayRule::Completions)).cloned()
    else {
        return;
    };
    let is_gone = |slot| matches!(slot, Slot::Node(node) if state.node(node).is_none());
    after.lifecycle.forget_results(|slot| is_gone(slot) || is_surplus(&after.spec, slot));
    let is_replaced = before.generation != after.generation || after.pruned;
    if is_replaced && !before.deleting && may_be_one_shot(&before.spec) {
        let has_completed = state.has_completed(&before);
        // A repetition that has failed or is unfinished does not turn a version that has completed into a server.
        if has_completed || (before.lifecycle.failed.is_empty() && !before.has_failed(state)) {
            set_version(state, &before.spec, has_completed);
        }
    }
}

/// Keeps the result of a deployed job whose TTL has expired. In a project, every `up` repeats a finished job anyway.
pub(in crate::apply) fn record_expiry(state: &mut ClusterState, job: &Service) {
    let is_deployed =
        job.owner.is_none() && !job.spec.is_in_project() && is_rollback_target(state, &job.spec);
    if is_deployed && state.follows(ReplayRule::Completions) {
        let has_completed = state.has_completed(job);
        set_version(state, &job.spec, has_completed);
    }
}

/// Gives a job that a deployment has created again the result that it had when it expired. That result is used only
/// once, and ends with the stack's last service.
pub(in crate::apply) fn restore_expired(
    step: &mut ApplyContext<'_>,
    before: &ClusterState,
    deployed: &DeployedService,
) {
    let name = &deployed.spec.name;
    let Some(versions) = step.state.completed_versions.get(name).cloned() else { return };
    let (expired, others): (Vec<_>, Vec<_>) = versions.into_iter().partition(|one| one.mode.is_job());
    if others.is_empty() {
        step.state.completed_versions.remove(name);
    } else {
        step.state.completed_versions.insert(name.clone(), others);
    }
    let Some(job) = step.state.service(deployed.id).filter(|one| one.runs_now()).cloned() else { return };
    let is_same = |old: &Arc<ServiceSpec>| {
        let may_repeat = old.job.backoff_limit > 0 && old.container.configs != job.spec.container.configs;
        is_same_work(old, &job.spec) && !may_repeat && is_rollback_target(before, old)
    };
    let rest = || before.services_of_stack(job.spec.stack());
    // A stack from version 0.4 may use the TTL to run a job with each deployment.
    if before.service_by_name(name).is_none()
        && expired.iter().any(is_same)
        && rest().next().is_some()
        && !rest().any(|one| before.is_legacy_service(one))
    {
        let (at, reason) = (step.state.time, "it completed earlier, and has not changed".to_owned());
        let run = JobRun {
            phase: JobPhase::Completed,
            reason,
            finished_at: Some(at),
            ..JobRun::begin(job.generation, at)
        };
        step.put_service(Service {
            job: Some(run),
            waits: false,
            pending_steps: None,
            ..Service::clone(&job)
        });
    }
}

/// A slot that a scale-down has removed runs again when it is added again. Version 0.4 stops and starts in this way.
fn is_surplus(spec: &ServiceSpec, slot: Slot) -> bool {
    matches!((slot, spec.replicas()), (Slot::Number(number), Some(replicas)) if number > replicas)
}

pub(in crate::apply) fn set_version(state: &mut ClusterState, spec: &Arc<ServiceSpec>, has_completed: bool) {
    let mut versions = state.completed_versions.remove(&spec.name).unwrap_or_default();
    versions.retain(|known| !is_same_work(known, spec) && is_rollback_target(state, known));
    versions.extend(has_completed.then(|| spec.clone()));
    if !versions.is_empty() {
        state.completed_versions.insert(spec.name.clone(), versions);
    }
}

fn is_rollback_target(state: &ClusterState, spec: &ServiceSpec) -> bool {
    let service = state.service_by_name(&spec.name).into_iter();
    let kept = service
        .flat_map(|one| one.stored_generations().filter_map(|generation| state.spec(one.id, generation)));
    let deployed = state.deployments(spec.stack()).iter().flat_map(|one| &one.services).map(|one| &one.spec);
    kept.chain(deployed).any(|target| is_same_work(target, spec))
}

/// Forgets the removed services that no rollback can restore.
pub(in crate::apply) fn forget_removed(state: &mut ClusterState) {
    for (name, versions) in &state.completed_versions.clone() {
        if state.service_by_name(name).is_none() && !versions.iter().any(|one| is_rollback_target(state, one))
        {
            state.completed_versions.remove(name);
        }
    }
}
