//! Checks which containers Skein starts and stops: nothing restarts without need, runs twice, or precedes its
//! migration.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use skein_agent_core::EngineAction;
use skein_common::{
    InstanceId, ServiceId,
    instance::{Instance, Slot, assignment::Assignment},
    node::maintenance::DrainedBy,
    pool::Retirement,
    service::{RestartCondition, ServiceSpec, UpdateOrder},
};
use skein_master_state::{AppliedCommand, ClusterState, command_runs::RunPurpose, state::StateChange};

use super::{SimCluster, sizing::memory_of, user::is_bad};
use crate::{
    promise::Promise,
    story::{FAILING_COMMAND, VERSION},
};

#[derive(Debug, Default)]
pub struct InterruptionLedger {
    /// Instances that the masters have given up although no command of the user requires it.
    unrequested: BTreeSet<InstanceId>,
    /// The latest placed instance of each slot.
    placed: BTreeMap<(ServiceId, Slot), InstanceId>,
    /// Instances whose direct successor is on the same node.
    replaced_in_place: BTreeSet<InstanceId>,
    started_commands: BTreeSet<ServiceId>,
    /// Services that the user has ever allowed to run as several containers.
    replicated: BTreeSet<ServiceId>,
}

pub(super) fn is_singleton(spec: &ServiceSpec) -> bool {
    spec.replicas() <= Some(1) && spec.autoscale.is_none() && spec.update.order == UpdateOrder::StopFirst
}

/// A reboot or a replacement that the user has requested counts as a drain.
fn is_drained_on_request(state: &ClusterState, instance: &Instance) -> bool {
    instance.node.and_then(|node| state.node(node)).is_some_and(|node| {
        let is_replaced =
            state.pool_record(node.id).is_some_and(|one| one.retirement == Some(Retirement::Outdated));
        state.drained_by(node).is_some_and(|by| by == DrainedBy::Reboot || is_replaced)
    })
}

/// Whether the node runs out of memory even without its interchangeable instances, and would kill this one.
fn would_be_killed(state: &ClusterState, instance: &Instance) -> bool {
    let Some(node) = instance.node.and_then(|node| state.node(node)) else { return false };
    let stays = |one: &Instance| {
        state.service(one.service).is_some_and(|own| is_singleton(&own.spec) || own.spec.has_local_volumes())
            || !state.data_of(one).is_empty()
    };
    let staying = || {
        state
            .instances_on(node.id)
            .filter(|one| one.is_live() && state.sizing(one.service).is_some() && stays(one))
    };
    let rank = |one: &Instance| {
        let excess = memory_of(one.service).saturating_sub(state.reservation(one).memory_bytes);
        (excess > 0).then_some((state.service(one.service)?.spec.placement.priority, Reverse(excess)))
    };
    staying().map(|one| memory_of(one.service)).sum::<u64>() > node.allocatable().percent(95).memory_bytes
        && rank(instance).is_some_and(|own| staying().filter_map(|one| rank(one)).all(|other| own <= other))
}

fn may_restart(state: &ClusterState, spec: &ServiceSpec, instance: &Instance) -> bool {
    spec.restart.condition != RestartCondition::None && state.data_of(instance).is_empty()
}

/// Whether the instance may restart elsewhere because of a memory shortage.
pub(super) fn escapes_kill(state: &ClusterState, spec: &ServiceSpec, instance: &Instance) -> bool {
    is_singleton(spec) && may_restart(state, spec, instance) && would_be_killed(state, instance)
}

impl SimCluster {
    pub(super) fn record_interruptions(&mut self, before: &ClusterState, applied: &AppliedCommand) {
        let (mut ledger, after) = (std::mem::take(&mut self.interruptions), &self.raft.state);
        ledger.replicated.extend(after.services().filter(|one| !is_singleton(&one.spec)).map(|one| one.id));
        for change in &applied.changes {
            let StateChange::Instance { instance, .. } = change else { continue };
            if instance.lost || instance.node.is_some_and(|node| after.node(node).is_none()) {
                ledger.started_commands.remove(&instance.service);
            }
            let old = before.instance(instance.id).filter(|old| old.node.is_some());
            if old.is_some_and(|old| old.is_live()) && !instance.is_live() {
                ledger.unrequested.insert(instance.id);
            } else if old.is_some() && instance.is_live() {
                ledger.unrequested.remove(&instance.id);
            } else if old.is_none() && instance.node.is_some() {
                let previous = ledger.placed.insert((instance.service, instance.slot), instance.id);
                let is_here =
                    |id: &InstanceId| before.instance(*id).is_some_and(|one| one.node == instance.node);
                ledger.replaced_in_place.extend(previous.filter(is_here));
            }
        }
        let is_unrequested =
            |state: &ClusterState, id| state.instance(id).is_some_and(|one| !self.is_requested(state, one));
        ledger.unrequested.retain(|id| is_unrequested(before, *id) && is_unrequested(after, *id));
        self.interruptions = ledger;
    }

    /// Whether a command of the user, or a change in demand, is a reason to stop the instance.
    fn is_requested(&self, state: &ClusterState, instance: &Instance) -> bool {
        let Some(service) = state.service(instance.service) else { return true };
        let slots: BTreeSet<_> =
            state.instances_of(service.id).filter(|i| i.is_live()).map(|i| i.slot).collect();
        service.deleting
            || service.is_stopped()
            || service.spec.replicas().is_none_or(|replicas| slots.len() > replicas as usize)
            || service.rolls_out_from().is_some()
            || state.stopped_for(service.id, instance.slot).is_some()
            || instance.node.is_some_and(|node| self.user.has_drained(node))
            || (is_singleton(&service.spec) || service.spec.has_local_volumes())
                && may_restart(state, &service.spec, instance)
                && is_drained_on_request(state, instance)
            || escapes_kill(state, &service.spec, instance)
    }

    pub(super) fn check_interruption(&mut self, node: usize, action: &EngineAction) {
        let engine = &self.nodes[node].engine;
        let (EngineAction::Start { container, .. } | EngineAction::Stop { container, .. }) = action else {
            return;
        };
        let Some(process) = engine.assignments.get(container).cloned() else { return };
        let is_running = engine.running().any(|one| one.id == *container);
        match (action, is_running) {
            (EngineAction::Start { .. }, false) => {
                self.check_started(&process);
                self.check_runs_once(&process);
            }
            (EngineAction::Stop { .. }, true) if !is_bad(&process.container.image) => {
                self.check_stopped(&process);
            }
            _ => {}
        }
    }

    fn check_runs_once(&mut self, process: &Assignment) {
        let is_reachable = |id| self.raft.state.instance(id).is_some_and(|one| !one.lost);
        let is_twin = |other: &Assignment| other.instance != process.instance && is_reachable(other.instance);
        if self.settings.story
            && !self.interruptions.replicated.contains(&process.service)
            && is_reachable(process.instance)
            && self.processes_of(process.service).any(is_twin)
        {
            self.violate(Promise::SingletonsRunOnce, format!("{} runs twice", process.service_name));
        }
    }

    fn check_started(&mut self, process: &Assignment) {
        let (state, name) = (&self.raft.state, &process.service_name);
        let is_command =
            state.service(process.service).is_some_and(|run| run.purpose == Some(RunPurpose::OneOff));
        let mut steps =
            state.spec(process.service, process.generation).into_iter().flat_map(|spec| &spec.pre_start);
        if steps.any(|step| step.process.command == [FAILING_COMMAND]) {
            let version = &process.container.environment[VERSION];
            self.violate(
                Promise::MigrationsRunFirst,
                format!("version {version} of {name} starts unmigrated"),
            );
        }
        if is_command && !self.interruptions.started_commands.insert(process.service) {
            self.violate(Promise::CommandsRunOnce, format!("{name} starts a second time"));
        }
    }

    fn check_stopped(&mut self, process: &Assignment) {
        let (state, ledger) = (&self.raft.state, &self.interruptions);
        let instance = state.instance(process.instance).filter(|one| ledger.unrequested.contains(&one.id));
        let Some(instance) = instance else { return };
        let (name, reason) = (state.instance_name(instance), &instance.explanation);
        if instance.lost && ledger.replaced_in_place.contains(&instance.id) {
            self.violate(
                Promise::NoNeedlessRestart,
                format!("{name} is healthy, but is replaced on its own node"),
            );
        } else if !instance.lost && self.is_undisturbed() && self.processes_of(process.service).count() == 1 {
            self.violate(
                Promise::NoChosenOutage,
                format!("{name} is the last container, and stops: {reason}"),
            );
        }
    }
}
