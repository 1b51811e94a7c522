//! Finds what has not converged after all faults have ended. See `liveness` for the time before that.

use std::{sync::Arc, time::Duration};

use skein_common::{
    InstanceId, Revision, Timestamp,
    instance::{DesiredState, Instance, InstancePhase, ReportedStatus},
    node::{Availability, Liveness},
    service::{RestartCondition, ServiceMode, ServiceSpec},
};
use skein_master_planner::orchestrator::{self, PlanScope, PlannerOutput};
use skein_master_state::{
    ClusterState, Command, CommandKind,
    command::{Actor, Plan},
    state::Service,
};

use crate::{
    cluster::{STAYS, SimCluster, clients::lifecycle::finished_without_instance, rules, user::is_bad},
    coverage::Excuse,
    promise::Promise,
};

impl SimCluster {
    /// Returns what has not converged after the faults have ended.
    pub(in crate::cluster) fn convergence_blocker(&self) -> Option<String> {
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
        let plan = || pending_planner_work(state, now, now + Duration::from_millis(STAYS));
        let balancers = (0..self.nodes.len()).find_map(|node| self.unconverged_balancer(node));
        let scaling = || self.unconverged_scaling(now);
        nodes
            .or_else(|| self.unfinished_reboot())
            .or_else(|| self.unconverged_entry_point())
            .or(balancers)
            .or_else(|| {
                state.volume_tasks().active().next().map(|task| format!("a task is active: {task:?}"))
            })
            .or_else(|| Some(format!("{:?} is active", state.volume_tasks().active_operations().next()?)))
            .or_else(|| self.unconverged_stack())
            .or_else(|| self.unconverged_project())
            .or_else(|| self.unconverged_copy())
            .or_else(|| self.unconverged_backups())
            .or_else(|| self.unconverged_mirror())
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
    pub(in crate::cluster) fn fails_until_replaced(&self, instance: &Instance) -> bool {
        let spec = self.raft.state.spec_of(instance);
        instance.is_live() && spec.is_some_and(|spec| is_bad(&spec.container.image))
    }

    /// Whether the planner will move an instance while the cluster must stay converged, or right afterward. Such a move
    /// is due once a node has been stable for long enough, or a successor has waited long enough for a pool.
    pub(in crate::cluster) fn upcoming_move(&self) -> Option<String> {
        let now = self.master_time(self.raft.leader?);
        let end = now + Duration::from_millis(2 * STAYS + 10_000);
        crate::cluster::sizing::has_moves(&self.raft.state, end)
            .then(|| "an instance is about to move".to_owned())
            .or_else(|| pending_planner_work(&self.raft.state, now, end))
    }

    /// Whether a failed backup is retried in that same time.
    pub(in crate::cluster) fn upcoming_backup(&self) -> Option<String> {
        let (state, now) = (&self.raft.state, self.master_time(self.raft.leader?));
        let end = now + Duration::from_millis(2 * STAYS + 10_000);
        let failures =
            state.instances().filter_map(|one| state.volumes().backups_of(one.service, one.slot).failure);
        // The leader checks its schedules every ten seconds.
        let mut retries = failures.map(|failure| failure.retry_at());
        retries
            .any(|at| at <= end && now <= at + Duration::from_secs(15))
            .then(|| "a backup is about to be retried".to_owned())
    }

    fn unconverged_service(&self, service: &Service) -> Option<String> {
        let (state, spec) = (&self.raft.state, &service.spec);
        if service.deleting {
            return Some(format!("service {} is still being deleted", spec.name));
        }
        if service.is_stopped() {
            return self.unconverged_stop(service);
        }
        if service.is_waiting() {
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
        is_due.then(|| format!("job {name} never finishes"))
    }

    /// Counts the instances that the converged cluster has not placed.
    pub(in crate::cluster) fn count_pending_instances(&self) {
        for instance in self.raft.state.pending() {
            self.coverage.excuses(Promise::Invariants, self.lacks_room(instance).then_some(Excuse::NoRoom));
        }
    }
}

/// Returns what the planner would still do now, or before `end`.
fn pending_planner_work(state: &ClusterState, mut now: Timestamp, end: Timestamp) -> Option<String> {
    let mut state = state.clone();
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

pub(in crate::cluster) fn is_completed(instance: &Instance, spec: &ServiceSpec) -> bool {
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
