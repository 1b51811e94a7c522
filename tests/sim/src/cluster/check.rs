//! Checks the invariants after every step, and the convergence after the faults have ended.
//!
//! Invariant: the checks do not change the simulation, except to record a failure.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_agent_core::{ActionOutput, EngineAction, RuntimeError};
use skein_common::{
    InstanceId, Revision, Timestamp,
    instance::{DesiredState, Instance, InstancePhase, ReportedStatus, Slot},
    node::{Availability, Liveness},
    service::{JobPhase, RestartCondition, ServiceMode, ServiceSpec},
};
use skein_master_planner::orchestrator::{self, PlanScope, PlannerOutput};
use skein_master_state::{
    AppliedCommand, ClusterState, Command, CommandKind,
    command::{Actor, DesiredChange, LivenessChange, Plan},
    invariant,
    state::{Service, StateChange},
};

use super::{
    STAYS, SimCluster, autoscale::is_same, lifecycle::finished_without_instance, reload, room, rules,
    user::is_bad,
};
use crate::{coverage::Excuse, promise::Promise};

/// Time without heartbeats after which a master declares a node down (`LivenessConfig::default`).
const DOWN_AFTER: u64 = 10_000;
/// Time without heartbeats after which a node counts as late. A new leader takes over this state.
const LATE_AFTER: u64 = 6_000;
/// Minimum time without heartbeats if other nodes have seen the machine stop responding.
const WITNESSED_AFTER: u64 = 1_000;

impl SimCluster {
    pub(super) fn check_commit(
        &mut self,
        before: &ClusterState,
        command: &Command,
        applied: &AppliedCommand,
    ) {
        self.coverage.check(Promise::Invariants);
        self.check_failures(before, command);
        self.check_lifecycle(before, command, applied);
        let of_jobs = self.job_violation(before, command, applied);
        let of_scaling = self.scaling_violation(before, command, applied);
        let now = self.now;
        for change in &applied.changes {
            if let StateChange::Instance { instance, .. } = change
                && (instance.desired > DesiredState::Run
                    || instance.observed.progress.phase == InstancePhase::Draining)
            {
                self.stop_wished.entry(instance.id).or_insert(now);
            }
        }
        let after = &self.raft.state;
        let mut broken: Vec<String> = invariant::check(after)
            .into_iter()
            .chain(invariant::check_capacity(after))
            .chain(invariant::check_step(before, after))
            .map(|each| each.to_string())
            .collect();
        broken.extend(self.forgotten_writes());
        broken.extend(super::withdrawal::misplacement(before, applied));
        broken.extend(of_jobs);
        broken.extend(of_scaling);
        if let CommandKind::JudgeNodes { verdicts } = &command.kind {
            broken.extend(stale_verdicts(before, after, verdicts));
        }
        broken.extend(rules::broken(before, after));
        if applied.outcome.is_err() && *before != self.raft.state && applied.changes.is_empty() {
            // A rejected command may advance time and revision and record its request, but nothing else.
            let objects =
                |state: &ClusterState| (state.instance_count(), state.node_count(), state.services().count());
            if objects(before) != objects(&self.raft.state) {
                broken.push("a refused command changed objects".to_owned());
            }
        }
        if let Some(first) = broken.first() {
            self.fail(first.clone());
        }
    }

    /// Checks that every acknowledged write is still in the state.
    fn forgotten_writes(&self) -> Option<String> {
        let state = &self.raft.state;
        let known = |name: &str| state.service_by_name(name).filter(|service| !service.deleting);
        for (name, spec) in
            self.user.expected.iter().filter(|(name, _)| !self.user.has_command_in_flight(name))
        {
            match known(name) {
                None => return Some(format!("service {name} was acknowledged and is gone")),
                Some(service) if !is_same(&service.spec, spec) && !was_rolled_back(state, service, spec) => {
                    return Some(format!("service {name} differs from what was acknowledged"));
                }
                Some(_) => {}
            }
        }
        let extra = state.services().filter(|service| !service.deleting).find(|service| {
            let name = &service.spec.name;
            service.owner.is_none()
                && service.spec.stack().is_empty()
                && !self.user.expected.contains_key(name)
                && !self.user.has_command_in_flight(name)
        });
        extra.map(|service| format!("service {} was never asked for, or deleted", service.spec.name))
    }

    /// Checks that a node is declared down only after its heartbeat timeout, or after the grace period of a new leader.
    /// What counts is what the leader knew when it decided. A heartbeat that arrives during the commit affects only the
    /// next verdict.
    pub(super) fn premature_down_verdicts(
        &self,
        master: usize,
        verdicts: &[LivenessChange],
    ) -> Option<String> {
        let leader = self.masters[master].leads.as_ref()?;
        let down = verdicts.iter().filter(|verdict| verdict.liveness == Liveness::Down);
        for verdict in down {
            let heard = leader.heard.get(&verdict.node).copied().unwrap_or(leader.since).max(leader.since);
            let was_late = heard == leader.since && leader.late.contains(&verdict.node);
            let mut silent =
                self.nodes.iter().filter(|node| node.id == verdict.node && !node.silence.is_empty());
            let is_witnessed = silent.any(|node| node.silence.end >= heard);
            let patience = if is_witnessed {
                WITNESSED_AFTER
            } else if was_late {
                DOWN_AFTER - LATE_AFTER
            } else {
                DOWN_AFTER
            };
            if self.now.saturating_sub(heard) < patience {
                let node = self.raft.state.node_name(verdict.node);
                return Some(format!("{node} was given up {} ms after it was heard", self.now - heard));
            }
        }
        None
    }

    /// Checks that a running process is stopped only because the committed state or a shutdown requires it, never
    /// because a master or an agent died or a stream broke.
    pub(super) fn check_action(&mut self, node: usize, action: &EngineAction) {
        let (EngineAction::Stop { instance, container, .. } | EngineAction::Remove { instance, container }) =
            action
        else {
            return self.check_start(node, action);
        };
        let engine = &self.nodes[node].engine;
        let Some(target) = engine.containers.get(container).filter(|each| each.status.is_running()) else {
            return;
        };
        let newest = engine.list(Some(*instance)).iter().map(|each| each.attempt).max();
        let healthy = !matches!(
            target.status,
            skein_agent_core::ContainerStatus::Running {
                health: skein_agent_core::ContainerHealth::Unhealthy { .. },
                ..
            }
        );
        let Some(known) = self.raft.state.instance(*instance) else { return };
        // The agent saw this container before its late start. It replaces such a container, because it may start again
        // at any time.
        let is_remade = matches!(action, EngineAction::Remove { .. }) && self.late_starts.contains(container);
        let wanted = known.is_live() && known.node == Some(self.nodes[node].id);
        if wanted
            && healthy
            && !is_remade
            && !self.nodes[node].system.is_shutting_down()
            && newest == Some(target.attempt)
            && !self.unhealthy.contains(container)
        {
            let name = self.raft.state.instance_name(known);
            self.fail(format!("{} ends {name}, which is wanted and healthy", self.nodes[node].name));
        }
    }

    /// Checks that a slot has at most one process, unless one of its instances was lost with its node.
    fn check_start(&mut self, node: usize, action: &EngineAction) {
        let EngineAction::Start { instance, container } = action else { return };
        if !self.nodes[node].engine.containers.contains_key(container) {
            return;
        }
        let state = &self.raft.state;
        let Some(starting) = state.instance(*instance) else { return };
        let runs =
            |id: InstanceId| self.nodes.iter().any(|node| node.engine.running().any(|c| c.instance == id));
        let other = state
            .instances_in(starting.service, starting.slot)
            // With start-first, the new instance is meant to run alongside the old one.
            .filter(|other| starting.beside != Some(other.id) && other.beside != Some(*instance))
            .find(|other| other.id != *instance && !other.lost && !starting.lost && runs(other.id));
        if let Some(other) = other {
            let text = format!(
                "{} starts {} as {instance} while {} runs",
                self.nodes[node].name,
                state.instance_name(starting),
                other.id
            );
            self.fail(text);
        }
    }

    /// Returns what has not converged after the faults have ended.
    pub(super) fn convergence_blocker(&self) -> Option<String> {
        let Some(leader) = self.raft.leader else { return Some("no leader".to_owned()) };
        if self.user.open.is_some() {
            return Some("a user waits for an answer".to_owned());
        }
        let state = &self.raft.state;
        let nodes = self.nodes.iter().enumerate().find_map(|(index, _)| self.unconverged_node(index));
        let services = || state.services().find_map(|service| self.unconverged_service(service));
        let now = self.master_time(leader);
        let waits = |i: &&Arc<Instance>| i.node.is_none() && i.not_before > now;
        let backoff = state.instances().find(waits).map(|i| format!("{} waits", state.instance_name(i)));
        let instances = || {
            backoff.or_else(|| state.instances().find_map(|instance| unconverged_instance(state, instance)))
        };
        let missing = || {
            let gone = self.user.expected.keys().find(|name| state.service_by_name(name).is_none());
            gone.map(|name| format!("service {name} is missing"))
        };
        let plan = || pending_planner_work(state, now);
        let balancers = (0..self.nodes.len()).find_map(|node| self.unconverged_balancer(node));
        let scaling = || self.unconverged_scaling(now);
        nodes
            .or_else(|| self.unfinished_reboot())
            .or(balancers)
            .or_else(|| {
                state.volume_tasks().active().next().map(|task| format!("a task is active: {task:?}"))
            })
            .or_else(|| self.unconverged_stack())
            .or_else(scaling)
            .or_else(services)
            .or_else(missing)
            .or_else(instances)
            .or_else(plan)
    }

    fn unconverged_node(&self, index: usize) -> Option<String> {
        let (node, state) = (&self.nodes[index], &self.raft.state);
        if node.destroyed_at.is_some() {
            return state.node(node.id).map(|_| format!("{} is destroyed, but still a node", node.name));
        }
        let Some(known) = state.node(node.id) else {
            return Some(format!("{} is not registered", node.name));
        };
        if known.liveness != Liveness::Ready || known.availability != Availability::Active {
            return Some(format!("{} is {:?} and {:?}", node.name, known.liveness, known.availability));
        }
        if let Some(cause) = &known.withdrawn {
            return Some(format!("{} is still withdrawn: {cause}", node.name));
        }
        let Some(agent) = &node.agent else { return Some(format!("{} has no agent", node.name)) };
        for container in node.engine.containers.values() {
            let (id, running) = (container.instance, container.status.is_running());
            let Some(instance) = state.instance(id).filter(|instance| instance.node == Some(node.id)) else {
                return Some(format!("{}: container {} is leaked", node.name, container.id));
            };
            let current = instance.is_live() && container.attempt == instance.observed.progress.attempt;
            if running && !current && !self.fails_until_replaced(instance) {
                return Some(format!("{}: container {} runs and is not wanted", node.name, container.id));
            }
        }
        for instance in state.instances_on(node.id).filter(|instance| !self.fails_until_replaced(instance)) {
            let told = agent.core.status_report(instance.id).map(|news| match news {
                // The result may be lost with a checkpoint, but not the fact that the instance ended.
                ReportedStatus::Observed(observed) => {
                    let (known, progress) = (instance.observed.progress, observed.progress);
                    observed.clock() == instance.observed.clock()
                        || (progress.phase.is_terminal() && known.phase.is_terminal())
                }
                ReportedStatus::Gone => false,
            });
            if told != Some(true) {
                let news = agent.core.status_report(instance.id);
                return Some(format!("{} and the masters disagree on {instance:?}: {news:?}", node.name));
            }
            let runs = node.engine.running().any(|container| container.instance == instance.id);
            if instance.is_live() && !runs {
                return Some(format!("{}: {} does not run", node.name, instance.id));
            }
        }
        None
    }

    /// Returns whether the instance fails until it is replaced. The replacement may wait for capacity or for another
    /// service, so the instance never reaches a stable state.
    pub(super) fn fails_until_replaced(&self, instance: &Instance) -> bool {
        let spec = self.raft.state.spec_of(instance);
        instance.is_live() && spec.is_some_and(|spec| is_bad(&spec.container.image))
    }

    /// Whether the planner will move an instance while the cluster must stay converged, or right afterward. Such a move
    /// is due once a node has been stable for long enough.
    pub(super) fn upcoming_move(&self) -> Option<String> {
        let end = self.master_time(self.raft.leader?) + Duration::from_millis(2 * STAYS + 10_000);
        super::sizing::has_moves(&self.raft.state, end).then(|| "an instance is about to move".to_owned())
    }

    fn unconverged_service(&self, service: &Service) -> Option<String> {
        let (state, spec) = (&self.raft.state, &service.spec);
        if service.deleting {
            return Some(format!("service {} is still being deleted", spec.name));
        }
        if service.is_stopped() {
            return self.unconverged_stop(service);
        }
        if service.waits {
            let missing = rules::missing(state, service);
            return missing.is_none().then(|| format!("service {} still waits", spec.name));
        }
        if spec.mode.is_job() {
            return self.unconverged_job(service);
        }
        // A rollout cannot proceed while one of the service's own instances fits nowhere.
        let crowded = state.instances_of(service.id).any(|instance| self.lacks_room(instance));
        let mut held = finished_without_instance(state, service);
        for instance in
            state.instances_of(service.id).filter(|instance| instance.desired == DesiredState::Run)
        {
            held += 1;
            let phase = instance.observed.progress.phase;
            // The replacement of an instance with a bad image may not fit on any node, and then the instance keeps
            // failing.
            let fine = instance.is_ready()
                || is_completed(instance, spec)
                || self.lacks_room(instance)
                || (crowded && self.fails_until_replaced(instance));
            if !fine {
                return Some(format!(
                    "{} is {phase}: {}",
                    state.instance_name(instance),
                    instance.explanation
                ));
            }
            if !state.is_current(instance) && !crowded {
                return Some(format!("{} runs an old generation", state.instance_name(instance)));
            }
        }
        let wanted = match spec.mode {
            ServiceMode::Replicated { replicas } => usize::try_from(replicas).unwrap_or(usize::MAX),
            // Jobs do not get here.
            ServiceMode::Global | ServiceMode::Job { .. } | ServiceMode::GlobalJob => self.machines().count(),
        };
        // With start-first, a new instance that does not fit stays pending while the old one runs.
        let beside = state.instances_of(service.id).filter(|i| {
            i.is_live() && i.beside.is_some_and(|b| state.instance(b).is_some_and(|b| b.is_live()))
        });
        let held = if crowded { held - beside.count() } else { held };
        (held != wanted).then(|| format!("service {} has {held} of {wanted} instances", spec.name))
    }

    /// Checks that a job finishes, successfully or not. Schedules have been suspended by then.
    fn unconverged_job(&self, service: &Service) -> Option<String> {
        let (state, name) = (&self.raft.state, &service.spec.name);
        let crowded = || state.instances_of(service.id).any(|i| self.lacks_room(i));
        // Running instances of any job will finish and free their resources.
        let ends = |i: &Instance| {
            i.is_live() && i.node.is_some() && state.spec_of(i).is_some_and(|spec| spec.mode.is_job())
        };
        if service.runs_now() && (!crowded() || state.instances().any(|i| ends(i))) {
            return Some(format!("job {name} still runs"));
        }
        let is_due = service.spec.schedule.as_ref().is_some_and(|schedule| !schedule.suspend);
        is_due.then(|| format!("job {name} goes on for ever"))
    }

    /// Counts the instances that the converged cluster has not placed.
    pub(super) fn count_pending_instances(&self) {
        for instance in self.raft.state.pending() {
            self.coverage.excuses(Promise::Invariants, self.lacks_room(instance).then_some(Excuse::NoRoom));
        }
    }

    /// Checks that replaying the log gives the same state.
    pub(super) fn check_replay(&mut self) {
        let mut state = ClusterState::default();
        for (index, command) in self.raft.log.iter().enumerate() {
            let revision = u64::try_from(index).unwrap_or(u64::MAX).saturating_add(1);
            state.apply(Revision(revision), &reload::command(command));
        }
        if state != self.raft.state {
            self.fail("the log applied again gives another state".to_owned());
        }
        self.check_digest(&state);
    }

    /// Checks that masters would find the other state equal to the current one.
    pub(super) fn check_digest(&mut self, other: &ClusterState) {
        if reload::bytes(&other.comparable()) != reload::bytes(&self.raft.state.comparable()) {
            self.fail("equal states have different digests".to_owned());
        }
    }
}

/// Returns what the planner would still do now, or within the time for which the cluster must stay converged.
fn pending_planner_work(state: &ClusterState, now: Timestamp) -> Option<String> {
    let (mut state, mut now, end) = (state.clone(), now, now + Duration::from_millis(STAYS));
    loop {
        let mut ids = || InstanceId::from_random(1);
        let PlannerOutput { mut plan, wake_at, .. } =
            orchestrator::plan(&state, &PlanScope::All, now, &mut ids);
        // Explanations are ignored. The slow full pass that refreshes them is not simulated, because it would hide a
        // missed decision.
        plan.explain.clear();
        let looks = Plan { rebalance: plan.rebalance.clone(), ..Plan::default() };
        if plan != looks {
            return Some(format!("the planner is not done: {plan:?}"));
        }
        if plan.is_empty() {
            now = wake_at.filter(|at| now < *at && *at < end)?;
            continue;
        }
        // The plan only records that the planner looked for better placements, which it does regularly.
        let revision = Revision(state.revision().0 + 1);
        let actor = Actor::Controller("planner".to_owned());
        state.apply(revision, &Command { request: None, at: now, actor, kind: CommandKind::Plan(plan) });
    }
}

/// Checks that a node is not declared down for heartbeats that it missed before its latest registration.
fn stale_verdicts(
    before: &ClusterState,
    after: &ClusterState,
    verdicts: &[LivenessChange],
) -> Option<String> {
    verdicts.iter().filter(|verdict| verdict.liveness == Liveness::Down).find_map(|verdict| {
        let (was, is) = (before.node(verdict.node)?, after.node(verdict.node)?);
        let stale = verdict.drawn_from < was.modified_revision;
        let name = &was.description.name;
        (stale && is.liveness == Liveness::Down && was.liveness != Liveness::Down)
            .then(|| format!("{name} is given up although it registered meanwhile"))
    })
}

fn unconverged_instance(state: &ClusterState, instance: &Instance) -> Option<String> {
    let name = state.instance_name(instance);
    let ended = instance.observed.progress.phase.is_terminal();
    match instance.desired {
        _ if instance.lost => Some(format!("{name} ({}) is still lost", instance.id)),
        DesiredState::Remove => Some(format!("{name} ({}) is still to be removed", instance.id)),
        DesiredState::Stop if !ended => Some(format!("{name} ({}) is still to be stopped", instance.id)),
        DesiredState::Run | DesiredState::Stop => None,
    }
}

fn is_completed(instance: &Instance, spec: &ServiceSpec) -> bool {
    let phase = instance.observed.progress.phase;
    if rules::is_out_of_restarts(instance, spec) {
        return true;
    }
    match spec.restart.condition {
        RestartCondition::Any => false,
        RestartCondition::OnFailure => {
            phase == InstancePhase::Stopped && instance.observed.exit_code.unwrap_or(0) == 0
        }
        RestartCondition::None => matches!(phase, InstancePhase::Stopped | InstancePhase::Failed),
    }
}

/// Returns whether a rollback replaced the acknowledged spec. The number of replicas is not part of a rollback.
fn was_rolled_back(state: &ClusterState, service: &Service, acknowledged: &ServiceSpec) -> bool {
    let is_rollback = service.rollout.as_ref().is_some_and(|rollout| rollout.is_rollback);
    let kept = service.kept.iter().filter_map(|generation| state.spec(service.id, *generation));
    let mut same = kept.map(|kept| ServiceSpec { mode: acknowledged.mode, ..ServiceSpec::clone(kept) });
    let is_number = acknowledged.autoscale.is_some() || service.spec.mode == acknowledged.mode;
    is_rollback && is_number && same.any(|kept| is_same(&kept, acknowledged))
}

/// Checks that a plan stops a live, placed instance only for a reason that is visible in the state.
#[must_use]
pub fn unjustified_stops(before: &ClusterState, plan: &Plan) -> Option<String> {
    plan.desire.iter().find_map(|change| {
        let instance = before.instance(change.instance)?;
        let touched = instance.is_live() && instance.node.is_some();
        (touched && !has_reason(before, plan, instance, change))
            .then(|| format!("the plan ends {} without a reason: {change:?}", before.instance_name(instance)))
    })
}

fn has_reason(state: &ClusterState, plan: &Plan, instance: &Instance, change: &DesiredChange) -> bool {
    let node = instance.node.and_then(|node| state.node(node));
    if node.is_none_or(|node| node.liveness == Liveness::Down || node.availability == Availability::Drained) {
        return true;
    }
    let Some(service) = state.service(instance.service) else { return true };
    if node.is_some_and(|node| !node.satisfies(&service.spec.placement.constraints)) {
        return true;
    }
    let held = state
        .instances_of(service.id)
        .filter(|other| other.desired == DesiredState::Run && !other.lost)
        .count()
        + finished_without_instance(state, service);
    let too_many = match service.spec.mode {
        ServiceMode::Replicated { replicas } => held > usize::try_from(replicas).unwrap_or(usize::MAX),
        ServiceMode::Global | ServiceMode::Job { .. } | ServiceMode::GlobalJob => false,
    };
    // The instance was started alongside another one, or the replacement that runs alongside it is Ready.
    let pair = state.instances_in(instance.service, instance.slot).any(|other| {
        let successor = other.beside == Some(instance.id) && other.is_ready();
        other.is_live() && (successor || instance.beside == Some(other.id))
    });
    let gives_way = change.desired == DesiredState::Stop && room::is_preempted(state, plan, instance);
    if gives_way || super::interruptions::escapes_kill(state, &service.spec, instance) {
        return !change.lost;
    }
    let is_over = service.job.as_ref().is_some_and(|run| run.phase != JobPhase::Running);
    !change.lost
        && (service.deleting
            || service.is_stopped()
            || is_over
            || service.schedule.is_some()
            || too_many
            || pair
            || !state.is_current(instance))
}

/// Checks that a plan takes no more slots out of service than the service allows.
#[must_use]
pub fn disruption(before: &ClusterState, plan: &Plan, now: Timestamp) -> Option<String> {
    let command =
        Command { request: None, at: now, actor: Actor::User, kind: CommandKind::Plan(plan.clone()) };
    let mut after = before.clone();
    after.apply(Revision(before.revision().0 + 1), &command);
    before.services().find_map(|service| {
        let ServiceMode::Replicated { replicas } = service.spec.mode else { return None };
        // If instances may exit on their own, an empty slot is not a disruption.
        if service.spec.restart.condition != RestartCondition::Any {
            return None;
        }
        let (had, has) = (served(before, service), served(&after, service));
        // Includes slots without a replacement yet, as after a preemption. Slots that are removed by scaling down do
        // not count.
        let taken = had.difference(&has).any(|slot| !is_forced(before, service, *slot));
        // The plan did not cause the absence of an instance that has been missing for long, unless the user's own
        // disruption limit counts it.
        let stranded =
            if service.spec.disruption.is_none() { rules::stranded(before, service, now) } else { 0 };
        let least = replicas.saturating_sub(service.spec.max_unavailable(replicas).saturating_add(stranded));
        let serving = u32::try_from(has.len()).unwrap_or(u32::MAX);
        let broken = taken && !service.deleting && !service.is_stopped() && serving < least;
        broken.then(|| format!("a plan leaves {serving} of {replicas} of {}: {plan:?}", service.spec.name))
    })
}

/// Returns the slots with a Ready instance that stays. An instance that has used up its restarts is not Ready.
fn served(state: &ClusterState, service: &Service) -> BTreeSet<Slot> {
    let stays = state.instances_of(service.id).filter(|i| i.is_ready() && i.is_live());
    stays.map(|instance| instance.slot).collect()
}

/// Returns whether the node is down, or is being drained with a deadline.
fn is_forced(state: &ClusterState, service: &Service, slot: Slot) -> bool {
    let nodes = state.instances_in(service.id, slot).filter_map(|i| state.node(i.node?));
    nodes.into_iter().any(|node| node.liveness == Liveness::Down || node.drain_by.is_some())
}

#[must_use]
pub fn format_action(action: &EngineAction) -> String {
    match action {
        EngineAction::Pull { image } => format!("pull {image}"),
        EngineAction::Create { assignment, attempt, .. } => {
            format!(
                "create {}.{} {} attempt {attempt}",
                assignment.service_name, assignment.slot, assignment.instance
            )
        }
        EngineAction::Start { container, .. } => format!("start {container}"),
        EngineAction::Stop { container, .. } => format!("stop {container}"),
        EngineAction::Remove { container, .. } => format!("remove {container}"),
    }
}

#[must_use]
pub fn format_action_result(outcome: &Result<ActionOutput, RuntimeError>) -> String {
    match outcome {
        Ok(ActionOutput::Created(id)) => format!("created {id}"),
        Ok(ActionOutput::Done) => "done".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[must_use]
pub fn format_applied_command(command: &Command, applied: &AppliedCommand) -> String {
    let mut text = format!("{:?}", command.kind);
    if let CommandKind::CreateService { spec, .. } | CommandKind::UpdateService { spec, .. } = &command.kind {
        text = format!("put service {} {:?} {:?}", spec.name, spec.mode, spec.container.command);
    }
    if let CommandKind::RegisterNode { description, incarnation, .. } = &command.kind {
        text = format!("register {} incarnation {incarnation}", description.name);
    }
    match &applied.outcome {
        Ok(_) => text,
        Err(rejection) => format!("{text} REJECTED: {rejection}"),
    }
}
