//! Derives the capacity that instances and nodes need from reservations and learned sizes.

use std::collections::BTreeSet;

use skein_common::{
    NodeId, Resources, ServiceId,
    instance::{DesiredState, Instance, Slot},
    resources::ResourceKind,
    service::{ResourceRequirements, ServiceSpec},
};

use super::ClusterState;
use crate::{
    replay_rules::ReplayRule,
    scaling::sizing::{NodePressure, ServiceSizing},
};

/// Placement expects this share of the measured load. A node that it fills is thus well short of being overloaded,
/// which keeps instances from moving back and forth.
const EXPECTED_PERCENT: u64 = 115;

impl ClusterState {
    /// `None` = no instance of the service has been measured.
    #[must_use]
    pub fn sizing(&self, service: ServiceId) -> Option<&ServiceSizing> {
        self.sizes.get(&service).map(AsRef::as_ref)
    }

    #[must_use]
    pub fn pressure(&self, node: NodeId) -> NodePressure {
        self.pressures.get(&node).copied().unwrap_or_default()
    }

    /// The nodes that need relief, and what they lack.
    pub fn overloaded_nodes(&self) -> impl Iterator<Item = (NodeId, ResourceKind)> {
        let all = self.pressures.iter().filter(|_| self.settings.config.sizing.enabled());
        all.filter_map(|(node, pressure)| Some((*node, pressure.shortage?.0)))
    }

    /// The resources that are set aside for the instance on its node.
    #[must_use]
    pub fn reservation(&self, instance: &Instance) -> Resources {
        instance.resized.or_else(|| Some(self.spec_of(instance)?.resources.reservation)).unwrap_or_default()
    }

    /// The memory that spares the instance in a shortage. A learned reservation also follows a leak, so it counts only up
    /// to what the user has declared, or the service has always needed.
    #[must_use]
    pub fn protected_memory(&self, instance: &Instance) -> u64 {
        let declared = self.spec_of(instance).map_or(0, |spec| spec.resources.reservation.memory_bytes);
        let Some(resized) = instance.resized else { return declared };
        let policy = self.service(instance.service).and_then(|service| service.spec.sizing.as_deref());
        let least = policy.map_or(0, |policy| policy.min.memory_bytes);
        resized.memory_bytes.min(declared.max(least).max(self.steady_memory(instance.service)))
    }

    /// Zero unless the service has a sizing policy.
    pub(crate) fn steady_memory(&self, service: ServiceId) -> u64 {
        let applies = self.follows(ReplayRule::SizingMemory)
            && self.service(service).is_some_and(|one| one.spec.sizing.is_some());
        self.sizing(service).filter(|_| applies).map_or(0, |sizing| sizing.history.steady_memory())
    }

    /// What the replica was measured to use; zero = unknown.
    #[must_use]
    pub fn measured_size(&self, service: ServiceId, slot: Slot) -> Resources {
        self.sizing(service).map(|sizing| sizing.load.of(slot)).unwrap_or_default()
    }

    /// What other processes and the selected live instances use on the node, without a margin.
    pub fn measured_load(&self, node: NodeId, counts: impl Fn(&Instance) -> bool) -> Resources {
        let instances = self.instances_on(node).filter(|one| one.is_live() && counts(one));
        instances
            .map(|one| self.measured_size(one.service, one.slot))
            .chain([self.pressure(node).overhead])
            .sum()
    }

    /// The slot's latest instance that had a node, unless a scale-down has removed it.
    #[must_use]
    pub fn last_placed(&self, service: ServiceId, slot: Slot) -> Option<&Instance> {
        let placed =
            self.instances_in(service, slot).map(AsRef::as_ref).filter(|one: &&Instance| one.node.is_some());
        placed
            .max_by_key(|one| (one.is_live(), one.created_revision))
            .filter(|last| last.desired != DesiredState::Remove || last.lost)
    }

    /// How many replicas were lost with a node, and have no [predecessor](Self::last_placed) that shows it. Records are
    /// deleted with their node, and a replacement takes the lowest free slot.
    #[must_use]
    pub fn untraced_replicas(&self, service: ServiceId) -> usize {
        let Some(established) = self.established_replicas(service) else { return 0 };
        let replicas = self.service(service).and_then(|one| one.spec.replicas()).unwrap_or(0);
        let wanted =
            self.instances_of(service).filter(|one| one.is_live() || one.slot <= Slot::Number(replicas));
        let slots: BTreeSet<_> = wanted.map(|one| one.slot).collect();
        let traced = slots.into_iter().filter(|slot| self.last_placed(service, *slot).is_some());
        (established as usize).saturating_sub(traced.count())
    }

    fn established_replicas(&self, service: ServiceId) -> Option<u32> {
        self.sizing(service)?.established_replicas
    }

    /// Call this before an instance is lost with its node.
    pub(crate) fn note_loss(&mut self, instance: &Instance) {
        let id = instance.service;
        let replicas = self.service(id).and_then(|one| one.spec.replicas());
        let known = self.established_replicas(id);
        if self.follows(ReplayRule::SizingMemory)
            && instance.is_live()
            && self.sizing(id).is_some()
            && known < replicas
        {
            let placed = self.instances_of(id).filter(|one| one.is_live() && one.node.is_some());
            let slots: BTreeSet<_> = placed.map(|one| one.slot).collect();
            let established = u32::try_from(slots.len()).ok().min(replicas).max(known);
            self.change_sizing(id, |sizing| sizing.established_replicas = established);
        }
    }

    /// Replicas that are added after a scale-down are extra ones again.
    pub(crate) fn limit_established_replicas(&mut self, service: ServiceId, replicas: Option<u32>) {
        if self.established_replicas(service) > replicas {
            self.change_sizing(service, |sizing| sizing.established_replicas = replicas);
        }
    }

    /// For a trial that deletes a node in place of draining it, so that its replicas move rather than being lost.
    pub fn forget_losses_since(&mut self, earlier: &Self) {
        self.sizes.clone_from(&earlier.sizes);
    }

    /// The capacity that the instance needs: its measured load with a margin, and at least its reservation.
    #[must_use]
    pub fn expected_size(&self, instance: &Instance) -> Resources {
        let load = self.measured_size(instance.service, instance.slot);
        self.reservation(instance).max_each(load.percent(EXPECTED_PERCENT))
    }

    /// Like [`Self::expected_size`], for an instance that does not exist yet.
    #[must_use]
    pub fn typical_size(&self, service: ServiceId, spec: &ServiceSpec) -> Resources {
        let load = self.sizing(service).map(|sizing| sizing.load.typical);
        spec.resources.reservation.max_each(load.unwrap_or_default().percent(EXPECTED_PERCENT))
    }

    /// The capacity that processes outside of instances need on the node.
    #[must_use]
    pub fn expected_overhead(&self, node: NodeId) -> Resources {
        self.pressure(node).overhead.percent(EXPECTED_PERCENT)
    }

    /// The capacity that everything on the node needs. It can exceed what the node has.
    #[must_use]
    pub fn expected_load(&self, node: NodeId) -> Resources {
        self.occupancy(node).expected.saturating_add(self.expected_overhead(node))
    }

    /// The memory limit that replaces this declared one.
    #[must_use]
    pub fn memory_limit(&self, service: ServiceId, declared: u64) -> u64 {
        let raised = self.sizing(service).and_then(|sizing| sizing.raised_limit);
        raised.filter(|limit| limit.declared == declared).map_or(declared, |limit| limit.bytes)
    }

    /// The resources of an instance that Skein resizes, or has resized. Its agent uses the memory reservation only to
    /// choose the victim of a shortage.
    #[must_use]
    pub fn resized_resources(&self, instance: &Instance) -> Option<ResourceRequirements> {
        if instance.resized.is_none() && self.service(instance.service)?.spec.sizing.is_none() {
            return None;
        }
        let mut resources = self.spec_of(instance)?.resources;
        resources.reservation =
            Resources { memory_bytes: self.protected_memory(instance), ..self.reservation(instance) };
        resources.limit.memory_bytes = self.memory_limit(instance.service, resources.limit.memory_bytes);
        Some(resources)
    }

    /// Whether the instance's node has enough unreserved capacity for the new reservation.
    #[must_use]
    pub fn can_resize(&self, instance: &Instance, reservation: Resources) -> bool {
        instance.occupies().and_then(|node| self.node(node)).is_some_and(|node| {
            let free = node.allocatable().saturating_sub(self.reserved(node.id));
            free.lacking(reservation.saturating_sub(self.reservation(instance))).is_none()
        })
    }
}
