//! Applies the planner's verdicts on jobs, and deletes jobs that are no longer retained.
//!
//! Invariant: a run finishes only once. Verdicts on an earlier generation are skipped.

use skein_common::{
    InstanceId, ServiceId,
    event::{
        EventReason,
        EventSeverity::{Info, Warning},
    },
    instance::{DesiredState, InstancePhase, Slot},
    service::{JobPhase, JobRun, ScheduleState},
};

use crate::{
    apply::ApplyContext,
    command::{JobStep, JobVerdict},
    replay_rules::ReplayRule,
    state::Service,
};

pub(in crate::apply) fn conclude(step: &mut ApplyContext<'_>, conclusion: &JobStep) {
    let Some(service) = step.state.service(conclusion.service).cloned() else { return };
    let Some(run) = service.job.clone() else { return };
    if run.generation != conclusion.generation || run.phase != JobPhase::Running || service.deleting {
        return;
    }
    let name = &service.spec.name;
    let (severity, event, phase, message) = match conclusion.verdict {
        JobVerdict::Complete => {
            let but =
                if conclusion.reason.is_empty() { String::new() } else { format!("; {}", conclusion.reason) };
            (Info, EventReason::JobCompleted, JobPhase::Completed, format!("job {name} completed{but}"))
        }
        JobVerdict::Fail => {
            let message = format!("job {name} failed: {}", conclusion.reason);
            (Warning, EventReason::JobFailed, JobPhase::Failed, message)
        }
    };
    let finished_at = Some(step.state.time);
    let job = Some(JobRun { phase, finished_at, reason: conclusion.reason.clone(), ..run });
    let service = Service { job, ..Service::clone(&service) };
    step.put_service(service.clone());
    step.service_event(severity, event, &service, message);
    record_on_schedule(step, &service, conclusion);
    if phase == JobPhase::Completed {
        super::command_runs::completed(step, &service);
    }
}

/// Users know a scheduled job by its own name, and its runs are deleted after a while.
fn record_on_schedule(step: &mut ApplyContext<'_>, run: &Service, conclusion: &JobStep) {
    if !step.state.follows(ReplayRule::ScheduleResults) || run.purpose.is_some() {
        return;
    }
    let Some(owner) = run.owner.and_then(|id| step.state.service(id)).cloned() else { return };
    let Some(schedule) = owner.schedule else { return };
    let last_run_failed = matches!(conclusion.verdict, JobVerdict::Fail);
    if last_run_failed != schedule.last_run_failed {
        let schedule = Some(ScheduleState { last_run_failed, ..schedule });
        step.put_service(Service { schedule, ..Service::clone(&owner) });
    }
    let what = format!("run {} of {}", run.spec.name, owner.spec.name);
    if last_run_failed {
        let message = format!("{what} failed: {}", conclusion.reason);
        step.service_event(Warning, EventReason::RunFailed, &owner, message);
    } else if schedule.last_run_failed {
        let message = format!("{what} completed");
        step.service_event(Info, EventReason::RunRecovered, &owner, message);
    }
}

/// Stores the result of an instance in its run before the record is deleted with the node. A completed slot is
/// therefore not run again, and failures still count.
pub(in crate::apply) fn keep_result(step: &mut ApplyContext<'_>, id: InstanceId) {
    let Some(instance) = step.state.instance(id).cloned() else { return };
    let Some(service) = step.state.service(instance.service).cloned() else { return };
    let (Some(run), Slot::Number(slot)) = (&service.job, instance.slot) else { return };
    // Results of the other instances have already been carried over to their successors.
    let counts = instance.desired == DesiredState::Run && !instance.lost;
    if instance.generation != run.generation || !counts {
        return;
    }
    let observed = &instance.observed;
    let mut run = run.clone();
    let restarts = observed.failed_attempts();
    let failures = u64::from(instance.failures) + u64::from(restarts) + u64::from(instance.has_failed());
    run.past_failures = run.past_failures.saturating_add(failures);
    if observed.progress.phase == InstancePhase::Stopped && observed.exit_code == Some(0) {
        run.done.insert(slot);
    }
    step.put_service(Service { job: Some(run), ..Service::clone(&service) });
}

/// Deletes a finished job, because its TTL has expired or enough later runs of its schedule are retained.
pub(in crate::apply) fn expire(step: &mut ApplyContext<'_>, id: ServiceId) {
    let Some(service) = step.state.service(id).cloned() else { return };
    let over = service.job.as_ref().is_some_and(|run| run.phase != JobPhase::Running);
    if !over || service.deleting {
        return;
    }
    crate::apply::workloads::completions::record_expiry(step.state, &service);
    let service = Service { deleting: true, ..Service::clone(&service) };
    let message =
        format!("job {} is being deleted: it has finished and is no longer retained", service.spec.name);
    step.put_service(service.clone());
    step.service_event(Info, EventReason::ServiceDeleting, &service, message);
}
