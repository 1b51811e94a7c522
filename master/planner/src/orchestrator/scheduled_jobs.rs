//! Decides when a scheduled job is due, and which of its runs are retained.
//!
//! Only the latest unhandled due time is proposed; earlier ones are skipped. At most one run therefore starts, no
//! matter how long the cluster had no leader or how far a clock jumped.
//!
//! Invariant: a scheduled service has no instances of its own. A time at or before the last handled due time is never
//! due again.
//!
//! Whether a run may overlap with active runs is decided by `apply`, against the state at that time.

use std::{cmp::Reverse, iter};

use skein_common::{
    ServiceId, Timestamp,
    instance::DesiredState,
    service::{ConcurrencyPolicy, CronCalendar, JobPhase, Schedule, ScheduleState, ServiceSpec},
};
use skein_master_state::{
    command::{JobVerdict, MAX_PASSED},
    state::Service,
};

use super::draft::PlanDraft;

/// Proposes the run that is due, and removes runs that are no longer kept.
pub(super) fn advance(draft: &mut PlanDraft<'_>, service: &Service) {
    let schedule = service.spec.schedule.as_ref();
    forget_runs(draft, service, schedule);
    let (Some(schedule), Some(state)) = (schedule, service.schedule) else { return };
    for instance in draft.state.instances_of(service.id) {
        draft.set_desired(instance, DesiredState::Remove, "its service now has a schedule");
    }
    if !schedule.suspend {
        tick(draft, service, schedule, state);
    }
}

fn tick(draft: &mut PlanDraft<'_>, service: &Service, schedule: &Schedule, state: ScheduleState) {
    // An invalid schedule was rejected on input, unless another version of Skein accepted it.
    let Ok(calendar) = CronCalendar::of(schedule) else { return };
    let decided = state.decided();
    let Some(first) = calendar.after(decided) else { return };
    if first > draft.now {
        return draft.wake(first);
    }
    let due = calendar.latest(draft.now).filter(|latest| *latest >= first).unwrap_or(first);
    let late = schedule.tolerance().is_some_and(|tolerance| draft.now.since(due) > tolerance);
    let passed = count(&calendar, first, due);
    if schedule.concurrency == ConcurrencyPolicy::Forbid && !late {
        end_stuck_runs(draft, service);
    }
    draft.due(service, due, passed, late);
    // Wakes the planner for the next time, even if nothing else happens.
    if let Some(next) = calendar.after(draft.now) {
        draft.wake(next);
    }
}

/// Cancels runs without a running container that have an earlier spec or wait for a lost node. Otherwise they could block
/// the schedule forever.
fn end_stuck_runs(draft: &mut PlanDraft<'_>, service: &Service) {
    let state = draft.state;
    for run in state.active_runs(service.id) {
        let is_running =
            state.instances_of(run.id).any(|i| i.occupies().is_some() && !draft.is_instance_lost(i));
        let Some(job) = run.job.as_ref().filter(|_| !is_running) else { continue };
        let reason = if state.instances_of(run.id).any(|one| draft.is_awaited(one)) {
            "replaced by the next run: its node is down".to_owned()
        } else if is_outdated(run, service) {
            format!("replaced by the next run: it never started, and {} has changed", service.spec.name)
        } else {
            continue;
        };
        draft.judge_job(run, job, JobVerdict::Fail, reason);
    }
}

/// Whether a run that started now would have a different spec.
fn is_outdated(run: &Service, service: &Service) -> bool {
    let now =
        ServiceSpec { name: run.spec.name.clone(), schedule: None, ..ServiceSpec::clone(&service.spec) };
    now != *run.spec
}

/// Number of due times from `first` on that are before `due`.
fn count(calendar: &CronCalendar, first: Timestamp, due: Timestamp) -> u32 {
    let times = iter::successors(Some(first), |time| calendar.after(*time)).take_while(|time| *time < due);
    (1..=MAX_PASSED).zip(times).last().map_or(0, |(passed, _)| passed)
}

/// Removes finished runs beyond the retention limit.
fn forget_runs(draft: &mut PlanDraft<'_>, service: &Service, schedule: Option<&Schedule>) {
    let (completed, failed) = schedule.map_or((0, 0), |s| (s.keep_completed, s.keep_failed));
    for (phase, keep) in [(JobPhase::Completed, completed), (JobPhase::Failed, failed)] {
        let runs = draft.state.scheduled_runs_of(service.id).filter(|run| !run.deleting);
        let over = runs.filter(|run| run.job.as_ref().is_some_and(|job| job.phase == phase));
        let mut over: Vec<(Option<Timestamp>, ServiceId)> =
            over.map(|run| (run.scheduled_for, run.id)).collect();
        over.sort_by_key(|run| Reverse(*run));
        let keep = usize::try_from(keep).unwrap_or(usize::MAX);
        over.into_iter().skip(keep).for_each(|(_, run)| draft.plan.expire.push(run));
    }
}

#[cfg(test)]
mod tests;
