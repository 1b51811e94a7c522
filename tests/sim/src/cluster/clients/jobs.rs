//! Simulates jobs: a user who creates them, containers that exit on their own, and the invariants of jobs.
//!
//! Invariant: each due time leads to at most one run, and a leader decides on it soon after its election. A completed
//! slot is not started again in the same run.
//! `check` verifies that jobs finish after the faults are healed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    InstanceId, ServiceId, Timestamp,
    instance::{DesiredState, InstancePhase, Slot},
    service::{
        ConcurrencyPolicy, ContainerSpec, CronCalendar, Generation, MissedRuns, RestartCondition, Schedule,
        ServiceMode, ServiceSpec,
    },
};
use skein_master_state::{AppliedCommand, ClusterState, Command, CommandKind, state::StateChange};

use crate::{
    cluster::{
        SimCluster, SimEvent,
        engine::is_seed,
        user::{LONG_COMMAND, UserCommand},
    },
    story::FAILING_COMMAND,
};

const NAMES: [&str; 3] = ["batch", "nightly", "ring"];
/// Allows for differences between the masters' clocks, and for the time that a plan needs to commit.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(12);

/// What the checks know about jobs in addition to the cluster state.
#[derive(Debug, Default)]
pub struct JobLedger {
    /// Runs that were created for due times.
    due: BTreeSet<(ServiceId, Timestamp)>,
    /// Slots that have completed.
    done: BTreeMap<(ServiceId, Generation, Slot), InstanceId>,
}

impl SimCluster {
    pub(in crate::cluster) fn draw_job_command(&mut self) -> Option<UserCommand> {
        if self.jobs.is_none() || !self.dice.percent(40) {
            return None;
        }
        let name = NAMES[self.dice.index(NAMES.len())];
        let Some(known) = self.user.expected.get(name).cloned() else {
            return Some(UserCommand::Create(self.draw_job_spec(name)));
        };
        let name = name.to_owned();
        Some(match self.dice.range(0..100) {
            0..35 => UserCommand::RunJob { name },
            35..60 => {
                let suspend = known.schedule.as_ref().map(|schedule| !schedule.suspend);
                suspend.map_or(UserCommand::RunJob { name: name.clone() }, |suspend| UserCommand::Suspend {
                    name,
                    suspend,
                })
            }
            60..85 => {
                let mut spec = ServiceSpec::clone(&known);
                spec.container.command = vec![format!("v{}", self.user.answered)];
                UserCommand::Update(Arc::new(spec))
            }
            _ => UserCommand::Delete { name },
        })
    }

    fn draw_job_spec(&mut self, name: &str) -> Arc<ServiceSpec> {
        let completions = u32::try_from(self.dice.range(1..5)).unwrap_or(1);
        let parallelism = if name == "ring" { 0 } else { u32::try_from(self.dice.range(0..3)).unwrap_or(0) };
        let container = ContainerSpec { stop_grace: Duration::from_secs(3), ..ContainerSpec::new("plain:1") };
        let mut spec = ServiceSpec::new(name, container);
        spec.mode = ServiceMode::Job { completions, parallelism };
        spec.restart.condition =
            if self.dice.percent(50) { RestartCondition::OnFailure } else { RestartCondition::None };
        spec.job.backoff_limit = 4;
        spec.job.gang = name == "ring";
        spec.resources.reservation.cpu_millis = 100;
        if name == "batch" && self.settings.mixed && self.dice.percent(30) {
            spec.mode = ServiceMode::GlobalJob;
        }
        if name == "nightly" {
            let policies = [ConcurrencyPolicy::Allow, ConcurrencyPolicy::Forbid, ConcurrencyPolicy::Replace];
            let skip = self.dice.percent(30);
            spec.schedule = Some(Schedule {
                concurrency: policies[self.dice.index(policies.len())],
                missed: if skip { MissedRuns::Skip } else { MissedRuns::RunOnce },
                keep_completed: 2,
                ..Schedule::new("*/15 * * * * *")
            });
        }
        Arc::new(spec)
    }

    /// Suspends one active schedule, because the cluster cannot converge while schedules create runs. Returns whether
    /// there was one.
    pub(in crate::cluster) fn suspend_one(&mut self) -> bool {
        let is_due = |spec: &&Arc<ServiceSpec>| spec.schedule.as_ref().is_some_and(|s| !s.suspend);
        let Some(name) = self.user.expected.values().find(is_due).map(|spec| spec.name.clone()) else {
            return false;
        };
        if self.user.open.is_none() {
            self.ask(UserCommand::Suspend { name, suspend: true });
        }
        true
    }

    /// Makes the container of a job exit after a while.
    pub(in crate::cluster) fn begin_job(&mut self, node: usize, instance: InstanceId, container: String) {
        let known = self.jobs.as_ref().and_then(|_| self.raft.state.instance(instance));
        let spec = known.and_then(|instance| self.raft.state.spec_of(instance));
        if spec.is_some_and(|spec| spec.mode.is_job() || is_seed(&spec.container)) {
            let is_long = spec.is_some_and(|spec| spec.container.command == [LONG_COMMAND]);
            self.after(200, if is_long { 90_000 } else { 9_000 }, SimEvent::JobEnds { node, container });
        }
    }

    pub(in crate::cluster) fn end_job(&mut self, node: usize, container: &str) {
        let now = self.node_time(node);
        let process = self.nodes[node].engine.assignments.get(container);
        let fails = process.is_some_and(|process| process.container.command == [FAILING_COMMAND])
            || (self.is_stormy() && self.dice.percent(15));
        let engine = &mut self.nodes[node].engine;
        let running = engine.containers.get(container).filter(|each| each.status.is_running());
        let Some(instance) = running.map(|each| each.instance) else { return };
        engine.exit(container, i64::from(fails), now);
        if fails {
            self.record_failure(instance);
        }
        self.notify(node, instance, container.to_owned());
    }

    pub(in crate::cluster) fn job_violation(
        &mut self,
        before: &ClusterState,
        command: &Command,
        applied: &AppliedCommand,
    ) -> Option<String> {
        let mut jobs = self.jobs.take()?;
        let broken = jobs.run_twice(before, command, applied).or_else(|| jobs.done_again(before, applied));
        self.jobs = Some(jobs);
        broken.or_else(|| self.missed_due_time())
    }

    /// Checks that an established leader has decided on every past due time.
    fn missed_due_time(&self) -> Option<String> {
        let leader = self.raft.leader?;
        let since = self.masters[leader].leads.as_ref()?.since;
        let now = self.master_time(leader).max(self.raft.state.time());
        if Duration::from_millis(self.now - since) < CLOCK_TOLERANCE {
            return None;
        }
        self.raft.state.services().filter(|service| !service.deleting).find_map(|service| {
            let schedule = service.spec.schedule.as_ref().filter(|schedule| !schedule.suspend)?;
            let due = CronCalendar::of(schedule).ok()?.after(service.schedule?.decided())?;
            (due + CLOCK_TOLERANCE < now)
                .then(|| format!("{} was due at {due} and it is {now}", service.spec.name))
        })
    }
}

impl JobLedger {
    fn run_twice(
        &mut self,
        before: &ClusterState,
        command: &Command,
        applied: &AppliedCommand,
    ) -> Option<String> {
        let CommandKind::Plan(plan) = &command.kind else { return None };
        applied.changes.iter().find_map(|change| {
            let StateChange::Service { service, .. } = change else { return None };
            let due = (service.owner?, service.scheduled_for?);
            let is_new = before.service(service.id).is_none();
            let by_time = plan.schedules.iter().any(|step| step.run == service.id);
            (is_new && by_time && !self.due.insert(due))
                .then(|| format!("{} is run twice", service.spec.name))
        })
    }

    fn done_again(&mut self, before: &ClusterState, applied: &AppliedCommand) -> Option<String> {
        for change in &applied.changes {
            // A node that joins again after it was deleted is a new node, without a record of completed slots.
            if let StateChange::Node { node, deleted: true } = change {
                self.done.retain(|(_, _, slot), _| *slot != Slot::Node(node.id));
            }
        }
        applied.changes.iter().find_map(|change| {
            let StateChange::Instance { instance, deleted: false } = change else { return None };
            let run = before.service(instance.service)?.job.as_ref()?;
            let key = (instance.service, instance.generation, instance.slot);
            let observed = &instance.observed;
            let done = observed.progress.phase == InstancePhase::Stopped && observed.exit_code == Some(0);
            if done
                && instance.desired == DesiredState::Run
                && !instance.lost
                && run.generation == instance.generation
            {
                self.done.entry(key).or_insert(instance.id);
                return None;
            }
            let first = self.done.get(&key).filter(|first| **first != instance.id)?;
            let begins = before.instance(instance.id).is_none();
            begins.then(|| {
                format!(
                    "slot {} of {} is begun again after {first} was done",
                    instance.slot, instance.service
                )
            })
        })
    }
}
