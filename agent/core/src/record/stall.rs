//! The deadline for the steps that create, start and stop a container, and what its misses say about the engine.
//!
//! Invariant: only results count, so a step that waits in the agent's queue misses no deadline. Each call has its own
//! timeout, and a stalled step is still retried. See `image` for pulls, which may take as long as they make progress.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{InstanceId, Timestamp, instance::InstancePhase, service::Mount};

use super::InstanceRecord;
use crate::{Assignments, EngineAction, RuntimeError};

/// A step has stalled if it still fails this long after its first failure. That allows for a restart of the engine.
const DEADLINE: Duration = Duration::from_secs(30);

/// What the steps of all instances show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EngineVerdict {
    #[default]
    Working,
    /// The cause may be one container, such as a large volume to fill or a process that cannot be killed.
    Suspect,
    /// Starts have timed out for the whole deadline, and none has succeeded.
    Hung,
}

/// An uninterrupted series of steps that the engine has not completed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stall {
    since: Timestamp,
    latest: Timestamp,
    /// The first timeout of a start since any container on the node has started.
    start_hangs_since: Option<Timestamp>,
    /// The error with which it missed the deadline.
    overdue: Option<String>,
}

type Records = BTreeMap<InstanceId, InstanceRecord>;

pub(crate) fn verdict(records: &Records) -> EngineVerdict {
    let stalls = || records.values().filter_map(|record| record.stall.as_ref());
    let first = stalls().filter_map(|stall| stall.start_hangs_since).min();
    let latest = stalls().filter_map(|stall| stall.start_hangs_since.and(Some(stall.latest))).max();
    if first.zip(latest).is_some_and(|(first, latest)| first + DEADLINE <= latest) {
        EngineVerdict::Hung
    } else if stalls().any(|stall| stall.overdue.is_some()) {
        EngineVerdict::Suspect
    } else {
        EngineVerdict::Working
    }
}

/// Records the result of a step.
pub(crate) fn note(
    records: &mut Records,
    assignments: &Assignments,
    action: &EngineAction,
    error: Option<&RuntimeError>,
    now: Timestamp,
) {
    let Some(instance) = action.instance() else { return };
    let is_start = matches!(action, EngineAction::Start { .. });
    if is_start && error.is_none() {
        let stalls = records.values_mut().filter_map(|record| record.stall.as_mut());
        stalls.for_each(|stall| stall.start_hangs_since = None);
    }
    let is_hung = error.is_some() && verdict(records) == EngineVerdict::Hung;
    let Some(record) = records.get_mut(&instance) else { return };
    // Any other error of a start ends the attempt, but a stop has no alternative.
    let is_stopping = record.phase() == InstancePhase::Stopping;
    let Some(error) = error.filter(|error| is_stopping || matches!(error, RuntimeError::Unavailable(_)))
    else {
        return record.end_stall(now);
    };
    let stall =
        record.stall.get_or_insert(Stall { since: now, latest: now, start_hangs_since: None, overdue: None });
    stall.latest = now;
    // A restarted agent removes the container instead of repeating its start, and a hung start blocks that too.
    let replaces_start = record.remade && !is_stopping && matches!(action, EngineAction::Remove { .. });
    if (is_start || replaces_start)
        && assignments.get(instance).is_some_and(|own| !own.container.mounts.iter().any(may_be_remote))
    {
        stall.start_hangs_since.get_or_insert(now);
    }
    if stall.overdue.is_none() && (is_hung || stall.since + DEADLINE <= now) {
        stall.overdue = Some(error.to_string());
        record.touch(now);
    }
}

/// Any host path or existing volume can be on a file server, whose outage must not discredit one node after the other.
fn may_be_remote(mount: &Mount) -> bool {
    !mount.source.is_empty() || !mount.options.driver.is_empty() || !mount.options.driver_options.is_empty()
}

impl InstanceRecord {
    /// Call this when the instance no longer waits for the engine.
    pub(crate) fn end_stall(&mut self, now: Timestamp) {
        if self.stall.take().is_some_and(|stall| stall.overdue.is_some()) {
            self.touch(now);
        }
    }

    /// The error of a stalled start or stop.
    pub(super) fn stall_error(&self) -> Option<&String> {
        let waits = self.phase() < InstancePhase::Running || self.phase() == InstancePhase::Stopping;
        self.stall.as_ref().filter(|_| waits)?.overdue.as_ref()
    }
}
