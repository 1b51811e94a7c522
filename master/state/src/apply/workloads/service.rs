//! Applies the changes that users make to services.
//!
//! Invariant: names and open published ports are unique among all services, including those that are being deleted. A
//! generation never decreases.

mod routes;

use std::{collections::BTreeSet, fmt, sync::Arc};

use skein_common::{
    FieldViolation, Revision, ServiceId, Timestamp,
    event::{EventReason, EventSeverity},
    service::{Generation, JobPhase, JobRun, ScheduleState, ServiceMode, ServiceSpec, rollout::Rollout},
};

use super::{
    autoscale, completions, early_success,
    generation::{self, SpecOrigin},
    job_updates,
    ports::{check_ports, check_start},
    sizing, stops,
};
use crate::{
    apply::{ApplyCommandResult, ApplyContext, check_etag, config, networks, precondition},
    command::{Actor, CommandOutcome, ObjectKind, Precondition, Rejection, validation},
    replay_rules::ReplayRule,
    state::{ClusterState, Service, completions::is_same_work},
    workloads::command_runs::PendingSteps,
};

pub(in crate::apply) fn create(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    spec: &Arc<ServiceSpec>,
) -> ApplyCommandResult {
    let spec = &resolve(step.state, spec)?;
    check_free(step.state, id, &spec.name)?;
    check_published(step.state, id, spec)?;
    check_no_cycle(step.state, spec)?;
    insert(step, id, spec, SpecOrigin::User);
    Ok(CommandOutcome::Service(id))
}

/// The spec with the configs, secrets and networks that its names refer to now.
pub(in crate::apply) fn resolve(
    state: &ClusterState,
    spec: &Arc<ServiceSpec>,
) -> Result<Arc<ServiceSpec>, Rejection> {
    state.check_seals(spec)?;
    let spec = &super::project_homes::resolve(state, spec, false)?;
    crate::apply::images::check_files(state, spec)?;
    networks::resolve(state, &config::resolve(state, spec)?)
}

/// Creates a service from a spec that has been resolved and checked.
pub(in crate::apply) fn insert(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    spec: &Arc<ServiceSpec>,
    origin: SpecOrigin,
) {
    let (spec, autoscale) = autoscale::first(spec);
    let spec = &spec;
    let at = step.state.time;
    let has_schedule = spec.schedule.is_some();
    let is_new = origin == SpecOrigin::User;
    let waits = (is_new && !(spec.depends_on.is_empty() && spec.pre_start.is_empty()))
        || step.state.pruned_sharers(spec).next().is_some();
    let service = Service {
        id,
        spec: spec.clone(),
        generation: Generation(1),
        deleting: false,
        lifecycle: completions::inherited(step.state, None, spec, !is_new),
        pruned: false,
        held_as: None,
        kept: Vec::new(),
        failed: Vec::new(),
        rollout: None,
        job: (spec.mode.is_job() && !has_schedule).then(|| job_run(Generation(1), at, origin)),
        schedule: has_schedule.then(|| ScheduleState::begin(at)),
        owner: None,
        scheduled_for: None,
        purpose: None,
        pending_steps: (is_new && !spec.pre_start.is_empty()).then(PendingSteps::default),
        waits: waits && !has_schedule,
        blocked_by: None,
        falls_back: false,
        sees_clients_by_default: step.state.follows(ReplayRule::ClientAddresses),
        origins: Vec::new(),
        address: None,
        autoscale,
        created_at: step.state.time,
        updated_at: step.state.time,
        created_revision: step.state.revision,
        modified_revision: step.state.revision,
        user_revision: step.state.revision,
    };
    let message = format!("service {} created: {}", spec.name, wanted(spec));
    step.put_service(service.clone());
    step.service_event(EventSeverity::Info, EventReason::ServiceCreated, &service, message);
}

pub(in crate::apply) fn job_run(generation: Generation, at: Timestamp, origin: SpecOrigin) -> JobRun {
    let run = JobRun::begin(generation, at);
    match origin {
        SpecOrigin::User => run,
        SpecOrigin::Rollback => {
            let reason = "restored by a rollback, without running again".to_owned();
            JobRun { phase: JobPhase::Completed, reason, finished_at: Some(at), ..run }
        }
    }
}

pub(in crate::apply) fn update(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    expected: Option<Revision>,
    spec: &Arc<ServiceSpec>,
) -> ApplyCommandResult {
    let service = changeable(step.state, id, expected)?;
    check_no_run(step.state, &service)?;
    let spec = &resolve(step.state, spec)?;
    check_same_identity(&service.spec, spec)?;
    check_republished(step, &service, spec)?;
    check_no_cycle(step.state, spec)?;
    let restart = spec.container.known_labels().restart_marks();
    let restarts = restart.is_some() && restart != service.spec.container.known_labels().restart_marks();
    if restarts {
        check_ports(step.state, id, spec)?;
    }
    replace(step, service, spec, SpecOrigin::User);
    if restarts {
        stops::resume(step, id)?;
    }
    Ok(CommandOutcome::Service(id))
}

/// Gives a service a spec that has been resolved and checked. Returns whether that changes anything.
pub(in crate::apply) fn replace(
    step: &mut ApplyContext<'_>,
    service: Service,
    spec: &Arc<ServiceSpec>,
    origin: SpecOrigin,
) -> bool {
    let (spec, autoscale) = autoscale::updated_spec(step, &service, spec);
    let continued =
        job_updates::continued(step.state, &service, &spec).filter(|_| origin == SpecOrigin::User);
    let spec = continued.as_ref().unwrap_or(&spec);
    let retries = retry_failed_step(step, &service) || service.is_blocked();
    let discards_failure = job_updates::discards_failure(step.state, &service, spec, origin);
    if service.spec == *spec && service.autoscale == autoscale && !retries && !discards_failure {
        return false;
    }
    early_success::accept(step, service.id);
    if origin == SpecOrigin::User {
        sizing::reset_raised_limit(step, &service, spec);
    }
    let service = Service { autoscale, blocked_by: None, ..service };
    let at = step.state.time;
    let is_in_place = continued.is_some() || service.spec.can_reuse_instances(spec);
    let (updated, message) = if is_in_place && !discards_failure {
        let message = format!("service {} updated in place: {}", spec.name, wanted(spec));
        let waits = service.is_waiting() && !(spec.depends_on.is_empty() && spec.pre_start.is_empty());
        let origins = generation::amended_origins(step.state, &service, spec);
        (Service { spec: spec.clone(), waits, origins, updated_at: at, ..service.clone() }, message)
    } else {
        let mut next = generation::begin(step, &service, spec.clone(), origin == SpecOrigin::Rollback);
        if step.state.follows(ReplayRule::RolloutContinuity) && origin == SpecOrigin::User {
            keep_pause(&service, &mut next);
        }
        let generation = next.generation;
        let result =
            job_updates::kept_result(step.state, &service, spec).map(|run| JobRun { generation, ..run });
        let job = next.job.as_ref().map(|_| result.unwrap_or_else(|| job_run(generation, at, origin)));
        let updated = autoscale::wake_for_rollout(step, Service { job, ..next });
        let message = format!("service {} updated to generation {generation}: {}", spec.name, wanted(spec));
        (updated, message)
    };
    let had_schedule = service.schedule.is_some();
    let mut service = generation::with_schedule(&service, updated, at);
    if had_schedule && step.state.follows(ReplayRule::JobContinuity) {
        service.job = service.job.map(|run| job_run(run.generation, at, origin));
    }
    step.put_service(service.clone());
    step.service_event(EventSeverity::Info, EventReason::ServiceUpdated, &service, message);
    job_updates::update_waiting_runs(step, &service);
    true
}

/// A new version of a secret does not continue a rollout that a user has paused.
fn keep_pause(before: &Service, after: &mut Service) {
    let paused = before.rollout.as_ref().filter(|one| one.is_waiting_for_user() && one.is_paused_by_user());
    let is_rotation = before.spec.container.configs != after.spec.container.configs;
    if let Some(paused) = paused.filter(|_| is_rotation && is_same_work(&before.spec, &after.spec)) {
        let pause = |next| Rollout { phase: paused.phase, reason: paused.reason.clone(), ..next };
        after.rollout = after.rollout.take().map(pause);
    }
}

/// Deletes the run of a failed `pre_start` step, so that the planner starts another. Returns whether there was one.
pub(in crate::apply) fn retry_failed_step(step: &mut ApplyContext<'_>, service: &Service) -> bool {
    let failed = step.state.step_run(service).filter(|run| !run.runs_now()).map(|run| run.id);
    failed.is_some_and(|run| delete(step, run, None).is_ok())
}

pub(in crate::apply) fn scale(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    expected: Option<Revision>,
    replicas: u32,
    stops: bool,
) -> ApplyCommandResult {
    let service = changeable(step.state, id, expected)?;
    let Some(before) = service.spec.replicas() else {
        return Precondition::WrongMode.reject(format!(
            "service {} is a {} service and cannot be scaled",
            service.spec.name,
            service.spec.mode.name()
        ));
    };
    let mut spec = ServiceSpec::clone(&service.spec);
    spec.mode = ServiceMode::Replicated { replicas };
    // For old logs, see `validation`.
    validation::refuse(validation::replicas(replicas))?;
    if replicas > 0 {
        check_start(step.state, &service)?;
    }
    let autoscale = autoscale::scale_manually(step, &service, replicas, stops)?;
    if before == replicas && service.autoscale == autoscale && !service.is_stopped() {
        return Ok(CommandOutcome::Service(id));
    }
    let message = format!("service {} scaled from {before} to {replicas}", spec.name);
    let service = Service { autoscale, spec: Arc::new(spec), updated_at: step.state.time, ..service };
    step.put_service(service.clone());
    if before != replicas {
        step.service_event(EventSeverity::Info, EventReason::ServiceScaled, &service, message);
    }
    if replicas > 0 {
        stops::resume(step, id)?;
    }
    Ok(CommandOutcome::Service(id))
}

/// Deleting a service again changes nothing.
pub(in crate::apply) fn delete(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    expected: Option<Revision>,
) -> ApplyCommandResult {
    let service = step.state.services.get(&id).ok_or_else(|| not_found(id))?;
    if service.deleting {
        return Ok(CommandOutcome::Service(id));
    }
    check_etag(ObjectKind::Service, expected, service.modified_revision)?;
    let service = Service { deleting: true, updated_at: step.state.time, ..Service::clone(service) };
    let message = format!("service {} is being deleted", service.spec.name);
    early_success::accept(step, id);
    step.put_service(service.clone());
    step.service_event(EventSeverity::Info, EventReason::ServiceDeleting, &service, message);
    // The runs of a schedule are deleted with it.
    let runs: Vec<_> = step.state.runs_of(id).map(|run| run.id).collect();
    for run in runs {
        delete(step, run, None)?;
    }
    Ok(CommandOutcome::Service(id))
}

/// Returns the service if it may be changed and is still at the revision `expected`.
pub(in crate::apply) fn changeable(
    state: &ClusterState,
    id: ServiceId,
    expected: Option<Revision>,
) -> Result<Service, Rejection> {
    let service = state.services.get(&id).ok_or_else(|| not_found(id))?;
    if service.deleting {
        return Err(being_deleted(&service.spec.name));
    }
    check_etag(ObjectKind::Service, expected, service.modified_revision)?;
    Ok(Service::clone(service))
}

/// Rejects changes to a run of a schedule. A run keeps the spec that its owner had when the run started.
pub(in crate::apply) fn check_no_run(state: &ClusterState, service: &Service) -> Result<(), Rejection> {
    let Some(owner) = service.owner else { return Ok(()) };
    let owner = state.services.get(&owner).map_or_else(|| owner.to_string(), |owner| owner.spec.name.clone());
    Precondition::Immutable.reject(format!(
        "{} is a run of {owner} and cannot be changed: update {owner} instead, which affects future runs",
        service.spec.name
    ))
}

/// Rejects dependency cycles, because their services would wait forever.
pub(in crate::apply) fn check_no_cycle(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Rejection> {
    let mut dependencies = spec.depends_on.iter().enumerate();
    let Some((position, dependency)) = dependencies.find(|(_, one)| reaches(state, &one.service, &spec.name))
    else {
        return Ok(());
    };
    let field = format!("spec.depends_on[{position}].service");
    let description =
        format!("dependency cycle: {} depends on {}, directly or indirectly", dependency.service, spec.name);
    Err(Rejection::Invalid { violations: vec![FieldViolation { field, description }] })
}

/// Whether `from` is `to`, or depends on it directly or indirectly.
pub(in crate::apply) fn reaches(state: &ClusterState, from: &str, to: &str) -> bool {
    let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
    while let Some(name) = open.pop() {
        if name == to {
            return true;
        }
        if seen.insert(name) {
            let known = state.service_by_name(name).into_iter();
            open.extend(known.flat_map(|service| &service.spec.depends_on).map(|next| next.service.as_str()));
        }
    }
    false
}

pub(in crate::apply) fn check_free(state: &ClusterState, id: ServiceId, name: &str) -> Result<(), Rejection> {
    match state.service_by_name(name) {
        Some(service) if service.deleting => Err(being_deleted(name)),
        Some(_) => Err(exists(name)),
        // The spec is still needed by instances of a deleted service that wait for their lost node.
        None if state.services.contains_key(&id) || state.instances_of(id).next().is_some() => {
            Err(exists(&id.to_string()))
        }
        None => Ok(()),
    }
}

pub(in crate::apply) fn check_same_identity(
    before: &ServiceSpec,
    after: &ServiceSpec,
) -> Result<(), Rejection> {
    if before.name != after.name {
        return Precondition::Immutable.reject(format!(
            "spec.name cannot be changed from {:?} to {:?}: create a new service",
            before.name, after.name
        ));
    }
    if std::mem::discriminant(&before.mode) == std::mem::discriminant(&after.mode) {
        return Ok(());
    }
    Precondition::Immutable.reject(format!(
        "spec.mode cannot be changed from {} to {}: create a new service",
        before.mode.name(),
        after.mode.name()
    ))
}

pub(in crate::apply) fn check_published(
    state: &ClusterState,
    id: ServiceId,
    spec: &ServiceSpec,
) -> Result<(), Rejection> {
    check_ports(state, id, spec)?;
    routes::check(state, id, spec, &[])
}

/// Like [`check_published`], for a service that exists. Stacks that share a port cannot be deployed together, so an
/// operator may change their `proxy_from` one at a time. A deployer must not decide whom the others trust.
pub(in crate::apply) fn check_republished(
    step: &ApplyContext<'_>,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<(), Rejection> {
    let may_differ = step.state.follows(ReplayRule::ProxyFromChanges)
        && !service.pruned
        && (matches!(step.actor, Actor::User | Actor::Person(_) | Actor::TokenHolder { .. })
            || service.spec.balance.proxy_from == spec.balance.proxy_from);
    // A stopped service needs its ports only when it starts, so it does not block a rollback of its stack.
    if !service.has_closed_ports()
        || service.deleting
        || service.spec.ports != spec.ports
        || !step.state.follows(ReplayRule::ReleasedPorts)
    {
        check_ports(step.state, service.id, spec)?;
    }
    routes::check(step.state, service.id, spec, if may_differ { &service.spec.routes } else { &[] })
}

fn wanted(spec: &ServiceSpec) -> impl fmt::Display {
    let image = &spec.container.image;
    fmt::from_fn(move |f| match spec.mode {
        ServiceMode::Replicated { replicas } => write!(f, "{replicas} × {image}"),
        ServiceMode::Job { completions, .. } => write!(f, "{completions} runs of {image}"),
        ServiceMode::Global => write!(f, "{image} on every matching node"),
        ServiceMode::GlobalJob => write!(f, "one run of {image} on every matching node"),
    })
}

pub(in crate::apply) fn not_found(id: ServiceId) -> Rejection {
    Rejection::NotFound { kind: ObjectKind::Service, id: id.to_string() }
}

/// Instances that were lost with their node can outlive their service. They are removed when the node comes back or is
/// deleted.
pub(in crate::apply) fn finish_deletion(step: &mut ApplyContext<'_>, id: ServiceId) {
    let Some(service) = step.state.service(id).cloned() else { return };
    let left =
        step.state.instances_of(id).any(|instance| !instance.lost) || step.state.runs_of(id).next().is_some();
    if !service.deleting || left {
        return;
    }
    step.drop_service(id);
    let message = format!("service {} deleted", service.spec.name);
    step.service_event(EventSeverity::Info, EventReason::ServiceDeleted, &service, message);
}

fn exists(name: &str) -> Rejection {
    Rejection::AlreadyExists { kind: ObjectKind::Service, name: name.to_owned() }
}

pub(in crate::apply) fn being_deleted(name: &str) -> Rejection {
    precondition(
        Precondition::BeingDeleted,
        format!("service {name} is being deleted: its instances are still stopping"),
    )
}
