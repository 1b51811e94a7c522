//! Decides from the sizes of machines and services whether an instance fits, and whether a preemption is needed.
//!
//! Invariant: this calls no code of the scheduler, and reads none of its explanations.

use std::sync::Arc;

use skein_common::{
    NodeId,
    instance::{DesiredState, Instance, Slot},
    node::{Availability, Node},
    service::{PortPublishing, ServiceSpec},
};
use skein_master_state::{ClusterState, command::Plan, storage::volume_backups::StopCause};

use crate::{
    cluster::{SimCluster, engine::storage_of, rules, sizing::memory_of},
    coverage::Excuse,
};

/// A victim's priority is lower by at least this.
const PREEMPTION_GAP: u8 = 10;
/// Each machine has one device, with this many shares.
const DEVICE_MILLIS: u64 = 1_000;
/// The share of its measured memory that is set aside for an instance.
const MARGIN_PERCENT: u64 = 115;
/// How long a rolling reboot waits for a machine.
const REBOOT_WAIT: u64 = 17 * 60_000;

fn occupants(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &Arc<Instance>> {
    state.instances_on(node).filter(|one| one.occupies().is_some())
}

fn specs_on(state: &ClusterState, node: NodeId) -> Vec<&ServiceSpec> {
    occupants(state, node).filter_map(|one| state.spec_of(one)).map(AsRef::as_ref).collect()
}

/// The replicas that keep their capacity on the node while they are stopped for a backup or restore.
fn resuming(state: &ClusterState, node: NodeId) -> impl Iterator<Item = (Slot, &ServiceSpec)> {
    state.volumes().stopped_slots().filter_map(move |(id, slot, cause)| {
        let target = match cause {
            StopCause::Backup => state.volumes().data_node(id, slot)?,
            StopCause::Restore { node, .. } | StopCause::Move { node } => *node,
        };
        let has_left = state.instances_in(id, slot).all(|one| one.occupies() != Some(node));
        let service = state.service(id).filter(|one| !one.is_stopped())?;
        (cause.is_under_way() && target == node && has_left).then_some((slot, service.spec.as_ref()))
    })
}

/// Whether the node has the CPU, the memory and the device for all these reservations.
fn holds<'a>(node: &Node, specs: impl Iterator<Item = &'a ServiceSpec>) -> bool {
    let (mut cpu, mut memory, mut device) = (0, 0, 0);
    for spec in specs {
        cpu += spec.resources.reservation.cpu_millis;
        memory += spec.resources.reservation.memory_bytes;
        device += spec.placement.generic.iter().map(|request| u64::from(request.millis)).sum::<u64>();
    }
    let capacity = node.description.capacity;
    cpu <= capacity.cpu_millis && memory <= capacity.memory_bytes && device <= DEVICE_MILLIS
}

/// Whether the constraints, the limit per node and the ports of the service allow another instance on the node.
fn admits(state: &ClusterState, node: &Node, spec: &ServiceSpec) -> bool {
    let own = specs_on(state, node.id).iter().filter(|other| other.name == spec.name).count();
    let is_taken = |port| {
        let machine = state.nodes().filter(|other| other.description.address == node.description.address);
        let mut all = machine.flat_map(|other| occupants(state, other.id)).flat_map(|one| &one.ports);
        all.any(|binding| binding.host_port == port)
    };
    node.satisfies(&spec.placement.constraints)
        && spec.placement.max_replicas_per_node.is_none_or(|most| own < most as usize)
        && !spec
            .ports
            .iter()
            .any(|one| matches!(one.publish, PortPublishing::Host { port } if is_taken(port)))
}

/// Whether a pending instance of a higher priority needs the victim's node, and fits there only after preemptions.
pub(in crate::cluster) fn is_preempted(state: &ClusterState, plan: &Plan, victim: &Instance) -> bool {
    let Some(node) = victim.node.and_then(|node| state.node(node)) else { return false };
    let priority =
        |spec: &ServiceSpec| state.service_by_name(&spec.name).map(|one| one.spec.placement.priority);
    let known = state.pending().map(|one| {
        let placement = plan.place.iter().find(|placement| placement.instance == one.id);
        (placement.map(|placement| placement.node), one.service, one.generation)
    });
    let new = plan.create.iter().map(|new| (new.placed.as_ref().map(|to| to.0), new.service, new.generation));
    let (mut present, mut waiting) = (specs_on(state, node.id), Vec::new());
    present.extend(resuming(state, node.id).map(|(_, spec)| spec));
    for (target, service, generation) in known.chain(new) {
        let spec = state.spec(service, generation).map(AsRef::as_ref);
        present.extend(spec.filter(|_| target == Some(node.id)));
        waiting.extend(spec.filter(|_| target.is_none()));
    }
    waiting.into_iter().any(|spec| {
        let highest = priority(spec).and_then(|own| own.checked_sub(PREEMPTION_GAP));
        let staying = occupants(state, node.id).filter(|one| one.is_live());
        let staying = staying.filter_map(|one| state.spec_of(one)).filter(|one| priority(one) > highest);
        state.spec_of(victim).is_some_and(|own| priority(own) <= highest && !rules::runs_once(own))
            && admits(state, node, spec)
            && (spec.job.gang || !holds(node, present.iter().copied().chain([spec])))
            && holds(node, staying.map(AsRef::as_ref).chain([spec]))
    })
}

impl SimCluster {
    /// Why a pending instance may get no node.
    pub(in crate::cluster) fn cause_of_pending(&self, one: &Instance) -> Option<Excuse> {
        let lost = rules::node_of_lost_run(&self.raft.state, one.service, one.slot, one.generation);
        if one.node.is_none() && lost.is_some() {
            return Some(Excuse::RunsOnce);
        }
        self.lacks_room(one).then_some(Excuse::NoRoom)
    }

    /// Whether the instance is pending, and no machine that it may use can take it.
    pub(in crate::cluster) fn lacks_room(&self, instance: &Instance) -> bool {
        let state = &self.raft.state;
        let Some(spec) = state.spec_of(instance).filter(|_| instance.node.is_none()) else { return false };
        if spec.job.gang {
            let size = state.pending().filter(|other| other.service == instance.service).count();
            let room = |node| (1..=size).filter(|count| self.takes(node, instance, spec, *count)).count();
            return self.machines().map(room).sum::<usize>() < size;
        }
        let is_full = |node: usize| !self.takes(node, instance, spec, 1);
        if let Some(hosts) = self.hosts_of_mirror(spec) {
            return hosts.into_iter().all(is_full);
        }
        let storage = storage_of(&spec.name, &spec.container);
        // A command uses the data of its service.
        let owner = state.service(instance.service).and_then(|one| state.service(one.owner?));
        let name = owner.map_or(&spec.name, |one| &one.spec.name);
        let has_data = |node: usize| {
            let slot = if let Slot::Number(number) = instance.slot { number } else { 0 };
            self.bindings.binds(node, name, &spec.container, slot)
                && storage.is_none_or(|name| !self.nodes[node].stale.contains(name))
        };
        let mut members = (0..self.nodes.len()).filter(|node| state.node(self.nodes[*node].id).is_some());
        // A path that no container has used yet is also only at home, which is the first machine.
        let awaits_home = spec.container.mounts.iter().any(|mount| mount.options.home.is_some())
            && !members.clone().any(has_data)
            && is_full(0);
        awaits_home || self.machines().all(is_full) || members.any(|node| has_data(node) && is_full(node))
    }

    /// Whether the user of a mirror is on a drained primary, and no standby can take it. Any machine can replace a
    /// drained standby.
    pub(in crate::cluster) fn cannot_hand_over(&self, instance: &Instance) -> bool {
        let state = &self.raft.state;
        let Some(spec) = state.spec_of(instance) else { return false };
        let Some(mirror) = state.volumes().mirror_of(spec) else { return false };
        let is_replaceable = self.user.has_drained(mirror.record.standby)
            && self.machines().any(|node| self.takes(node, instance, spec, 1));
        instance.node.is_some_and(|node| self.user.has_drained(node))
            && !is_replaceable
            && self.lacks_room(&Instance { node: None, ..instance.clone() })
    }

    /// Whether a rolling reboot may still be waiting for the machine.
    fn is_rebooting(&self, node: usize) -> bool {
        let system = &self.nodes[node].system;
        system.is_in_maintenance() || system.rebooted_at.is_some_and(|at| self.is_within(at, REBOOT_WAIT))
    }

    fn takes(&self, index: usize, instance: &Instance, spec: &ServiceSpec, count: usize) -> bool {
        let (state, machine) = (&self.raft.state, &self.nodes[index]);
        let Some(node) = state.node(machine.id) else { return false };
        let mut specs = specs_on(state, node.id);
        let others =
            resuming(state, node.id).filter(|(slot, one)| *slot != instance.slot || one.name != spec.name);
        specs.extend(others.map(|(_, one)| one));
        let specs = specs.into_iter().chain(std::iter::repeat_n(spec, count));
        // Only a pool or a reboot may close a node without the user.
        let may_be_closed = index >= self.settings.nodes || self.is_rebooting(index);
        !self.is_disturbed(index)
            && (node.availability == Availability::Active || !may_be_closed)
            && self.user.availability.get(&node.id).is_none_or(|one| *one == Availability::Active)
            && !matches!(instance.slot, Slot::Node(own) if own != node.id)
            && admits(state, node, spec)
            && storage_of(&spec.name, &spec.container).is_none_or(|name| !machine.stale.contains(name))
            && holds(node, specs)
            && !(self.may_wait_for_memory(instance) && overfills(state, node, instance))
    }

    /// Only an extra replica or a move that Skein chooses waits for measured memory. A service's first instance does
    /// not, nor does the replacement after a failure, an update or a user's drain.
    fn may_wait_for_memory(&self, instance: &Instance) -> bool {
        let state = &self.raft.state;
        let live = || state.instances_of(instance.service).filter(|one| one.is_live());
        let is_optional = if let Some(old) = predecessor(state, instance) {
            old.is_live() && instance.moves_to.is_some()
                || self.host_of(old).is_some_and(|host| self.is_drained_by_skein(host))
        } else {
            // It stands in for a lost replica, unless each of those has a successor in its own slot.
            let fills_gap = |one: &Instance| predecessor(state, one).is_some_and(|old| !old.is_live());
            self.missing_replicas(state, instance.service) <= live().filter(|one| fills_gap(one)).count()
        };
        self.settings.story && is_optional && live().any(|one| one.node.is_some())
    }

    fn is_drained_by_skein(&self, node: usize) -> bool {
        let id = self.nodes[node].id;
        (node >= self.settings.nodes || self.is_rebooting(node))
            && !self.user.has_drained(id)
            && self.raft.state.node(id).is_some_and(|one| one.availability == Availability::Drained)
    }
}

/// The instance that holds the slot, or held it last. A slot that a scale-down has emptied has none.
fn predecessor<'a>(state: &'a ClusterState, instance: &Instance) -> Option<&'a Arc<Instance>> {
    let placed = state.instances_in(instance.service, instance.slot).filter(|one| one.node.is_some());
    let last = placed.max_by_key(|one| (one.is_live(), one.created_revision))?;
    (last.lost || last.desired != DesiredState::Remove).then_some(last)
}

fn overfills(state: &ClusterState, node: &Node, instance: &Instance) -> bool {
    let size = |one: &Arc<Instance>| {
        let reserved = state.spec_of(one).map_or(0, |spec| spec.resources.reservation.memory_bytes);
        reserved.max(memory_of(one.service) / 100 * MARGIN_PERCENT)
    };
    let used: u64 = occupants(state, node.id).map(size).sum();
    used + memory_of(instance.service) > node.description.capacity.memory_bytes
}

#[cfg(test)]
mod tests {
    use skein_common::service::ContainerSpec;

    use super::*;
    use crate::{SimSettings, cluster::user::UserCommand};

    #[test]
    fn an_instance_without_room_excuses_neither_another_pending_one_nor_its_preemption() {
        let mut cluster = SimCluster::new(1, SimSettings::of_story(1));
        cluster.wait(10_000);
        cluster.create_server("small", "plain:1", false);
        let mut large = ServiceSpec::new("large", ContainerSpec::new("plain:1"));
        (large.resources.reservation.memory_bytes, large.placement.priority) = (9 << 30, 90);
        cluster.ask(UserCommand::Create(Arc::new(large)));
        cluster.wait(30_000);
        let state = &cluster.raft.state;
        let [small, large] = ["small", "large"]
            .map(|name| state.instances_of(state.service_by_name(name).unwrap().id).next().unwrap());
        assert!(cluster.lacks_room(large));
        assert!(!cluster.lacks_room(&Instance { node: None, ..Instance::clone(small) }));
        assert!(!is_preempted(state, &Plan::default(), small));
    }

    #[test]
    fn extra_replicas_and_moves_may_wait_for_memory_but_updates_may_not() {
        let mut cluster = SimCluster::new(1, SimSettings::of_story(1));
        cluster.wait(10_000);
        cluster.create_server("web", "plain:1", false);
        cluster.wait(30_000);
        let old = cluster.raft.state.instances().next().unwrap();
        let extra = Instance { node: None, slot: Slot::Number(2), ..Instance::clone(old) };
        let update = Instance { node: None, beside: Some(old.id), ..Instance::clone(old) };
        assert!(cluster.may_wait_for_memory(&extra));
        assert!(!cluster.may_wait_for_memory(&update));
        assert!(cluster.may_wait_for_memory(&Instance { moves_to: old.node, ..update }));
    }
}
