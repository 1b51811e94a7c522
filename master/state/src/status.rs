//! Derives the status of a service, for the API, deployments, metrics and alerts.
//!
//! Invariant: the status is a pure function of the state, so all masters agree on it, and it changes only with a commit.
//!
//! See `readiness` in `skein-master-planner` for whether a change of the spec has taken effect.

mod instance;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use skein_common::{
    Timestamp,
    instance::{DesiredState, Instance},
    service::{JobPhase, ServiceMode},
};

pub use self::instance::{RunState, consecutive_failures, last_oom_kill, missing_data};
use crate::{ClusterState, state::Service};

/// `ServiceStatus` in `service.proto` defines the public fields.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceStatus {
    pub state: RunState,
    pub message: String,
    pub desired: u32,
    pub running: u32,
    pub ready: u32,
    pub updated: u32,
    pub pending: u32,
    pub completed: u32,
    pub last_oom_kill: Option<Timestamp>,
    /// The desired instances of a global service whose nodes are down.
    away: u32,
    /// For each instance in the state `Ready`, the time from which alerts count it.
    steady_from: Vec<Timestamp>,
}

impl ServiceStatus {
    #[must_use]
    pub fn of(state: &ClusterState, service: &Service) -> Self {
        let instances: Vec<_> =
            state.instances_of(service.id).map(|one| (one.as_ref(), RunState::of(state, one))).collect();
        let mut status = Self::default();
        let crashing = instances.iter().filter(|(one, _)| one.is_live() && consecutive_failures(one) > 1);
        let crashing: BTreeSet<_> = crashing.map(|(one, _)| one.generation).collect();
        for (one, run_state) in &instances {
            status.count_instance(state, service, one, *run_state);
            let is_suspect = crashing.contains(&one.generation);
            status
                .steady_from
                .extend((*run_state == RunState::Ready).then(|| instance::steady_from(one, is_suspect)));
        }
        // The slot of a finished instance outlasts its record.
        let mut slots = state.completed_slots(service);
        let finished = (!slots.is_empty()).then(|| RunState::after_success(&service.spec));
        status.completed += match &service.job {
            Some(run) => count(run.done.len()),
            None if finished == Some(RunState::Completed) => count(slots.len()),
            None => 0,
        };
        status.desired = match service.spec.mode {
            ServiceMode::Replicated { .. } => service.wanted_replicas().unwrap_or_default(),
            _ if !service.is_active() || service.schedule.is_some() => 0,
            ServiceMode::Job { completions, .. } => completions,
            ServiceMode::GlobalJob => {
                count(instances.iter().filter(|(one, _)| one.is_live()).count()) + status.completed
            }
            // Only the planner knows how many nodes pass the filters. It keeps one instance for each of them.
            ServiceMode::Global => {
                let held = instances.iter().filter(|(one, _)| one.desired == DesiredState::Run && !one.lost);
                let away = held.clone().filter(|(one, _)| one.is_live() && state.is_out_of_reach(one));
                status.away = count(away.map(|(one, _)| one.slot).collect::<BTreeSet<_>>().len());
                slots.extend(held.map(|(one, _)| one.slot));
                count(slots.len())
            }
        };
        // A job that a rollback has restored does not run again.
        if service.job.as_ref().is_some_and(|run| run.phase == JobPhase::Completed) {
            status.completed = status.completed.max(status.desired);
        }
        let failed = (!service.lifecycle.failed.is_empty()).then_some(RunState::Exited);
        let worst = instances.iter().map(|(_, run_state)| *run_state).chain(finished).chain(failed).max();
        status.state = status.overall(service, worst.unwrap_or_default());
        status.message = status.explain(state, service, &instances);
        if matches!(status.state, RunState::Starting | RunState::Pending)
            && let Some(run) = state.step_run(service).filter(|run| !run.runs_now())
        {
            status.state = RunState::Failing;
            status.message = format!("a pre_start step failed in job {}", run.spec.name);
        }
        status
    }

    /// The desired instances, except those that could run only on a node that is down.
    #[must_use]
    pub const fn expected(&self) -> u32 {
        self.desired.saturating_sub(self.away)
    }

    /// The expected instances that have neither completed nor become steadily ready.
    #[must_use]
    pub fn missing(&self, now: Timestamp) -> u32 {
        self.expected().saturating_sub(self.steady(now) + self.completed)
    }

    /// Whether the service should run, but has no instance that is steadily ready.
    #[must_use]
    pub fn is_unavailable(&self, now: Timestamp) -> bool {
        self.state >= RunState::Ready && self.steady(now) == 0
    }

    fn steady(&self, now: Timestamp) -> u32 {
        count(self.steady_from.iter().filter(|from| **from <= now).count())
    }

    fn count_instance(
        &mut self,
        state: &ClusterState,
        service: &Service,
        one: &Instance,
        run_state: RunState,
    ) {
        // An instance that is being stopped still serves for a while, but is no longer part of the service.
        let runs = one.is_live() && !state.is_out_of_reach(one) && one.observed.progress.phase.is_running();
        self.running += u32::from(runs);
        self.ready += u32::from(runs && one.is_ready() && run_state != RunState::Unknown);
        self.updated += u32::from(runs && state.is_current(one));
        self.pending += u32::from(one.is_live() && one.node.is_none());
        self.completed +=
            u32::from(service.job.is_some() && run_state == RunState::Completed && state.is_current(one));
        self.last_oom_kill = self.last_oom_kill.max(last_oom_kill(one));
    }

    /// `worst` is the most urgent state among the instances.
    fn overall(&self, service: &Service, worst: RunState) -> RunState {
        let working = count(self.steady_from.len());
        match service.job.as_ref().map(|run| run.phase) {
            _ if service.is_stopped() || service.deleting && self.desired == 0 => RunState::Stopped,
            _ if service.schedule.is_some() => RunState::Scheduled,
            Some(JobPhase::Completed) => RunState::Completed,
            Some(JobPhase::Failed) => RunState::Failing,
            Some(JobPhase::Running) if worst == RunState::Ready => worst,
            None if service.spec.replicas() == Some(0) && self.desired == 0 => RunState::Idle,
            _ if worst >= RunState::Unknown => worst,
            None if self.desired == 0 => RunState::Idle,
            None if self.completed >= self.desired => RunState::Completed,
            None if working + self.completed >= self.desired => RunState::Ready,
            _ => worst.max(RunState::Starting),
        }
    }

    fn explain(
        &self,
        state: &ClusterState,
        service: &Service,
        instances: &[(&Instance, RunState)],
    ) -> String {
        // The failure of a replaced instance matters only while the service is not ready.
        let is_relevant = |run_state| self.state > RunState::Ready || run_state == RunState::Ready;
        let causes = instances.iter().filter(|(_, run_state)| is_relevant(*run_state)).filter_map(
            |(one, run_state)| {
                Some((
                    (*run_state, one.created_revision, one.slot),
                    one,
                    instance::cause(state, one, *run_state)?,
                ))
            },
        );
        let cause = causes
            .max_by_key(|(urgency, ..)| *urgency)
            .map(|(_, one, text)| format!("{}: {text}", state.instance_name(one)));
        if self.state != RunState::Exited || service.job.is_some() {
            return cause.unwrap_or_default();
        }
        let key =
            if service.spec.is_in_project() { "restart: always" } else { "restart_policy.condition: any" };
        format!(
            "{}; it is not restarted without `{key}`",
            cause.as_deref().unwrap_or("an instance has exited")
        )
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
