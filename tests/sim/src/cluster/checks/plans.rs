//! Checks the instances that a plan ends, against the state that it was made for.

use std::collections::BTreeSet;

use skein_common::{
    Revision, Timestamp,
    instance::{DesiredState, Instance, Slot},
    node::{Availability, Liveness},
    service::{JobPhase, RestartCondition, ServiceMode, UpdateOrder},
};
use skein_master_state::{
    ClusterState, Command, CommandKind,
    command::{Actor, DesiredChange, Plan},
    state::Service,
};

use super::room;
use crate::{
    cluster::{SimCluster, clients::lifecycle::finished_without_instance, engine::storage_of, rules},
    coverage::Excuse,
    promise::Promise,
};

/// The measured memory of a container falls for this long after its usage.
const OVERLOAD_MEMORY: u64 = 10 * 60_000;

impl SimCluster {
    /// Checks that a plan ends or moves a live, placed instance only for a reason that the model knows.
    pub(in crate::cluster) fn check_stops_have_reasons(&mut self, master: usize, plan: &Plan) -> Option<()> {
        let (state, promise) = (&self.masters[master].leads.as_ref()?.state, Promise::StopsHaveReasons);
        let message = plan.desire.iter().find_map(|change| {
            let instance =
                state.instance(change.instance).filter(|one| one.is_live() && one.node.is_some())?;
            self.coverage.check(promise);
            (!self.coverage.excuses(promise, self.reason_to_end(state, plan, instance, change))).then(|| {
                format!("the plan ends {} without a reason: {change:?}", state.instance_name(instance))
            })
        });
        let message = message.or_else(|| {
            let moved = plan.create.iter().filter(|new| new.moves_to.is_some());
            moved.filter_map(|new| state.instance(new.beside?)).find_map(|old| {
                self.coverage.check(promise);
                (!self.coverage.excuses(promise, self.reason_to_move(state, old)))
                    .then(|| format!("the plan moves {} without a reason", state.instance_name(old)))
            })
        })?;
        self.violate(promise, message);
        Some(())
    }

    fn reason_to_end(
        &self,
        state: &ClusterState,
        plan: &Plan,
        instance: &Instance,
        change: &DesiredChange,
    ) -> Option<Excuse> {
        // `premature_down_verdicts` has judged that verdict.
        let node = instance.node.and_then(|node| state.node(node));
        let Some(node) = node.filter(|node| node.liveness != Liveness::Down) else {
            return Some(Excuse::NodeOutage);
        };
        let Some(service) = state.service(instance.service) else { return Some(Excuse::Requested) };
        if node.withdrawn.is_some() && self.may_abandon_start(state, service, instance, change.lost) {
            return Some(Excuse::StalledStart);
        }
        if let Some(excuse) = self.reason_to_follow_mirror(state, instance).filter(|_| !change.lost) {
            return Some(excuse);
        }
        if node.availability == Availability::Drained {
            return self.reason_to_drain(self.host_of(instance)?);
        }
        if !node.satisfies(&service.spec.placement.constraints) {
            return Some(Excuse::Requested);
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
        let is_over = service.job.as_ref().is_some_and(|run| run.phase != JobPhase::Running);
        if change.lost {
            None
        } else if pair || !state.is_current(instance) {
            Some(Excuse::Replaced)
        } else if service.deleting
            || service.is_stopped()
            || is_over
            || service.schedule.is_some()
            || too_many
        {
            Some(Excuse::Requested)
        } else if change.desired == DesiredState::Stop && room::is_preempted(state, plan, instance) {
            Some(Excuse::Preempted)
        } else {
            super::interruptions::escapes_kill(state, &service.spec, instance).then_some(Excuse::OutOfMemory)
        }
    }

    /// Whether the engine has stalled this start, and the instance can safely continue on another node. `is_lost`: its
    /// successor does not wait for it, although the start may still complete.
    fn may_abandon_start(
        &self,
        state: &ClusterState,
        service: &Service,
        instance: &Instance,
        is_lost: bool,
    ) -> bool {
        let (Some(host), Some(spec)) = (self.host_of(instance), state.spec_of(instance)) else {
            return false;
        };
        let has_stalled = instance.has_stalled_start()
            && self.is_disturbed(host)
            && self.nodes[host].engine.unanswered.contains(&instance.id);
        let has_alternative =
            state.nodes().any(|node| node.withdrawn.is_none() && node.availability == Availability::Active);
        // The automatic order does not count, because the image may declare a volume.
        let may_run_twice = service.spec.replicas() > Some(1)
            || service.spec.autoscale.is_some()
            || service.spec.update.order == UpdateOrder::StartFirst;
        let writes = storage_of(&spec.name, &spec.container).is_some()
            && spec.container.mounts.iter().any(|mount| !mount.read_only);
        // To stop an instance that has a container, the agent would need the same engine.
        let can_leave =
            if is_lost { may_run_twice && !writes } else { instance.observed.container_id.is_empty() };
        has_stalled && has_alternative && can_leave
    }

    fn reason_to_move(&self, state: &ClusterState, instance: &Instance) -> Option<Excuse> {
        let machine = &self.nodes[self.host_of(instance)?];
        let neighbors =
            state.instances_on(machine.id).filter(|one| one.service == instance.service && one.is_live());
        if machine.overloaded_at.is_some_and(|at| self.is_within(at, OVERLOAD_MEMORY)) {
            Some(Excuse::Overload)
        } else if neighbors.count() > 1 {
            Some(Excuse::SharedNode)
        } else {
            (self.user.wants_balance && state.settings().rebalance.is_some()).then_some(Excuse::Rebalancing)
        }
    }

    /// Only the user, a reboot or a pool drains a node.
    fn reason_to_drain(&self, node: usize) -> Option<Excuse> {
        let machine = &self.nodes[node];
        if self.now < machine.drained_until {
            Some(Excuse::Requested)
        } else if machine.system.is_in_maintenance() || machine.system.rebooted_at.is_some() {
            Some(Excuse::Maintenance)
        } else {
            (node >= self.settings.nodes).then_some(Excuse::PoolDrain)
        }
    }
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
        let broken = taken && service.is_active() && serving < least;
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
