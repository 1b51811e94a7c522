//! Simulates the usage of instances.
//!
//! Invariant: the replicas of the autoscaled service share its demand, so sizes, replica counts and pools affect each
//! other. `Promise::Settles` checks that they do not oscillate.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    InstanceId, NodeId, Resources, ServiceId, Timestamp, instance::Instance, metric::usage::InstanceUsage,
    service::rollout::RolloutPhase,
};
use skein_master_planner::{PlanScope, plan};
use skein_master_state::{
    ClusterState, Command, CommandKind, command::Plan, scaling::sizing::SizingChange, state::Service,
};

use super::{SimCluster, SimLeader, engine::storage_of, rules, user::is_bad};
use crate::{coverage::Excuse, promise::Promise, story::AUTOSCALED};

/// At its target, a replica uses over a third of a machine.
const CPU_PER_DEMAND: u64 = 300;
/// An overload ends below this share of the memory.
pub const OVERLOAD_PERCENT: u64 = 82;
/// After this many seconds, the masters know a container's usage: a report, a pass and their commits.
const MEASURED_AFTER: u64 = 10;

/// Whether the command records a measurement that can justify a move.
pub(super) fn records_load(command: &Command) -> bool {
    let is_load = |change: &SizingChange| match change {
        SizingChange::Pressure { pressure, .. } => pressure.shortage.is_some(),
        other => matches!(other, SizingChange::Load { .. }),
    };
    matches!(&command.kind, CommandKind::Sizing(changes) if changes.iter().any(is_load))
}

/// Whether a full pass at this time would move an instance, or place one that waits for measured memory.
pub(super) fn has_moves(state: &ClusterState, at: Timestamp) -> bool {
    let planned = plan(state, &PlanScope::All, at, &mut || InstanceId::from_random(1));
    let waits_for_memory = |id| state.instance(id).is_some_and(|one| one.explanation.contains("measured"));
    planned.plan.create.iter().any(|new| new.moves_to.is_some())
        || planned.plan.place.iter().any(|one| waits_for_memory(one.instance))
}

/// Each replica of one service in four uses over a third of a machine.
pub(super) fn memory_of(service: ServiceId) -> u64 {
    if service.get().is_multiple_of(4) { 3 << 30 } else { service.get() % (1 << 30) }
}

fn placed_replicas(state: &ClusterState, service: ServiceId) -> usize {
    let placed = state.instances_of(service).filter(|one| one.is_live() && one.node.is_some());
    placed.map(|one| one.slot).collect::<BTreeSet<_>>().len()
}

/// Whether a running update is about to stop the only placed replica, so that any other one prevents an outage.
fn loses_only_replica(state: &ClusterState, service: &Service) -> bool {
    let mut placed = state.instances_of(service.id).filter(|one| one.is_live() && one.node.is_some());
    service.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Running)
        && !service.is_waiting()
        && service.held_generation().is_none()
        && rules::stops_first(&service.spec)
        && placed.next().is_some_and(|only| !state.is_current(only))
        && placed.next().is_none()
}

impl SimCluster {
    /// Call this once per second.
    pub(super) fn record_measurements(&mut self) {
        let limit = self.settings.capacity.percent(OVERLOAD_PERCENT);
        for node in 0..self.nodes.len() {
            // The masters assume the usual size for a container that is restarting.
            let wanted = self.raft.state.instances_on(self.nodes[node].id).filter(|one| one.is_live());
            if limit.lacking(wanted.filter_map(|one| self.demand_of(&self.raft.state, one)).sum()).is_some() {
                self.nodes[node].overloaded_at = Some(self.now);
            }
        }
        let sources =
            self.machines().filter(|node| self.nodes[*node].is_connected() && !self.is_disturbed(*node));
        let processes = sources.flat_map(|node| self.nodes[node].engine.processes()).map(|(_, one)| one);
        let wanted = processes.filter(|one| {
            !is_bad(&one.container.image)
                && self.raft.state.instance(one.instance).is_some_and(|own| own.is_live())
        });
        let visible: BTreeSet<_> =
            wanted.filter(|_| self.raft.leader.is_some()).map(|one| one.service).collect();
        self.measured.retain(|service, seconds| *seconds >= MEASURED_AFTER || visible.contains(service));
        visible.into_iter().for_each(|service| *self.measured.entry(service).or_default() += 1);
    }

    fn is_measured(&self, service: ServiceId) -> bool {
        self.measured.get(&service).is_some_and(|seconds| *seconds >= MEASURED_AFTER)
    }

    /// The memory usage on the node, of the services that the masters must have measured.
    fn known_memory(&self, state: &ClusterState, node: NodeId) -> u64 {
        let known = state.instances_on(node).filter(|one| one.is_live() && self.is_measured(one.service));
        known.map(|one| memory_of(one.service)).sum()
    }

    /// Whether a wanted container of the service has been working for a while on a machine without an outage.
    fn has_settled_container(&self, state: &ClusterState, service: ServiceId) -> bool {
        let hosts = state.instances_of(service).filter(|one| one.is_live());
        hosts.filter_map(|one| Some((one.id, self.host_of(one)?))).any(|(instance, host)| {
            let own = self.nodes[host].engine.running().find(|container| container.instance == instance);
            own.is_some_and(|own| self.excuse_for_gap(host, host, &own.id).is_none())
        })
    }

    /// Remembers the size of each service that has a replica on a machine with an outage.
    pub(super) fn record_lost_replicas(&mut self, before: &ClusterState) {
        let disturbed = (0..self.nodes.len()).filter(|node| self.is_disturbed(*node));
        let there = disturbed.flat_map(|node| before.instances_on(self.nodes[node].id));
        let is_gone = |id| self.raft.state.instance(id).is_none_or(|one| one.lost);
        let hit: Vec<_> =
            there.filter(|one| one.is_live() && is_gone(one.id)).map(|one| one.service).collect();
        for service in hit {
            let known = self.replicas_before_loss.entry(service).or_default();
            *known = placed_replicas(before, service).max(*known);
        }
        for (service, known) in &mut self.replicas_before_loss {
            let replicas = self.raft.state.service(*service).and_then(|one| one.spec.replicas());
            *known = (replicas.unwrap_or(0) as usize).min(*known);
        }
    }

    /// How many of the replicas that the service has lost with machines are not replaced yet.
    pub(super) fn missing_replicas(&self, state: &ClusterState, service: ServiceId) -> usize {
        self.replicas_before_loss
            .get(&service)
            .map_or(0, |had| had.saturating_sub(placed_replicas(state, service)))
    }

    /// Checks a plan against the state that it was made for.
    pub(super) fn check_extra_replicas(&mut self, master: usize, plan: &Plan) -> Option<()> {
        let state = &self.masters[master].leads.as_ref()?.state;
        let (mut used, mut lost) = (BTreeMap::new(), BTreeMap::new());
        let (service, node) = plan.create.iter().find_map(|new| {
            let (service, node) = (state.service(new.service)?, new.placed.as_ref()?.0);
            self.is_measured(service.id).then_some(())?;
            let total = used.entry(node).or_insert_with(|| self.known_memory(state, node));
            let is_new = state.instances_in(service.id, new.slot).next().is_none();
            let lost = lost.entry(service.id).or_insert_with(|| self.missing_replicas(state, service.id));
            let replaces = (*lost > 0).then_some(Excuse::LostReplica);
            *lost = lost.saturating_sub(usize::from(new.beside.is_none()));
            let is_extra = is_new
                && self.has_settled_container(state, service.id)
                && !loses_only_replica(state, service)
                && service.spec.replicas().is_some()
                && storage_of(&service.spec.name, &service.spec.container).is_none();
            *total += is_extra.then(|| memory_of(service.id))?;
            self.coverage.check(Promise::ExtraReplicasFit);
            let overfills = *total > self.settings.capacity.memory_bytes;
            (overfills && !self.coverage.excuses(Promise::ExtraReplicasFit, replaces))
                .then_some((service, node))
        })?;
        let message = format!("another replica of {} overfills {}", service.spec.name, state.node_name(node));
        self.violate(Promise::ExtraReplicasFit, message);
        Some(())
    }

    pub(super) fn usage_of(
        &self,
        leader: &SimLeader,
        one: &Instance,
        now: Timestamp,
    ) -> Option<InstanceUsage> {
        let state = &leader.state;
        leader.sessions.keys().find(|node| self.settings.story && Some(self.nodes[**node].id) == one.node)?;
        let Resources { cpu_millis, memory_bytes } = self.demand_of(state, one)?;
        Some(InstanceUsage { cpu_millis, memory_bytes, ..InstanceUsage::idle(one.id, now) })
    }

    /// Lowers a CPU load that exceeds all machines together, which no placement can relieve, to half their capacity.
    pub(super) fn shed_excess_load(&mut self) {
        let state = &self.raft.state;
        let running = state.instances().filter(|one| one.is_live() && one.node.is_some());
        let demand: Resources = running.filter_map(|one| self.demand_of(state, one)).sum();
        let capacity = self.settings.capacity.cpu_millis * self.machines().count() as u64;
        if demand.cpu_millis > capacity {
            self.scaling.shed_percent = 100 - 50 * capacity / demand.cpu_millis;
            self.narrate("the CPU load falls to half of the cluster's capacity");
        }
    }

    fn demand_of(&self, state: &ClusterState, one: &Instance) -> Option<Resources> {
        let serving = || state.instances_of(one.service).filter(|other| state.is_serving(other)).count();
        let cpu_millis = match state.spec_of(one)?.name.as_str() {
            AUTOSCALED => (self.scaling.demand * CPU_PER_DEMAND / serving().max(1) as u64).min(8_000),
            _ => one.service.get() % 1_000,
        };
        let cpu_millis = cpu_millis * (100 - self.scaling.shed_percent) / 100;
        Some(Resources { cpu_millis, memory_bytes: memory_of(one.service) })
    }
}
