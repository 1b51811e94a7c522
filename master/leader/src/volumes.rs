//! The loop of volume tasks: which transition comes next, and which calls to agents are open.
//!
//! Invariant: a driver commits one transition at a time, and calls an agent only after that. Only the call for a task's
//! current version stays open.
//!
//! See `volume_tasks` in `master/planner` for the transitions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_common::{NodeId, Revision, Timestamp, VolumeTaskId};
use skein_master_planner::volume_tasks::{StepResult, Transition, VolumePlanner};
use skein_master_state::{
    ClusterState,
    storage::volume_tasks::{TaskStep, VolumeTask, VolumeTasks},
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
    /// The tasks that cannot be replicated, because some masters may run version 0.2.
    pub unreplicated: VolumeTasks,
    calls: BTreeMap<VolumeTaskId, AgentCall<H>>,
    /// The monotonic time and the revision at which no schedule was due.
    scheduled: (Duration, Revision),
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
        Self { unreplicated: VolumeTasks::default(), calls: BTreeMap::new(), scheduled: Default::default() }
    }
}

impl<H> VolumeLoop<H> {
    /// The input for decisions. See [`VolumePlanner::agents`].
    #[must_use]
    pub fn planner(
        &self,
        state: Arc<ClusterState>,
        agents: BTreeMap<NodeId, bool>,
        now: Timestamp,
    ) -> VolumePlanner {
        VolumePlanner {
            tasks: self.tasks(&state),
            state,
            agents,
            calls: self.calls.keys().copied().collect(),
            now,
        }
    }

    fn tasks(&self, state: &ClusterState) -> VolumeTasks {
        let mut tasks = state.volume_tasks().clone();
        if tasks.sequence == 0 {
            return self.unreplicated.clone();
        }
        // The feature level was raised while these were running. Their next transition replicates them.
        let own = self.unreplicated.active().filter(|task| state.volume_tasks().get(task.id).is_none());
        own.for_each(|task| tasks.put(task.clone()));
        tasks
    }

    /// Must precede each decision, and follow each commit. Returns the current tasks.
    pub fn close_outdated_calls(&mut self, state: &ClusterState) -> VolumeTasks {
        let tasks = self.tasks(state);
        self.calls.retain(|id, call| tasks.get(*id).is_some_and(|task| task.version == call.version));
        tasks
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

    /// How long to wait once there is no next transition, unless a call ends or a user acts.
    #[must_use]
    pub fn pause(&self, state: &ClusterState) -> Duration {
        let is_waiting = self
            .tasks(state)
            .active()
            .any(|task| matches!(task.step, TaskStep::Stopping | TaskStep::Starting));
        if is_waiting { BUSY_TICK } else { TICK }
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
