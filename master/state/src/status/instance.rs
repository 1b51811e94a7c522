//! Derives what one instance is doing from its last report, its node and its spec.

use std::time::Duration;

use skein_common::{
    Timestamp,
    instance::{DesiredState, Instance, InstancePhase, MAX_TRANSITIONS},
    service::{RestartCondition, ServiceSpec},
};

use crate::{ClusterState, state::completions::may_be_one_shot};

/// Without a health check, a container in a crash loop is ready for a moment after each start.
const STEADY_AFTER: Duration = Duration::from_mins(1);

/// What a service or an instance is doing, from the least to the most urgent. `run_state.proto` defines each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum RunState {
    #[default]
    Idle,
    Scheduled,
    Stopped,
    Completed,
    Ready,
    Starting,
    Pending,
    Unknown,
    Exited,
    Failing,
}

impl RunState {
    #[must_use]
    pub fn of(state: &ClusterState, instance: &Instance) -> Self {
        let (observed, spec) = (&instance.observed, state.spec_of(instance));
        let runs_once = spec.is_some_and(|spec| spec.restart.condition == RestartCondition::None);
        match observed.progress.phase {
            _ if instance.desired != DesiredState::Run => Self::Stopped,
            _ if instance.has_completed() => spec.map_or(Self::Completed, |spec| Self::after_success(spec)),
            InstancePhase::Failed if runs_once => Self::Exited,
            InstancePhase::Stopped | InstancePhase::Failed | InstancePhase::Rejected => Self::Failing,
            _ if state.is_out_of_reach(instance) || state.is_unconfirmed(instance) => Self::Unknown,
            _ if observed.has_closed_route || missing_data(state, instance).is_some() => Self::Failing,
            _ if instance.is_ready() => Self::Ready,
            phase if phase >= InstancePhase::Ready || consecutive_failures(instance) > 0 => Self::Failing,
            // A project's container keeps running although it has never passed its health check.
            InstancePhase::Running if observed.warns => Self::Failing,
            InstancePhase::Pending => Self::Pending,
            _ => Self::Starting,
        }
    }

    /// The state after exit code 0. A service that clients connect to has no work that it could finish.
    pub(super) fn after_success(spec: &ServiceSpec) -> Self {
        match spec.restart.condition {
            _ if spec.mode.is_job() || may_be_one_shot(spec) => Self::Completed,
            // The planner replaces the instance.
            RestartCondition::Any => Self::Starting,
            RestartCondition::OnFailure | RestartCondition::None => Self::Exited,
        }
    }
}

/// The failures of the instance and of its predecessors, without a long run between them.
#[must_use]
pub const fn consecutive_failures(instance: &Instance) -> u32 {
    instance.failures.saturating_add(instance.observed.restarts.streak)
}

/// From when a ready instance can be trusted to stay ready. `is_suspect`: an instance of its version keeps crashing.
pub(super) fn steady_from(instance: &Instance, is_suspect: bool) -> Timestamp {
    let since = instance.ready_since.filter(|_| is_suspect);
    since.map(|since| since + STEADY_AFTER).unwrap_or_default()
}

/// When an attempt of the instance last exited for lack of memory.
#[must_use]
pub fn last_oom_kill(instance: &Instance) -> Option<Timestamp> {
    // A full history has a gap after its first entry.
    let history = || instance.history.iter().skip(usize::from(instance.history.len() >= MAX_TRANSITIONS));
    // Later transitions of the next attempt repeat the cause, and so can a requested stop.
    let exits = history().zip(history().skip(1)).filter(|(from, to)| {
        let has_ended = from.progress.phase != to.progress.phase && to.progress.phase.is_terminal();
        from.progress.attempt < to.progress.attempt || has_ended && to.desired == DesiredState::Run
    });
    exits.filter(|(_, to)| to.known_cause().is_oom_kill()).map(|(_, to)| to.at).max()
}

/// Why a running instance receives no traffic although it may be ready.
#[must_use]
pub fn missing_data(state: &ClusterState, instance: &Instance) -> Option<&'static str> {
    let is_cut_off = instance.is_live()
        && instance.is_ready()
        && state.volumes().lacks_data(instance.service, instance.slot);
    is_cut_off.then_some("no traffic until skein volume restore succeeds, or is run with --cancel")
}

/// Why the instance is in this state, if that needs an explanation and one is known.
pub(super) fn cause<'a>(
    state: &ClusterState,
    instance: &'a Instance,
    run_state: RunState,
) -> Option<&'a str> {
    let observed = &instance.observed;
    let text = match run_state {
        RunState::Idle | RunState::Scheduled | RunState::Completed => return None,
        RunState::Stopped if !instance.has_failed() => return None,
        RunState::Ready if !observed.warns => return None,
        RunState::Unknown if state.is_out_of_reach(instance) => "its node is down",
        RunState::Unknown => "its node is not responding",
        _ if observed.message.is_empty() => &instance.explanation,
        _ => &observed.message,
    };
    missing_data(state, instance).or((!text.is_empty()).then_some(text))
}
