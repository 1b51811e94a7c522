//! Keeps a recovery from repeating scheduled runs.
//!
//! Invariant: a due time between the backup and the end of the recovery never starts a run, because the lost masters
//! may have started one.

use std::{iter, sync::Arc};

use skein_common::{ServiceId, Timestamp, service::CronCalendar};

use crate::{
    command::{MAX_PASSED, Plan, ScheduleStep},
    state::{ClusterState, Service},
};

/// The plan that records those due times as missed. It must be committed before the recovery finishes.
#[must_use]
pub fn skipped_runs(state: &ClusterState, now: Timestamp) -> Option<Plan> {
    let skip = |service: &Arc<Service>| {
        let schedule = service.spec.schedule.as_ref().filter(|schedule| !schedule.suspend)?;
        let calendar = CronCalendar::of(schedule).ok()?;
        let first = calendar.after(service.schedule?.decided()).filter(|first| *first <= now)?;
        let due = calendar.latest(now).unwrap_or(first).max(first);
        let earlier = iter::successors(Some(first), |at| calendar.after(*at)).take_while(|at| *at < due);
        let passed = earlier.zip(1..=MAX_PASSED).last().map_or(0, |(_, count)| count);
        // No run is created, so any unused ID will do.
        let (owner, run) = (service.id, ServiceId::from_random(u64::MAX));
        Some(ScheduleStep { owner, drawn_from: service.modified_revision, due, passed, late: true, run })
    };
    let schedules: Vec<_> = state.services().filter_map(skip).collect();
    (!schedules.is_empty()).then(|| Plan { schedules, ..Plan::default() })
}
