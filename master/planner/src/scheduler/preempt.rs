//! Selects the instances to preempt for one that does not fit: as few as possible, lowest priority first.
//!
//! Invariant: a victim's priority is lower by at least the cluster's preemption gap. The set of victims is minimal: if
//! any of them were spared, the instance would not fit. A service loses no more instances than its disruption limit
//! allows. Preemption resolves only resource shortages, not conflicts with rules, ports or constraints.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    sync::Arc,
};

use skein_common::{
    InstanceId, NodeId, Resources, ServiceId,
    instance::{DesiredState, Instance},
    placement::DeviceShare,
    service::ServiceSpec,
};
use skein_master_state::state::ClusterState;

use super::{
    PlacementGroup, Scheduler, device::NodeDevices, filter, fleet::NodeTable,
    node_requirements::NodeRequirements, work::GroupContext,
};

/// The instances that have to leave one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preemption {
    pub node: NodeId,
    /// Lowest priority first.
    pub victims: Vec<InstanceId>,
}

/// An instance that can be preempted.
#[derive(Debug, Clone)]
struct VictimCandidate<'a> {
    priority: u8,
    instance: &'a Instance,
    frees: FreedResources,
    devices: &'a [DeviceShare],
}

/// The resources that departing instances free, excluding devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct FreedResources {
    reservation: Resources,
    pids: u64,
}

impl FreedResources {
    pub(super) fn by(instance: &Instance, spec: &ServiceSpec) -> Self {
        Self {
            reservation: instance.resized.unwrap_or(spec.resources.reservation),
            pids: spec.resources.pids.map_or(0, u64::from),
        }
    }

    pub(super) fn and(self, other: Self) -> Self {
        let reservation = self.reservation.saturating_add(other.reservation);
        Self { reservation, pids: self.pids.saturating_add(other.pids) }
    }

    fn without(self, other: Self) -> Self {
        let reservation = self.reservation.saturating_sub(other.reservation);
        Self { reservation, pids: self.pids.saturating_sub(other.pids) }
    }
}

/// Data that all preemptions of one pass share.
#[derive(Clone, Default)]
pub(super) struct PreemptionState<'a> {
    /// By position, lowest priority and youngest first; computed for the first group that needs it.
    candidates: Vec<Vec<VictimCandidate<'a>>>,
    /// How many more instances of each service may be unavailable; computed with the candidates.
    budget: BTreeMap<ServiceId, u32>,
    /// Victims of this pass, and instances that the plan stops anyway.
    gone: BTreeSet<InstanceId>,
    /// Positions where capacity is being freed, with the highest priority that is waiting for it.
    promised: BTreeMap<usize, u8>,
    /// Lowest priority of all services; looked up when an instance does not fit.
    least_important: Option<u8>,
    is_spared: Option<SparingRule>,
}

type SparingRule = fn(&ClusterState, &Instance) -> bool;

/// Lower is better: the highest priority among the victims, their number, and the position.
type VictimSetCost = (u8, usize, usize);

impl<'a> Scheduler<'a> {
    /// Excludes instances that the current plan stops. They cannot be preempted, and count as missing in their
    /// services.
    #[must_use]
    pub fn without(mut self, ending: &BTreeSet<InstanceId>) -> Self {
        self.preemptions.gone.extend(ending);
        self
    }

    /// Protects the instances for which `is_spared` is true from preemption.
    #[must_use]
    pub fn sparing(mut self, is_spared: SparingRule) -> Self {
        self.preemptions.is_spared = Some(is_spared);
        self
    }

    /// Frees capacity for up to `wanted` instances of the group, one per node. There are fewer results if there are too
    /// few victims, or if instances that are already stopping will free the capacity. This pass places nothing of lower
    /// priority on a node where capacity is being freed.
    pub fn preempt(&mut self, group: &PlacementGroup<'a>, wanted: usize) -> Vec<Preemption> {
        self.make_room(group, wanted).1
    }

    /// Like `preempt`. The first value is the number of instances for which stopping instances are already freeing
    /// capacity.
    pub(super) fn make_room(
        &mut self,
        group: &PlacementGroup<'a>,
        wanted: usize,
    ) -> (usize, Vec<Preemption>) {
        let Some(threshold) = self.threshold(group) else { return (0, Vec::new()) };
        let work = self.work(group);
        let making = self.nodes_freeing_capacity(&work, wanted);
        making.iter().for_each(|position| self.promise(*position, group.spec.placement.priority));
        let wanted = wanted.saturating_sub(making.len());
        let positions = work.eligible.positions.iter().copied();
        let found = self.make_victims(&work, threshold, wanted, positions.filter(|_| wanted > 0));
        (making.len(), found)
    }

    /// Frees capacity for one instance of the group on each of these nodes.
    pub fn preempt_on(&mut self, group: &PlacementGroup<'a>, nodes: &[NodeId]) -> Vec<Preemption> {
        let Some(threshold) = self.threshold(group) else { return Vec::new() };
        let work = self.work(group);
        let mut positions: BTreeSet<usize> =
            nodes.iter().filter_map(|node| self.fleet.position(*node)).collect();
        positions.retain(|position| work.eligible.contains(*position));
        for position in self.nodes_freeing_capacity(&work, usize::MAX) {
            if positions.remove(&position) {
                self.promise(position, group.spec.placement.priority);
            }
        }
        self.make_victims(&work, threshold, positions.len(), positions.into_iter())
    }

    /// The highest priority that this one can preempt; `None` when no service has a low enough priority.
    pub(super) fn max_victim_priority(&mut self, priority: u8) -> Option<u8> {
        priority.checked_sub(self.preemption_gap).filter(|most| self.least_important() <= *most)
    }

    /// Like `max_victim_priority`, and prepares the search for victims.
    fn threshold(&mut self, group: &PlacementGroup<'a>) -> Option<u8> {
        let threshold = self.max_victim_priority(group.spec.placement.priority)?;
        if self.preemptions.candidates.is_empty() {
            let is_spared = self.preemptions.is_spared.unwrap_or(|_, _| false);
            self.preemptions.candidates = candidates(self.state, &self.fleet, is_spared);
            let services = self.preemptions.candidates.iter().flatten().map(|c| c.instance.service);
            let services: BTreeSet<_> = services.collect();
            let gone = &self.preemptions.gone;
            let budgets = services.into_iter().map(|service| (service, budget(self.state, service, gone)));
            self.preemptions.budget = budgets.collect();
        }
        Some(threshold)
    }

    /// Chooses victims on the best of these nodes, at most `wanted` nodes.
    fn make_victims(
        &mut self,
        work: &GroupContext<'a>,
        threshold: u8,
        wanted: usize,
        positions: impl Iterator<Item = usize>,
    ) -> Vec<Preemption> {
        let costs = positions.filter_map(|position| self.helpful_victims(work, threshold, position));
        let mut heap: BinaryHeap<_> = costs.map(|(key, _)| Reverse(key)).collect();
        let mut found = Vec::new();
        while found.len() < wanted {
            let Some(Reverse(key)) = heap.pop() else { break };
            let (_, _, position) = key;
            // A budget may have been exhausted in the meantime. Then other victims must be chosen, if there are any.
            match self.helpful_victims(work, threshold, position) {
                Some((now, victims)) if now <= key => {
                    found.push(self.evict(position, &victims));
                    self.promise(position, work.need.policy.priority);
                }
                Some((now, _)) => heap.push(Reverse(now)),
                None => {}
            }
        }
        found
    }

    fn least_important(&mut self) -> u8 {
        let priorities = self.state.services().map(|service| service.spec.placement.priority);
        *self.preemptions.least_important.get_or_insert_with(|| priorities.min().unwrap_or(u8::MAX))
    }

    fn promise(&mut self, position: usize, priority: u8) {
        let promised = self.preemptions.promised.entry(position).or_default();
        *promised = (*promised).max(priority);
    }

    /// Whether capacity is being freed on that node for a higher-priority instance.
    pub(super) fn is_promised(&self, position: usize, need: &NodeRequirements<'_>) -> bool {
        let promised = &self.preemptions.promised;
        !promised.is_empty() && promised.get(&position).is_some_and(|to| *to > need.policy.priority)
    }

    /// Nodes where the instance fits once everything that is stopping has stopped.
    fn nodes_freeing_capacity(&self, work: &GroupContext<'_>, wanted: usize) -> Vec<usize> {
        let fits = |&position: &usize| {
            if self.preemptions.promised.contains_key(&position) {
                return false;
            }
            let (freed, devices) = self.freed_by(position, |one, _| one.desired > DesiredState::Run);
            let frees = freed != FreedResources::default() || !devices.is_empty();
            frees && self.would_fit(&work.need, position, freed, devices.into_iter())
        };
        // Only nodes where something is stopping need the check.
        let stopping = self.state.stopping_nodes();
        let known = stopping.filter_map(|node| self.fleet.position(node));
        known.filter(|position| work.eligible.contains(*position)).filter(fits).take(wanted).collect()
    }

    /// What the instances on the node that `leaves` selects would free.
    pub(super) fn freed_by(
        &self,
        position: usize,
        leaves: impl Fn(&Instance, &ServiceSpec) -> bool,
    ) -> (FreedResources, Vec<&'a DeviceShare>) {
        let (state, mut freed, mut devices) = (self.state, FreedResources::default(), Vec::new());
        let there = state.instances_on(self.fleet.rooms[position].node.id);
        for instance in there.filter(|one| one.occupies().is_some()) {
            let Some(spec) = state.spec_of(instance).filter(|spec| leaves(instance, spec)) else { continue };
            freed = freed.and(FreedResources::by(instance, spec));
            devices.extend(&instance.devices);
        }
        (freed, devices)
    }

    pub(super) fn would_fit<'d>(
        &self,
        need: &NodeRequirements<'_>,
        position: usize,
        freed: FreedResources,
        devices: impl Iterator<Item = &'d DeviceShare>,
    ) -> bool {
        let room = &self.fleet.rooms[position];
        if room.free().saturating_add(freed.reservation).lacking(need.reservation).is_some()
            || filter::pids(room, need, freed.pids).is_some()
        {
            return false;
        }
        if need.asks.is_empty() {
            return true;
        }
        let mut banks: Vec<NodeDevices> = room.banks.clone();
        for share in devices {
            let bank = banks.iter_mut().find(|bank| self.fleet.names.text(bank.name) == share.name);
            if let Some(device) = bank.and_then(|bank| bank.devices.get_mut(usize::from(share.device))) {
                device.free = device.free.saturating_add(share.millis);
            }
        }
        need.asks.iter().all(|ask| banks.iter().any(|bank| bank.name == ask.name && bank.fits(ask)))
    }

    /// Measured memory alone preempts nothing, and nothing is preempted for an instance that it would still exclude.
    fn helpful_victims(
        &self,
        work: &GroupContext<'_>,
        threshold: u8,
        position: usize,
    ) -> Option<(VictimSetCost, Vec<VictimCandidate<'a>>)> {
        let missing = self.fleet.rooms[position].missing_memory(work.required_memory);
        if missing > 0 && self.would_fit(&work.need, position, FreedResources::default(), std::iter::empty())
        {
            return None;
        }
        self.victims(work, threshold, position).filter(|(_, victims)| {
            missing == 0
                || victims.iter().map(|one| self.state.expected_size(one.instance).memory_bytes).sum::<u64>()
                    >= missing
        })
    }

    /// The smallest set of lowest-priority instances whose preemption frees enough capacity on this node.
    fn victims(
        &self,
        work: &GroupContext<'_>,
        threshold: u8,
        position: usize,
    ) -> Option<(VictimSetCost, Vec<VictimCandidate<'a>>)> {
        let room = &self.fleet.rooms[position];
        if self.preemptions.promised.contains_key(&position)
            || work.topology.refusal(position, self.fleet.same[position]).is_some()
            || filter::host_ports(room, &work.need, &self.ports).is_some()
        {
            return None;
        }
        let mut chosen: Vec<VictimCandidate<'a>> = Vec::new();
        let mut freed = FreedResources::default();
        let mut taken: BTreeMap<ServiceId, u32> = BTreeMap::new();
        let mut candidates = self.preemptions.candidates[position].iter();
        loop {
            let candidate = candidates.next().filter(|one| one.priority <= threshold)?;
            let service = candidate.instance.service;
            let used = taken.entry(service).or_default();
            if self.preemptions.gone.contains(&candidate.instance.id) || *used >= self.budget(service) {
                continue;
            }
            *used += 1;
            freed = freed.and(candidate.frees);
            chosen.push(candidate.clone());
            if self.would_fit(&work.need, position, freed, devices(&chosen, None)) {
                break;
            }
        }
        // Spare the victims that are not needed, highest priority first.
        for number in (0..chosen.len()).rev() {
            let without = freed.without(chosen[number].frees);
            if self.would_fit(&work.need, position, without, devices(&chosen, Some(number))) {
                freed = without;
                chosen.remove(number);
            }
        }
        let most = chosen.iter().map(|candidate| candidate.priority).max()?;
        Some(((most, chosen.len(), position), chosen))
    }

    fn budget(&self, service: ServiceId) -> u32 {
        self.preemptions.budget.get(&service).copied().unwrap_or(0)
    }

    fn evict(&mut self, position: usize, victims: &[VictimCandidate<'a>]) -> Preemption {
        for victim in victims {
            let left = self.budget(victim.instance.service).saturating_sub(1);
            self.preemptions.budget.insert(victim.instance.service, left);
            self.preemptions.gone.insert(victim.instance.id);
        }
        Preemption {
            node: self.fleet.rooms[position].node.id,
            victims: victims.iter().map(|victim| victim.instance.id).collect(),
        }
    }
}

fn devices<'c, 'a>(
    chosen: &'c [VictimCandidate<'a>],
    without: Option<usize>,
) -> impl Iterator<Item = &'a DeviceShare> + use<'c, 'a> {
    let kept = chosen.iter().enumerate().filter(move |(number, _)| Some(*number) != without);
    kept.flat_map(|(_, candidate)| candidate.devices)
}

/// All instances that are to keep running, by the position of their node.
fn candidates<'a>(
    state: &'a ClusterState,
    fleet: &NodeTable<'_>,
    is_spared: SparingRule,
) -> Vec<Vec<VictimCandidate<'a>>> {
    let mut all = vec![Vec::new(); fleet.rooms.len()];
    for instance in state.instances().filter(|one| one.is_live() && !is_spared(state, one)) {
        let Some(position) = instance.occupies().and_then(|node| fleet.position(node)) else { continue };
        let Some(spec) = state.spec_of(instance) else { continue };
        all[position].push(VictimCandidate {
            priority: priority(state, instance, spec),
            instance,
            frees: FreedResources::by(instance, spec),
            devices: &instance.devices,
        });
    }
    for there in &mut all {
        there.sort_by_key(|c| (c.priority, Reverse(c.instance.created_revision), c.instance.id));
    }
    all
}

/// The priority in the service's latest spec. Changing the priority does not require new instances.
pub(super) fn priority(state: &ClusterState, instance: &Instance, spec: &ServiceSpec) -> u8 {
    state.service(instance.service).map_or(spec.placement.priority, |s| s.spec.placement.priority)
}

/// How many more instances of a service may be unavailable now.
fn budget(state: &ClusterState, service: ServiceId, gone: &BTreeSet<InstanceId>) -> u32 {
    let Some(service) = state.service(service) else { return 0 };
    // The instance of a global service on a node that is down is missing for another reason, perhaps forever.
    let stays = |instance: &&Arc<Instance>| {
        instance.is_live() && !state.is_out_of_reach(instance) && !gone.contains(&instance.id)
    };
    let live = state.instances_of(service.id).filter(stays);
    let (there, ready) =
        live.fold((0, 0), |(there, ready), one| (there + 1, ready + u32::from(one.is_ready())));
    let wanted = service.wanted_replicas().unwrap_or(there);
    service.spec.max_unavailable(wanted).saturating_sub(wanted.saturating_sub(ready))
}
