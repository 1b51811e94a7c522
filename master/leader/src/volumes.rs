//! The loop of volume tasks: which transition comes next, and which calls to agents are open.
//!
//! Invariant: a driver commits one transition at a time, and calls an agent only after that. Only the call for a task's
//! current version stays open.
//!
//! See `volume_tasks` in `master/planner` for the transitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{NodeId, Revision, Timestamp, VolumeTaskId};
use skein_master_planner::{
    start_checks::StartSurvey,
    volume_tasks::{StepResult, Transition, VolumePlanner},
};
use skein_master_state::{
    ClusterState,
    storage::volume_tasks::{TaskStep, VolumeTask},
};

/// Interval between checks of deadlines and schedules, and the delay before a step is retried.
pub const TICK: Duration = Duration::from_secs(1);
/// Interval between checks while a task waits for a replica or an agent.
const BUSY_TICK: Duration = Duration::from_millis(100);
/// Interval between checks of schedules while the state is unchanged.
const IDLE: Duration = Duration::from_secs(10);

/// `H`: the driver's handle of a call, which is dropped when the call is closed.
#[derive(Debug)]
pub struct VolumeLoop<H> {
    calls: BTreeMap<VolumeTaskId, AgentCall<H>>,
    /// The monotonic time and the revision at which no schedule was due.
    scheduled: (Duration, Revision),
    /// What the nodes lack for the services of unresponsive nodes. The driver keeps it current.
    pub starts: Arc<StartSurvey>,
}

#[derive(Debug)]
struct AgentCall<H> {
    version: u32,
    /// Kept until the transition that it causes is committed.
    result: Option<StepResult>,
    handle: H,
}

impl<H> Default for VolumeLoop<H> {
    fn default() -> Self {
        Self { calls: BTreeMap::new(), scheduled: Default::default(), starts: Arc::default() }
    }
}

impl<H> VolumeLoop<H> {
    /// The input for decisions. See [`VolumePlanner::agents`].
    #[must_use]
    pub fn planner(
        &self,
        state: Arc<ClusterState>,
        agents: BTreeSet<NodeId>,
        now: Timestamp,
    ) -> VolumePlanner {
        VolumePlanner {
            tasks: state.volume_tasks().clone(),
            state,
            agents,
            calls: self.calls.keys().copied().collect(),
            starts: self.starts.clone(),
            now,
        }
    }

    /// Must precede each decision, and follow each commit.
    pub fn close_outdated_calls(&mut self, state: &ClusterState) {
        let tasks = state.volume_tasks();
        self.calls.retain(|id, call| tasks.get(*id).is_some_and(|task| task.version == call.version));
    }

    /// The next transition that no user has requested. `id` names a new task.
    pub fn next(
        &mut self,
        planner: &VolumePlanner,
        elapsed: Duration,
        id: VolumeTaskId,
    ) -> Option<Transition> {
        let reported =
            self.calls.iter().find_map(|(id, call)| planner.report(*id, call.version, call.result.clone()?));
        let (next, revision) = (reported.or_else(|| planner.next(id)), planner.state.revision());
        if next.is_some()
            || elapsed < self.scheduled.0 + if revision == self.scheduled.1 { IDLE } else { TICK }
        {
            return next;
        }
        let due = planner.next_due(id);
        if due.is_none() {
            self.scheduled = (elapsed, revision);
        }
        due
    }

    pub fn open_call(&mut self, task: &VolumeTask, handle: H) {
        self.calls.insert(task.id, AgentCall { version: task.version, result: None, handle });
    }

    pub fn handle(&mut self, task: VolumeTaskId) -> Option<&mut H> {
        Some(&mut self.calls.get_mut(&task)?.handle)
    }

    /// `None` = the outcome is unknown, so the step is retried.
    pub fn end_call(&mut self, task: &VolumeTask, result: Option<StepResult>) {
        match self.calls.get_mut(&task.id).filter(|call| call.version == task.version) {
            Some(call) if result.is_some() => call.result = result,
            Some(_) => drop(self.calls.remove(&task.id)),
            None => {}
        }
    }
}

/// How long to wait once there is no next transition, unless a call ends or a user acts.
#[must_use]
pub fn pause(state: &ClusterState) -> Duration {
    let mut tasks = state.volume_tasks().active();
    if tasks.any(|task| matches!(task.step, TaskStep::Stopping | TaskStep::Starting)) {
        BUSY_TICK
    } else {
        TICK
    }
}
