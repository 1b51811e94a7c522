//! Applies schedules: due times become runs, and users start jobs and suspend or resume schedules. Also releases
//! services that were waiting for their dependencies.
//!
//! Invariant: a single command records the schedule's last handled due time and creates the run, and due times that
//! were already handled are skipped. A due time therefore never runs twice. A run is a separate service, with the spec
//! that its owner had when the run's dependencies were met, and executes as a job.
//!
//! See `master/planner` for when a schedule is due.

use std::sync::Arc;

use skein_common::{
    Revision, ServiceId, Timestamp,
    event::{EventReason, EventSeverity},
    service::{
        ConcurrencyPolicy, Generation, JobPhase, JobRun, Schedule, ScheduleState, ServiceSpec,
        rollout::Rollout,
    },
};

use crate::{
    apply::{
        ApplyCommandResult, ApplyContext, config,
        workloads::{
            generation,
            job_updates::spec_of_run,
            ports::check_start,
            service::{changeable, check_no_run, delete},
            stops,
        },
    },
    command::{
        CommandOutcome, DependencyRelease, MAX_PASSED, ObjectKind, Precondition, Rejection, ScheduleStep,
    },
    replay_rules::ReplayRule,
    state::{Service, Wait},
    workloads::lifecycle::Lifecycle,
};

/// Maximum number of concurrent runs of one schedule.
pub(in crate::apply) const MAX_RUNS: usize = 32;

/// Handles one due time.
pub(in crate::apply) fn conclude(step: &mut ApplyContext<'_>, due: &ScheduleStep) {
    let Some(owner) = step.state.service(due.owner).cloned() else { return };
    let (Some(schedule), Some(state)) = (&owner.spec.schedule, owner.schedule) else { return };
    let stale = owner.modified_revision != due.drawn_from || due.due <= state.decided();
    if stale || owner.deleting || step.state.services.contains_key(&due.run) {
        return;
    }
    let decided = ScheduleState { last: Some(due.due), ..state };
    step.put_service(Service { schedule: Some(decided), ..Service::clone(&owner) });
    emit_missed_event(step, &owner, due);
    if due.late {
        return;
    }
    if step.state.ran_early(owner.id, due.due) {
        let message = format!(
            "run of {} due at {} skipped: it was due earlier, while a master's clock was ahead",
            owner.spec.name, due.due
        );
        step.service_event(EventSeverity::Warning, EventReason::RunSkipped, &owner, message);
        return;
    }
    let active: Vec<_> =
        step.state.active_runs(owner.id).map(|run| (run.id, run.spec.name.clone())).collect();
    match (schedule.concurrency, active.first()) {
        (ConcurrencyPolicy::Forbid, Some((_, name))) => {
            let message =
                format!("run of {} due at {} skipped: {name} is still running", owner.spec.name, due.due);
            step.service_event(EventSeverity::Warning, EventReason::RunSkipped, &owner, message);
            return;
        }
        (ConcurrencyPolicy::Replace, Some(_)) => {
            for (run, name) in &active {
                let message = format!("run {name} of {} replaced by the next run", owner.spec.name);
                step.service_event(EventSeverity::Warning, EventReason::RunReplaced, &owner, message);
                // The run cannot be missing, because it was found just before.
                let _ = delete(step, *run, None);
            }
        }
        // The runs apparently never finish. Starting more would only consume more resources.
        (ConcurrencyPolicy::Allow, Some(_)) if active.len() >= MAX_RUNS => {
            let message = format!(
                "run of {} due at {} skipped: {MAX_RUNS} runs are still active",
                owner.spec.name, due.due
            );
            step.service_event(EventSeverity::Warning, EventReason::RunSkipped, &owner, message);
            return;
        }
        (ConcurrencyPolicy::Allow | ConcurrencyPolicy::Forbid | ConcurrencyPolicy::Replace, _) => {}
    }
    let run = begin(step, &owner, due.run, due.due);
    let message = format!("run {} of {} started, due at {}", run.spec.name, owner.spec.name, due.due);
    step.service_event(EventSeverity::Info, EventReason::RunStarted, &owner, message);
}

fn emit_missed_event(step: &mut ApplyContext<'_>, owner: &Service, due: &ScheduleStep) {
    let missed = due.passed.saturating_add(u32::from(due.late));
    if missed > 0 {
        let times = match missed {
            1 => "1 scheduled run".to_owned(),
            MAX_PASSED.. => format!("{MAX_PASSED} or more scheduled runs"),
            _ => format!("{missed} scheduled runs"),
        };
        let until = if due.late { "up to" } else { "before" };
        let message = format!("{} missed {times} {until} {}", owner.spec.name, due.due);
        step.service_event(EventSeverity::Warning, EventReason::RunMissed, owner, message);
    }
}

/// Creates a run with the current spec of the owner.
fn begin(step: &mut ApplyContext<'_>, owner: &Service, id: ServiceId, at: Timestamp) -> Service {
    let name = free_name(step, &owner.spec.name, at);
    let run = new_run(step, owner, id, spec_of_run(step.state, owner, name), at);
    step.put_service(run.clone());
    run
}

pub(in crate::apply) fn new_run(
    step: &ApplyContext<'_>,
    owner: &Service,
    id: ServiceId,
    spec: Arc<ServiceSpec>,
    at: Timestamp,
) -> Service {
    Service {
        id,
        waits: !spec.depends_on.is_empty(),
        address: None,
        autoscale: None,
        spec,
        generation: Generation(1),
        deleting: false,
        lifecycle: Lifecycle::default(),
        pruned: false,
        held_as: None,
        kept: Vec::new(),
        failed: Vec::new(),
        blocked_by: None,
        falls_back: false,
        sees_clients_by_default: owner.sees_clients_by_default,
        origins: Vec::new(),
        rollout: None,
        job: Some(JobRun::begin(Generation(1), step.state.time)),
        schedule: None,
        owner: Some(owner.id),
        scheduled_for: Some(at),
        purpose: None,
        pending_steps: None,
        created_at: step.state.time,
        updated_at: step.state.time,
        created_revision: step.state.revision,
        modified_revision: step.state.revision,
        user_revision: step.state.revision,
    }
}

/// The name of the run is derived from its time. A suffix is added when another service has that name.
fn free_name(step: &ApplyContext<'_>, owner: &str, at: Timestamp) -> String {
    let name = Schedule::run_name(owner, at);
    if step.state.service_by_name(&name).is_none() {
        return name;
    }
    let others = ('b'..='z').map(|letter| format!("{name}{letter}"));
    let free = others.into_iter().find(|other| step.state.service_by_name(other).is_none());
    // The name of a run can be 16 characters longer than its owner's, so this suffix fits only when the owner's name is
    // short. In practice it is never needed, because 25 names for the same second would have to be taken.
    free.unwrap_or_else(|| format!("{name}-{}", step.state.revision.0 % 1_000))
}

/// Starts a run immediately at a user's request, regardless of the schedule and of other runs.
pub(in crate::apply) fn run_now(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    expected: Option<Revision>,
    run: ServiceId,
) -> ApplyCommandResult {
    let service = changeable(step.state, id, expected)?;
    check_no_run(step.state, &service)?;
    let name = service.spec.name.clone();
    if !service.spec.mode.is_job() {
        let mode = service.spec.mode.name();
        let message = format!("service {name} is a {mode} service: only jobs can be run");
        return Precondition::WrongMode.reject(message);
    }
    if service.is_stopping() {
        return Precondition::Busy.reject(format!("job {name} is stopping: retry when it has stopped"));
    }
    if service.spec.schedule.is_none() {
        check_start(step.state, &service)?;
        // A run that a stop has interrupted continues.
        if !(service.is_stopped() && service.runs_now()) {
            rerun_job(step, &service)?;
        }
        stops::resume(step, id)?;
        return Ok(CommandOutcome::Service(id));
    }
    if step.state.services.contains_key(&run) {
        return Err(Rejection::AlreadyExists { kind: ObjectKind::Service, name: run.to_string() });
    }
    let at = step.state.time;
    let run = begin(step, &service, run, at);
    let message = format!("run {} of {name} started by a user", run.spec.name);
    step.service_event(EventSeverity::Info, EventReason::RunStarted, &service, message);
    Ok(CommandOutcome::Service(run.id))
}

fn rerun_job(step: &mut ApplyContext<'_>, service: &Service) -> ApplyCommandResult {
    let name = &service.spec.name;
    if service.job.as_ref().is_some_and(|run| run.phase == JobPhase::Running) {
        let message = format!("job {name} is still running: wait for it to finish, or remove it");
        return Precondition::Busy.reject(message);
    }
    // A secret may have changed during the previous run.
    let latest = config::resolve(step.state, &service.spec)
        .ok()
        .filter(|_| step.state.follows(ReplayRule::JobContinuity));
    let again = generation::begin(step, service, latest.unwrap_or_else(|| service.spec.clone()), false);
    let message = format!("job {name} restarted by a user");
    step.put_service(again.clone());
    step.service_event(EventSeverity::Info, EventReason::RunStarted, &again, message);
    Ok(CommandOutcome::Service(service.id))
}

/// Suspending a suspended schedule changes nothing.
pub(in crate::apply) fn control(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    expected: Option<Revision>,
    suspend: bool,
) -> ApplyCommandResult {
    let service = changeable(step.state, id, expected)?;
    let mut spec = ServiceSpec::clone(&service.spec);
    let Some(schedule) = &mut spec.schedule else {
        return Precondition::WrongMode.reject(format!("service {} has no schedule", service.spec.name));
    };
    if schedule.suspend == suspend {
        return Ok(CommandOutcome::Service(id));
    }
    schedule.suspend = suspend;
    let (reason, what) = if suspend {
        (EventReason::ScheduleSuspended, "suspended")
    } else {
        (EventReason::ScheduleResumed, "resumed")
    };
    let message = format!("schedule of {} {what}", spec.name);
    let at = step.state.time;
    let changed = Service { spec: Arc::new(spec), updated_at: at, ..service.clone() };
    let changed = generation::with_schedule(&service, changed, at);
    step.put_service(changed.clone());
    step.service_event(EventSeverity::Info, reason, &changed, message);
    Ok(CommandOutcome::Service(id))
}

/// The dependencies of the service are available. The deadlines of its run and its rollout count from now.
pub(in crate::apply) fn release(step: &mut ApplyContext<'_>, release: DependencyRelease) {
    let Some(service) = step.state.service(release.service).cloned() else { return };
    if !matches!(service.wait(), Some(Wait::Dependencies { .. })) || service.generation != release.generation
    {
        return;
    }
    let at = step.state.time;
    let job = service.job.clone().map(|run| JobRun { started_at: at, ..run });
    let rollout = service.rollout.clone().map(|rollout| Rollout { changed_at: at, ..rollout });
    step.put_service(Service { waits: false, job, rollout, ..Service::clone(&service) });
}
