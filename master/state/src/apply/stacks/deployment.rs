//! Applies the deployment of a stack.
//!
//! Invariant: a deployment is applied to a copy of the state, which replaces the state only if every part was accepted.
//! Ports, routes and dependencies are checked against the final specs, so their order does not matter.

pub(in crate::apply) mod files;
mod mode_changes;
mod rollback_order;

use std::sync::Arc;

use skein_common::{
    ServiceId, Violations,
    random::SplitMix64,
    service::{
        RESTARTED_LABEL, ServiceSpec,
        rollout::{Rollout, RolloutControl},
    },
};

use crate::{
    apply::{
        ApplyCommandResult, ApplyContext, handover, precondition, restart,
        workloads::{completions, generation::SpecOrigin, history, project_homes, rollout, service, stops},
    },
    command::{CommandOutcome, Precondition, Rejection, validation},
    replay_rules::ReplayRule,
    rollout_readiness,
    state::{ClusterState, Service},
    workloads::deployments::{DeployStack, DeployedService, DeploymentVerdict, ServiceChange, add_under},
};

pub(in crate::apply) fn deploy(step: &mut ApplyContext<'_>, deploy: &DeployStack) -> ApplyCommandResult {
    if deploy.unchanged_since.is_some_and(|since| step.state.has_stack_changed(deploy, since)) {
        let message = format!("stack {} was changed concurrently: check it, then retry", deploy.stack);
        return Precondition::StalePlan.reject(message);
    }
    let mut copy = step.state.clone();
    let mut trial = ApplyContext { state: &mut copy, actor: step.actor, changes: Vec::new() };
    let remaining = mode_changes::remove_services(&mut trial, deploy)?;
    let before = trial.state.clone();
    let number = apply(&mut trial, &before, &remaining)?;
    // Last, so that nobody stops or removes a service for a deployment that is invalid anyway.
    mode_changes::check_unused(step.state, deploy)?;
    step.changes.append(&mut trial.changes);
    *step.state = copy;
    Ok(CommandOutcome::Deployment(number))
}

/// Records the leader's verdict, and starts the rollback that comes with it.
pub(in crate::apply) fn conclude(
    step: &mut ApplyContext<'_>,
    verdict: &DeploymentVerdict,
) -> ApplyCommandResult {
    let mut known = step.state.deployments(&verdict.stack).iter();
    let open = known.find(|one| one.revision == verdict.revision && step.state.is_open(one));
    let Some(number) = open.filter(|one| one.result.outcome != verdict.result.outcome).map(|one| one.number)
    else {
        return Ok(CommandOutcome::Done);
    };
    let (state, changes) = (step.state.clone(), step.changes.len());
    let mut result = verdict.result.clone();
    history::finish(step, &verdict.stack, number, result.clone());
    if let Some(Err(rejection)) = verdict.rollback.as_ref().map(|rollback| deploy(step, rollback)) {
        *step.state = state;
        step.changes.truncate(changes);
        result.reason = format!("{}; the rollback was rejected: {rejection}", result.reason);
        history::finish(step, &verdict.stack, number, result);
    }
    Ok(CommandOutcome::Done)
}

fn apply(step: &mut ApplyContext<'_>, before: &ClusterState, deploy: &DeployStack) -> Result<u64, Rejection> {
    let mut ids = SplitMix64::new(deploy.id_seed);
    end_removal(step.state, &deploy.stack)?;
    history::adopt(step, deploy);
    let mut changed_files = files::store(step, deploy, &mut ids)?;
    let pruned = before.pruned_by(deploy);
    for service in &pruned {
        step.put_service(Service { pruned: true, ..Service::clone(service) });
        service::delete(step, service.id, None)?;
        stops::set_timeout(step, service.id, deploy.stop_timeout);
    }
    // The next generation of a stopped service does not fall back to the current one.
    for service in deploy.stopped.iter().filter_map(|name| before.service_by_name(name)) {
        stops::stop(step, service.id);
    }
    for service in deploy.services.iter().filter_map(|spec| before.service_by_name(&spec.name)) {
        step.state.unindex_frontends(service);
    }
    let mut services = store_services(step, deploy, &mut ids)?;
    for service in &mut services {
        completions::restore_expired(step, before, service);
        start_or_stop(step, before, deploy, service)?;
    }
    files::roll_out_secrets(step, deploy, &changed_files);
    if deploy.is_rollback() && step.state.follows(ReplayRule::DependencyFallback) {
        rollback_order::hold_dependents(step, before, &services);
    }
    handover::begin(step, before, &services);
    history::supersede_unstarted(step, before, &deploy.stack);
    let pruned = pruned.iter().map(|service| (service.id, service.spec.name.clone())).collect();
    let mut deployment = history::begin(step, deploy, services, pruned);
    changed_files.extend(files::prune(step, deploy));
    deployment.files = changed_files;
    let number = deployment.number;
    history::store(step.state, deployment);
    Ok(number)
}

/// A deployment cancels what is left of a partial removal. It must not race with the deletion of volumes, nor with the
/// removal of the whole stack, whose services keep their names and ports until they have stopped.
fn end_removal(state: &mut ClusterState, stack: &str) -> Result<(), Rejection> {
    let Some(removal) = state.removals.remove(stack).filter(|one| !one.is_finished()) else { return Ok(()) };
    let is_stopping = removal.files && removal.services.iter().any(|id| state.service(*id).is_some());
    if !is_stopping && removal.volumes.is_empty() {
        return Ok(());
    }
    let volumes = if removal.volumes.is_empty() { "" } else { " with its volumes" };
    let message = format!("stack {stack} is being removed{volumes}: retry when that has finished");
    Precondition::BeingDeleted.reject(message)
}

fn start_or_stop(
    step: &mut ApplyContext<'_>,
    before: &ClusterState,
    deploy: &DeployStack,
    service: &mut DeployedService,
) -> Result<(), Rejection> {
    let is_stopped = deploy.stopped.contains(&service.spec.name);
    let has_changed = if is_stopped {
        stops::stop(step, service.id) || before.service(service.id).is_some_and(|old| !old.is_stopped())
    } else {
        !deploy.is_rollback()
            && (stops::resume(step, service.id)? || restart::failed_replicas(step, service.id))
    };
    if has_changed && service.change == ServiceChange::Unchanged {
        service.change = ServiceChange::Updated;
    }
    if is_stopped || before.service(service.id).is_some_and(|old| old.generation != service.generation) {
        stops::set_timeout(step, service.id, deploy.stop_timeout);
    }
    Ok(())
}

/// Reports the invalid fields of all services together.
fn store_services(
    step: &mut ApplyContext<'_>,
    deploy: &DeployStack,
    ids: &mut SplitMix64,
) -> Result<Vec<DeployedService>, Rejection> {
    let (mut services, mut found) = (Vec::new(), Violations::default());
    let mut note = |position, spec: &ServiceSpec, rejection| match rejection {
        Rejection::Invalid { violations } => {
            add_under(&mut found, "services", position, Violations(violations));
            Ok(())
        }
        Rejection::FailedPrecondition { message, precondition: kind }
            if kind != Precondition::BeingDeleted =>
        {
            Err(precondition(kind, format!("service {}: {message}", spec.name)))
        }
        other => Err(other),
    };
    let origin = if deploy.is_rollback() { SpecOrigin::Rollback } else { SpecOrigin::User };
    for (position, spec) in deploy.services.iter().enumerate() {
        match store_service(step, spec, ServiceId::from_random(ids.next_u64()), origin) {
            Ok(service) => services.push(service),
            Err(rejection) => note(position, spec, rejection)?,
        }
    }
    for (position, spec) in deploy.services.iter().enumerate() {
        service::check_no_cycle(step.state, spec).or_else(|rejection| note(position, spec, rejection))?;
    }
    validation::refuse(found).map(|()| services)
}

fn store_service(
    step: &mut ApplyContext<'_>,
    spec: &Arc<ServiceSpec>,
    new_id: ServiceId,
    origin: SpecOrigin,
) -> Result<DeployedService, Rejection> {
    let restored = (origin == SpecOrigin::Rollback).then(|| project_homes::resolve(step.state, spec, true));
    let mut spec = service::resolve(step.state, restored.transpose()?.as_ref().unwrap_or(spec))?;
    release_name(step, &spec)?;
    // A service that is still stopping after it was pruned continues with the instances that it has left.
    let known = step.state.service_by_name(&spec.name).filter(|one| !one.deleting || one.pruned).cloned();
    let id = known.as_ref().map_or(new_id, |service| service.id);
    let change = if let Some(known) = known {
        service::check_no_run(step.state, &known)?;
        service::check_same_identity(&known.spec, &spec)?;
        service::check_republished(step, &known, &spec)?;
        keep_restart(&mut spec, &known.spec);
        let renewed = renewed(&known);
        if renewed != *known {
            step.put_service(renewed.clone());
        }
        let has_changed = service::replace(step, renewed, &spec, origin);
        // Only now, because the ports of its previous spec may belong to another service.
        if let Some(service) = step.state.service(id).filter(|service| service.pruned).cloned() {
            step.put_service(Service { pruned: false, ..Service::clone(&service) });
        }
        if step.state.service(id).is_some_and(|one| rollout_readiness::may_be_retried(step.state, one)) {
            rollout::control(step, id, None, RolloutControl::Resume)?;
        }
        match (known.deleting, has_changed) {
            (true, _) => ServiceChange::Created,
            (false, true) => ServiceChange::Updated,
            (false, false) => ServiceChange::Unchanged,
        }
    } else {
        service::check_free(step.state, id, &spec.name)?;
        service::check_published(step.state, id, &spec)?;
        service::insert(step, id, &spec, origin);
        ServiceChange::Created
    };
    let stored = step.state.service(id).cloned().ok_or_else(|| service::not_found(id))?;
    step.state.index_frontends(&stored);
    if change != ServiceChange::Unchanged {
        step.state.update_removed_image(&stored.spec);
    }
    let spec = if stored.spec == spec { stored.spec.clone() } else { spec };
    Ok(DeployedService { id, generation: stored.generation, spec, change })
}

/// A pruned service cannot continue in another mode, so it is deleted now if its containers have exited. Their agents
/// remove containers that are no longer assigned.
fn release_name(step: &mut ApplyContext<'_>, spec: &ServiceSpec) -> Result<(), Rejection> {
    let pruned = step
        .state
        .service_by_name(&spec.name)
        .filter(|one| one.pruned && step.state.follows(ReplayRule::ModeChanges));
    let other_mode = pruned.filter(|one| service::check_same_identity(&one.spec, spec).is_err());
    let Some(id) = other_mode.map(|one| one.id) else { return Ok(()) };
    let remains: Vec<_> = step.state.instances_of(id).filter(|one| !one.lost).cloned().collect();
    if remains.iter().all(|one| one.occupies().is_none()) && !step.state.is_held_for_handover(id) {
        for one in remains {
            step.drop_instance(one.id);
        }
        service::finish_deletion(step, id);
    }
    step.state.service(id).map_or(Ok(()), |_| Err(service::being_deleted(&spec.name)))
}

/// The service without the marks of earlier deployments. An automatic rollback is no failure of the new one.
fn renewed(service: &Service) -> Service {
    let rollout = service.rollout.clone().map(|rollout| Rollout { rolled_back_because: None, ..rollout });
    Service { deleting: false, rollout, ..service.clone() }
}

/// Removing the label of the last restart would restart the service again. An API client can also omit a
/// part of a project's restart policy.
fn keep_restart(spec: &mut Arc<ServiceSpec>, current: &ServiceSpec) {
    if spec.is_in_project()
        && current.restart.unhealthy_after.is_some()
        && spec.restart == current.restart.fixed_part()
    {
        Arc::make_mut(spec).restart = current.restart;
    }
    if let Some(time) = current.container.labels.get(RESTARTED_LABEL) {
        let labels = &mut Arc::make_mut(spec).container.labels;
        labels.entry(RESTARTED_LABEL.to_owned()).or_insert_with(|| time.clone());
    }
}
