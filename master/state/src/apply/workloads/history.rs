//! Writes the histories of stacks.
//!
//! Invariant: an entry records a service that it leaves alone only with a generation that has run, because a rollback
//! skips `pre_start` steps.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::{
    ServiceId,
    event::{EventReason, EventSeverity, EventSubject},
    instance::DesiredState,
    service::{Generation, JobPhase, rollout::Rollout},
};

use crate::{
    apply::ApplyContext,
    replay_rules::ReplayRule,
    state::{ClusterState, Service},
    workloads::deployments::{
        DeployStack, DeployedService, Deployment, DeploymentInfo, DeploymentOutcome, DeploymentResult,
        KEPT_DEPLOYMENTS, ServiceChange,
    },
};

/// How long the history of a stack outlives its last service, if that was a job that expired.
const EMPTY_STACK_KEPT_FOR: Duration = Duration::from_hours(24);

/// Records running services that no successful deployment describes, so that a rollback can return to them.
pub(in crate::apply) fn adopt(step: &mut ApplyContext<'_>, deploy: &DeployStack) {
    let stack = &deploy.stack;
    let message = match step.state.deployments(stack).last() {
        None => "the services before the first recorded deployment".to_owned(),
        Some(latest) if !deploy.is_rollback() && was_repaired(step.state, latest) => {
            format!("the services as other commands left them after deployment {}", latest.number)
        }
        Some(_) => return,
    };
    let services = omitted(step.state, stack, &BTreeSet::new());
    if !services.is_empty() {
        let adopted = Deployment {
            user: String::new(),
            result: DeploymentResult { outcome: DeploymentOutcome::Succeeded, ..DeploymentResult::default() },
            finished_at: Some(step.state.time),
            ..next(step, stack, DeploymentInfo { message, ..DeploymentInfo::default() }, services)
        };
        store(step.state, adopted);
    }
}

/// Whether the stack works although its latest deployment has not succeeded, because a user has changed it since.
fn was_repaired(state: &ClusterState, latest: &Deployment) -> bool {
    state.follows(ReplayRule::SelectiveRollbacks)
        && matches!(latest.result.outcome, DeploymentOutcome::Failed | DeploymentOutcome::Superseded)
        && !state.changed_by_hand(&latest.stack).is_empty()
        && state
            .services_of_stack(&latest.stack)
            .all(|one| is_settled(state, one) && state.handovers_to(one.id).next().is_none())
}

pub(in crate::apply) fn is_settled(state: &ClusterState, service: &Service) -> bool {
    if service.is_waiting() || service.rollout.as_ref().is_some_and(Rollout::is_in_progress) {
        return false;
    }
    if let Some(run) = &service.job {
        return run.phase == JobPhase::Completed;
    }
    let reachable = state.instances_of(service.id).filter(|one| !state.is_out_of_reach(one));
    let wanted: Vec<_> = reachable.filter(|one| one.desired == DesiredState::Run).collect();
    let replicas = service.spec.replicas().unwrap_or_default() as usize;
    service.spec.schedule.is_some()
        || wanted.iter().all(|one| one.is_ready() || one.has_completed())
            && wanted.iter().filter(|one| one.is_ready()).count() + service.lifecycle.completed.len()
                >= replicas
}

/// Adds a deployment to the history, and marks the earlier ones that it supersedes or undoes.
pub(in crate::apply) fn begin(
    step: &mut ApplyContext<'_>,
    deploy: &DeployStack,
    mut services: Vec<DeployedService>,
    pruned: Vec<(ServiceId, String)>,
) -> Deployment {
    let stack = &deploy.stack;
    let changed = services.iter().filter(|one| one.change != ServiceChange::Unchanged).map(|one| one.id);
    let changed: BTreeSet<_> = changed.chain(pruned.iter().map(|(id, _)| *id)).collect();
    services.extend(omitted(step.state, stack, &services.iter().map(|one| one.id).collect()));
    let deployment = Deployment { pruned, ..next(step, stack, deploy.info.clone(), services) };
    let (number, user) = (deployment.number, &deployment.user);
    for earlier in step.state.deployments(stack).to_vec() {
        let is_undone = deploy.info.restores.is_some_and(|target| earlier.number > target)
            && !earlier.outlives_rollback(|name| deploy.keep.contains(name));
        if earlier.is_in_progress() && (is_undone || earlier.declared().any(|one| changed.contains(&one.id)))
        {
            let reason = format!("deployment {number} by {user} has replaced it");
            let result =
                DeploymentResult { outcome: DeploymentOutcome::Superseded, reason, failures: Vec::new() };
            finish(step, stack, earlier.number, result);
        }
        if is_undone {
            change(step.state, stack, earlier.number, |one| _ = one.rolled_back_by.get_or_insert(number));
        }
    }
    let (severity, reason, message) = match deploy.info.restores {
        Some(target) => {
            let message =
                format!("stack {stack} is rolling back to deployment {target}, as deployment {number}");
            (
                EventSeverity::Warning,
                EventReason::StackRolledBack,
                [&[message], &deploy.info.warnings[..]].concat().join("; "),
            )
        }
        None => (EventSeverity::Info, EventReason::DeploymentStarted, format!("{deployment} started")),
    };
    step.stack_event(stack, severity, reason, EventSubject::Cluster, message);
    store(step.state, deployment.clone());
    trim(step.state, stack);
    forget_empty_stacks(step.state);
    deployment
}

/// A deployment that only created stopped services has not shown that they work. When another deployment starts them, or
/// replaces them before their jobs and steps have run, the earlier one stops being a target for rollbacks.
pub(in crate::apply) fn supersede_unstarted(step: &mut ApplyContext<'_>, before: &ClusterState, stack: &str) {
    for earlier in before.deployments(stack) {
        let is_unproven = |one: &&DeployedService| {
            before.service(one.id).zip(step.state.service(one.id)).is_some_and(|(old, new)| {
                let has_work = old.pending_steps().is_some() || old.runs_now();
                old.stop().is_some_and(|stop| stop.since <= earlier.revision)
                    && (!new.is_stopped() || (has_work && old.generation != new.generation))
            })
        };
        if earlier.result.outcome == DeploymentOutcome::Succeeded
            && earlier.info.restores.is_none()
            && let Some(service) = earlier.declared().find(is_unproven)
        {
            let reason = format!("another deployment followed before {} had started", service.spec.name);
            let result =
                DeploymentResult { outcome: DeploymentOutcome::Superseded, reason, failures: Vec::new() };
            finish(step, stack, earlier.number, result);
        }
    }
}

pub(in crate::apply) fn finish(
    step: &mut ApplyContext<'_>,
    stack: &str,
    number: u64,
    result: DeploymentResult,
) {
    let (severity, reason, what) = match result.outcome {
        DeploymentOutcome::InProgress => return,
        DeploymentOutcome::Succeeded => (EventSeverity::Info, EventReason::DeploymentSucceeded, "succeeded"),
        DeploymentOutcome::Failed => (EventSeverity::Warning, EventReason::DeploymentFailed, "failed"),
        DeploymentOutcome::Superseded => {
            (EventSeverity::Info, EventReason::DeploymentSuperseded, "was superseded")
        }
    };
    let because = if result.reason.is_empty() { String::new() } else { format!(": {}", result.reason) };
    let message = format!("deployment {number} of stack {stack} {what}{because}");
    step.stack_event(stack, severity, reason, EventSubject::Cluster, message);
    let now = step.state.time;
    let revises =
        step.state.follows(ReplayRule::SelectiveRollbacks) && result.outcome != DeploymentOutcome::Superseded;
    change(step.state, stack, number, |one| (one.result, one.finished_at) = (result, Some(now)));
    if let Some(finished) = step.state.deployment(stack, number).filter(|_| revises).cloned() {
        revise_omitted(step.state, &finished);
    }
}

/// Later deployments have recorded the services of this one before its outcome was known.
fn revise_omitted(state: &mut ClusterState, finished: &Deployment) {
    let history = state.deployments(&finished.stack).iter();
    let later: Vec<_> = history.map(|one| one.number).filter(|number| *number > finished.number).collect();
    for deployed in finished.declared().filter(|_| !later.is_empty()) {
        let Some(service) = state.service(deployed.id).filter(|one| !one.deleting) else { continue };
        let proven = proven_generation(state, service, deployed.generation).map(|generation| {
            let is_own = generation == deployed.generation;
            let spec = if is_own { deployed.spec.clone() } else { state.declared_spec(service, generation) };
            DeployedService { id: deployed.id, generation, spec, change: ServiceChange::Omitted }
        });
        let is_outdated = |record: &DeployedService| {
            record.id == deployed.id
                && record.change == ServiceChange::Omitted
                && record.generation <= deployed.generation
                && proven.as_ref().is_none_or(|proven| proven.generation != record.generation)
        };
        for number in &later {
            change(state, &finished.stack, *number, |entry| {
                entry.services.retain(|record| !is_outdated(record));
                if entry.services.iter().all(|record| record.id != deployed.id) {
                    entry.services.extend(proven.clone());
                }
            });
        }
    }
}

/// This generation if it has run, or else the last one before it that has.
fn proven_generation(state: &ClusterState, service: &Service, generation: Generation) -> Option<Generation> {
    let has_failed = if generation == service.generation {
        service.has_failed(state) && !crate::rollout_readiness::is_only_monitored(state, service)
    } else {
        service.failed.contains(&generation)
    };
    if !has_failed {
        return Some(generation);
    }
    service.kept.iter().copied().rfind(|old| *old < generation && !service.failed.contains(old))
}

/// Inserts or replaces an entry.
pub(in crate::apply) fn store(state: &mut ClusterState, deployment: Deployment) {
    let history = state.deployments.entry(deployment.stack.clone()).or_default();
    history.retain(|one| one.number != deployment.number);
    history.push(Arc::new(deployment));
}

/// Deletes the history once a user has removed the last service of the stack.
pub(in crate::apply) fn forget_removed_stack(state: &mut ClusterState, service: ServiceId) {
    let Some(spec) = state.service(service).map(|service| service.spec.clone()) else { return };
    if state.deployments.contains_key(spec.stack()) && state.services_of_stack(spec.stack()).next().is_none()
    {
        state.deployments.remove(spec.stack());
    }
}

fn forget_empty_stacks(state: &mut ClusterState) {
    let stacks: BTreeSet<_> = state.services().map(|service| service.spec.stack()).collect();
    let is_old = |one: &Arc<Deployment>| state.time.since(one.created_at) > EMPTY_STACK_KEPT_FOR;
    let empty = state.deployments.iter().filter(|(stack, _)| !stacks.contains(stack.as_str()));
    let old: Vec<_> =
        empty.filter(|(_, history)| history.iter().all(is_old)).map(|(stack, _)| stack.clone()).collect();
    for stack in old {
        state.deployments.remove(&stack);
    }
}

/// Removes the oldest entries, except the targets of a rollback after the latest one has succeeded or failed.
fn trim(state: &mut ClusterState, stack: &str) {
    let good = state.last_good_deployment(stack);
    let targets = [good, good.and_then(|good| state.good_deployment_before(good))];
    let targets = targets.map(|target| target.map(|one| one.number));
    let Some(history) = state.deployments.get_mut(stack) else { return };
    while history.len() > KEPT_DEPLOYMENTS
        && let Some(oldest) = history.iter().position(|one| !targets.contains(&Some(one.number)))
    {
        history.remove(oldest);
    }
}

fn change(state: &mut ClusterState, stack: &str, number: u64, change: impl FnOnce(&mut Deployment)) {
    let mut history = state.deployments.get_mut(stack).into_iter().flatten();
    if let Some(deployment) = history.find(|one| one.number == number) {
        change(Arc::make_mut(deployment));
    }
}

fn next(
    step: &ApplyContext<'_>,
    stack: &str,
    info: DeploymentInfo,
    services: Vec<DeployedService>,
) -> Deployment {
    Deployment {
        stack: stack.to_owned(),
        number: step.state.deployments(stack).last().map_or(1, |latest| latest.number + 1),
        revision: step.state.revision,
        created_at: step.state.time,
        user: step.actor_name(),
        info,
        services,
        pruned: Vec::new(),
        files: Vec::new(),
        result: DeploymentResult::default(),
        finished_at: None,
        rolled_back_by: None,
    }
}

/// The other services of the stack, each with its latest generation that has run.
fn omitted(state: &ClusterState, stack: &str, listed: &BTreeSet<ServiceId>) -> Vec<DeployedService> {
    let record = |service: &Arc<Service>| {
        let generation = proven_generation(state, service, service.generation)?;
        let spec = state.declared_spec(service, generation);
        Some(DeployedService { id: service.id, generation, spec, change: ServiceChange::Omitted })
    };
    state
        .services_of_stack(stack)
        .filter(|service| !listed.contains(&service.id))
        .filter_map(record)
        .collect()
}
