//! Stops and resumes individual services.
//!
//! Invariant: a service leaves [`StopPhase::Queued`] only when no stopping service that depends on it has a container on
//! a reachable node. Phases advance with every command, so they need neither a client nor a particular leader.

use std::time::Duration;

use skein_common::{
    ServiceId,
    event::{EventReason, EventSeverity},
    service::{JobPhase, ScheduleState},
};

use super::{early_success, ports::check_start};
use crate::{
    apply::ApplyContext,
    command::Rejection,
    state::Service,
    workloads::{
        command_runs::RunPurpose,
        lifecycle::{ServiceStop, StopPhase, StopTimeout},
    },
};

/// Returns whether the service was not stopped before.
pub(in crate::apply) fn stop(step: &mut ApplyContext<'_>, id: ServiceId) -> bool {
    let Some(service) = step.state.service(id) else { return false };
    // A user may have started a run since the last stop.
    let has_run = step.state.runs_of(id).any(|run| run.runs_now() && !run.deleting);
    let earlier = service.stop();
    if service.is_stopping() || (earlier.is_some() && !has_run) {
        return false;
    }
    // A service whose deletion has begun cannot resume serving.
    let phase = if step.state.is_retired(service) { StopPhase::Stopping } else { StopPhase::Queued };
    let mut service = Service::clone(service);
    let since = earlier.map_or(step.state.revision, |stop| stop.since);
    service.lifecycle.stop = Some(ServiceStop { phase, since });
    service.falls_back = false;
    early_success::accept(step, id);
    step.put_service(service);
    earlier.is_none()
}

/// Returns whether the service was stopped. The time since then counts toward no deadline, and misses no scheduled run.
pub(in crate::apply) fn resume(step: &mut ApplyContext<'_>, id: ServiceId) -> Result<bool, Rejection> {
    let Some(service) = step.state.service(id).filter(|one| one.is_stopped()) else { return Ok(false) };
    check_start(step.state, service)?;
    let (mut service, now) = (Service::clone(service), step.state.time);
    (service.lifecycle.stop, service.lifecycle.timeout, service.updated_at) = (None, None, now);
    // Waiting would keep a service that still runs from replacing its instances.
    if !service.spec.depends_on.is_empty()
        && service.schedule.is_none()
        && !step.state.has_exited(&service)
        && !step.state.instances_of(id).any(|one| one.is_live() && one.node.is_some())
    {
        service.await_dependencies();
    }
    service.schedule = service.schedule.map(|schedule| ScheduleState { since: now, ..schedule });
    if let Some(run) = service.job.as_mut().filter(|run| run.phase == JobPhase::Running) {
        run.started_at = now;
    }
    if let Some(rollout) = service.rollout.as_mut().filter(|rollout| rollout.is_in_progress()) {
        rollout.changed_at = now;
    }
    step.put_service(service.clone());
    let message = format!("service {} started", service.spec.name);
    step.service_event(EventSeverity::Info, EventReason::ServiceStarted, &service, message);
    Ok(true)
}

/// Sets the grace period of the service's existing instances.
pub(in crate::apply) fn set_timeout(step: &mut ApplyContext<'_>, id: ServiceId, timeout: Option<Duration>) {
    let Some((service, grace)) = step.state.service(id).zip(timeout) else { return };
    let mut service = Service::clone(service);
    let (revision, generation) = (step.state.revision, service.generation);
    service.lifecycle.timeout = Some(StopTimeout { grace, revision, generation });
    step.put_service(service);
}

pub(in crate::apply) fn advance(step: &mut ApplyContext<'_>) {
    let state = step.state.clone();
    let stopping = || state.index.stopping_services.iter().filter_map(|id| state.service(*id));
    let is_busy = |service: &Service| state.left_to_stop(service).next().is_some();
    let needed = state.dependencies_of(stopping().filter(|one| is_busy(one)));
    for service in stopping() {
        let is_queued = service.stop_phase() == Some(StopPhase::Queued);
        let is_killed =
            || state.left_to_stop(service).all(|one| state.stop_timeout(one) == Some(Duration::ZERO));
        if !is_busy(service) {
            enter(step, service, StopPhase::Stopped);
        } else if is_queued && (!needed.contains(service.spec.name.as_str()) || is_killed()) {
            enter(step, service, StopPhase::Stopping);
        }
    }
}

fn enter(step: &mut ApplyContext<'_>, service: &Service, phase: StopPhase) {
    let mut service = service.clone();
    service.lifecycle.stop = service.stop().map(|stop| ServiceStop { phase, ..stop });
    step.put_service(service.clone());
    // A `pre_start` step without a run is launched again after the start.
    let runs =
        step.state.runs_of(service.id).filter(|run| !run.deleting && run.purpose != Some(RunPurpose::OneOff));
    let unfinished = runs.filter(|run| run.runs_now()).chain(step.state.step_run(&service));
    for run in unfinished.cloned().collect::<Vec<_>>() {
        step.put_service(Service { deleting: true, ..Service::clone(&run) });
    }
}
