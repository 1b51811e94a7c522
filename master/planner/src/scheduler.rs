//! Chooses a node for each instance: filter, score, select.
//!
//! Instances of the same service and generation are placed as a group (see `rank`). Nodes are filtered once per group,
//! and only what a placement changed is rechecked. Results that several groups share (constraints, label domains, costs
//! of identical requirements) are computed once per pass.
//!
//! Invariant: a placement is immediately visible to the rest of the pass. No placement exceeds a node's free resources,
//! uses a port twice or violates a hard rule. Placement is deterministic; ties go to the lower node id.
//!
//! See `orchestrator` for which instances should exist.

mod device;
mod explain;
mod filter;
mod fleet;
mod fragmentation;
mod gang;
mod node_requirements;
mod ports;
mod preempt;
mod quick_check;
mod rank;
mod rebalance_moves;
mod refusal_counts;
mod score;
mod successors;
mod topology;
mod usage;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use skein_common::{
    InstanceId, NodeId, ServiceId,
    instance::PortBinding,
    placement::{DeviceShare, PlacementStrategy},
    service::ServiceSpec,
};
use skein_master_state::state::ClusterState;

pub use self::{
    explain::{FilteredNodes, PlacementExplanation, ScoredNode},
    gang::UnplacedGang,
    ports::DYNAMIC_PORTS,
    preempt::Preemption,
    rebalance_moves::{MoveCandidate, MoveLimits, RebalanceMove, ServiceInstances},
    score::Weights,
    usage::{ClusterAllocation, ResourceAllocation},
};
use self::{
    filter::FilterReason,
    fleet::NodeTable,
    fragmentation::{ClassKey, WorkloadMix},
    node_requirements::NodeRequirements,
    ports::HostPortAllocator,
    preempt::PreemptionState,
    work::{ClassCosts, EligibleNodes, GroupContext},
};

/// Age after which a failure is ignored, both for backoff and for node selection.
pub const BACKOFF_TRUST: Duration = Duration::from_secs(600);

/// Instances that run the same spec.
pub struct PlacementGroup<'a> {
    pub service: ServiceId,
    pub items: Vec<PlacementItem>,
    pub spec: &'a ServiceSpec,
}

/// One instance that needs a node.
pub struct PlacementItem {
    pub instance: InstanceId,
    /// The only node it may run on (global services, local volumes).
    pub pinned: Option<NodeId>,
    /// It is pinned because its local volumes are on that node.
    pub follows_data: bool,
    /// Nodes with a stale copy of its local volumes, on which it must not run.
    pub former_copies: BTreeSet<NodeId>,
    /// Nodes where this slot failed recently, latest last. They are used only when no other node is left.
    pub failed_on: Vec<NodeId>,
    /// The target of a move, used if the instance may run there.
    pub bound: Option<MoveTarget>,
    /// The memory that a node's measured load must leave; 0 = any. The largest of a group applies to all its items.
    pub required_memory: u64,
    /// It avoids the machines of pools, along with the rest of its group.
    pub prefers_permanent: bool,
    /// The instance that stops once this one is Ready.
    pub replaces: Option<InstanceId>,
}

/// The target node of a move, and the node that the instance leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveTarget {
    pub to: NodeId,
    /// Node of the instance that stops when this one is Ready.
    pub from: Option<NodeId>,
}

/// The node of an instance, or why it has none.
pub type PlacementDecision = Result<NodeAllocation, String>;

/// The chosen node, and the ports and devices that the instance gets there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAllocation {
    pub node: NodeId,
    pub ports: Vec<PortBinding>,
    pub devices: Vec<DeviceShare>,
}

pub(crate) const VOLUMES_ARE_ON: &str = "its local volumes are on ";

/// One scheduling pass over one state.
#[derive(Clone)]
pub struct Scheduler<'a> {
    state: &'a ClusterState,
    /// For services that set no strategy.
    strategy: PlacementStrategy,
    weights: Weights,
    fleet: NodeTable<'a>,
    ports: HostPortAllocator<'a>,
    /// Positions of the nodes where this pass placed instances, by service.
    placed: BTreeMap<ServiceId, Vec<usize>>,
    /// Nodes that pass the static filters, keyed by the requirements.
    standing: BTreeMap<String, Rc<EligibleNodes>>,
    /// The cluster's typical workload; computed for the first `balanced` group.
    mix: Option<WorkloadMix>,
    costs: BTreeMap<ClassKey, ClassCosts>,
    preemptions: PreemptionState<'a>,
    /// Minimum priority difference at which one instance can preempt another.
    preemption_gap: u8,
}

impl PlacementItem {
    /// An instance that may run on any node.
    #[must_use]
    pub const fn new(instance: InstanceId) -> Self {
        Self {
            instance,
            pinned: None,
            follows_data: false,
            former_copies: BTreeSet::new(),
            failed_on: Vec::new(),
            bound: None,
            required_memory: 0,
            prefers_permanent: false,
            replaces: None,
        }
    }
}

impl<'a> Scheduler<'a> {
    #[must_use]
    pub fn new(state: &'a ClusterState) -> Self {
        let config = &state.settings().config.scheduling;
        Self {
            state,
            strategy: config.strategy(),
            weights: Weights::of(&config.weights),
            preemption_gap: config.preemption_gap(),
            fleet: NodeTable::new(state),
            ports: HostPortAllocator::new(state),
            placed: BTreeMap::new(),
            standing: BTreeMap::new(),
            mix: None,
            costs: BTreeMap::new(),
            preemptions: PreemptionState::default(),
        }
    }

    /// Adds the measured load of nodes, in thousandths of the scarcer resource. The `balanced` strategy looks at what
    /// fits instead.
    #[must_use]
    pub fn with_measured(mut self, measured: &BTreeMap<NodeId, u16>) -> Self {
        if !measured.is_empty() {
            self.fleet.measure(measured, self.weights.utilisation);
        }
        self
    }

    /// Sets the strategy for services that set none.
    #[must_use]
    pub fn with_strategy(self, strategy: PlacementStrategy) -> Self {
        Self { strategy, ..self }
    }

    /// Sets the cluster's typical workload instead of deriving it from the cluster's services.
    #[must_use]
    pub fn with_mix<'s>(mut self, specs: impl Iterator<Item = (&'s ServiceSpec, u64)>) -> Self {
        self.mix = Some(WorkloadMix::of(specs, &mut self.fleet.names));
        self
    }

    /// Returns one decision for each item, in their order.
    pub fn place(&mut self, group: &PlacementGroup<'a>) -> Vec<PlacementDecision> {
        let mut work = self.work(group);
        // Moves are placed before the nodes are ranked, so that the ranking includes them.
        let bound: Vec<_> = group.items.iter().map(|item| self.place_move(&mut work, item)).collect();
        let mut ranking = None;
        let mut explanation = None;
        let loose = group.items.iter().filter(|item| item.pinned.is_none()).count();
        let mut decide = |item: &PlacementItem| {
            if let Some(node) = item.pinned {
                return self.place_pinned(&mut work, item, node);
            }
            if !item.former_copies.is_empty() {
                self.update_costs(&work);
                let position =
                    self.best_without_copy(&work, item).ok_or_else(|| self.diagnose(&work, item))?;
                return self.take(&mut work, item.instance, position).0;
            }
            let ranking = ranking.get_or_insert_with(|| self.rank(&work, loose));
            let Some(position) = self.best(&work, ranking, &item.failed_on) else {
                return Err(explanation.get_or_insert_with(|| self.diagnose(&work, item)).clone());
            };
            let (decision, frees) = self.take(&mut work, item.instance, position);
            self.update_costs(&work);
            self.put_back(&work, ranking, position, frees);
            decision
        };
        let items = group.items.iter().zip(bound);
        let mut decisions: Vec<_> =
            items.map(|(item, bound)| bound.unwrap_or_else(|| decide(item))).collect();
        for (item, decision) in group.items.iter().zip(&mut decisions) {
            if decision.is_err()
                && let Some(position) = self.node_for_successor(&work, group.spec, item)
            {
                *decision = self.take(&mut work, item.instance, position).0;
            }
        }
        decisions
    }

    /// Like [`Self::place`], for a single instance.
    ///
    /// # Errors
    /// Why no node can take it.
    pub fn place_one(
        &mut self,
        id: ServiceId,
        spec: &'a ServiceSpec,
        item: PlacementItem,
    ) -> PlacementDecision {
        self.place(&PlacementGroup { service: id, items: vec![item], spec }).remove(0)
    }

    fn place_move(&mut self, work: &mut GroupContext<'a>, item: &PlacementItem) -> Option<PlacementDecision> {
        let MoveTarget { to, from } = item.bound?;
        let position = self.fleet.position(to)?;
        let from = from.and_then(|from| self.fleet.position(from));
        let same = self.fleet.same[position];
        let fits = work.eligible.contains(position)
            && self.has_room(work, position)
            && work.topology.admits_move(from, position, same);
        fits.then(|| self.take(work, item.instance, position).0)
    }

    fn place_pinned(
        &mut self,
        work: &mut GroupContext<'a>,
        item: &PlacementItem,
        node: NodeId,
    ) -> PlacementDecision {
        let position = self.fleet.position(node).ok_or_else(|| format!("node {node} does not exist"))?;
        let Some(refusal) = self.refusal(work, position) else {
            return self.take(work, item.instance, position).0;
        };
        let why = if item.follows_data { VOLUMES_ARE_ON } else { "" };
        Err(format!("{why}{}: {refusal}", self.fleet.rooms[position].node.description.name))
    }

    /// The first reason why the node cannot take an instance.
    fn refusal(&self, work: &GroupContext<'_>, position: usize) -> Option<FilterReason> {
        let room = &self.fleet.rooms[position];
        filter::static_filters(room, &work.need)
            .or_else(|| self.is_promised(position, &work.need).then_some(FilterReason::Promised))
            .or_else(|| self.lack_of_capacity(&work.need, position))
            .or_else(|| work.topology.refusal(position, self.fleet.same[position]))
            .or_else(|| (!room.has_memory(work.required_memory)).then_some(FilterReason::MeasuredMemory))
    }

    /// Filters for resources that are consumed while a group is placed.
    fn lack_of_capacity(&self, need: &NodeRequirements<'_>, position: usize) -> Option<FilterReason> {
        let room = &self.fleet.rooms[position];
        filter::resources(room, need)
            .or_else(|| filter::pids(room, need, 0))
            .or_else(|| {
                filter::generic(room, need).map(|name| FilterReason::Generic(self.fleet.names.shared(name)))
            })
            .or_else(|| filter::host_ports(room, need, &self.ports))
    }

    /// Places the instance. The second value is whether previously rejected nodes may now be suitable.
    fn take(
        &mut self,
        work: &mut GroupContext<'a>,
        instance: InstanceId,
        position: usize,
    ) -> (PlacementDecision, bool) {
        // The filters have just found devices and ports free. These branches only avoid a panic.
        let Some(devices) = self.take_devices(work, position) else {
            return (Err("the requested devices are no longer available on the node".to_owned()), false);
        };
        let room = &mut self.fleet.rooms[position];
        let Some(ports) = self.ports.take(&room.node.description.address, instance, work.need.ports) else {
            return (Err(FilterReason::NoFreePort.to_string()), false);
        };
        room.reserved = room.reserved.saturating_add(work.need.reservation);
        room.expected = room.expected.map(|load| load.saturating_add(work.size));
        room.instances = room.instances.saturating_add(1);
        room.pids = room.pids.saturating_add(work.need.pids);
        let node = room.node.id;
        self.fleet.touch(position);
        self.fleet.add_same(position);
        self.placed.entry(work.service).or_default().push(position);
        let frees = work.topology.placed(position);
        (Ok(NodeAllocation { node, ports, devices }), frees)
    }

    fn take_devices(&mut self, work: &GroupContext<'_>, position: usize) -> Option<Vec<DeviceShare>> {
        if work.need.asks.is_empty() {
            return Some(Vec::new());
        }
        let room = &self.fleet.rooms[position];
        let chosen = match self.mix.as_ref().filter(|_| work.need.strategy == PlacementStrategy::Balanced) {
            Some(mix) => mix.choose(room, &work.need, self.fleet.largest)?.1,
            None => {
                work.need.asks.iter().map(|ask| room.bank(ask.name)?.choose(ask)).collect::<Option<_>>()?
            }
        };
        let mut shares = Vec::new();
        for (ask, devices) in work.need.asks.iter().zip(chosen) {
            let banks = &mut self.fleet.rooms[position].banks;
            let bank = banks.iter_mut().find(|bank| bank.name == ask.name)?;
            shares.extend(bank.shares(&self.fleet.names, &devices, ask.millis));
            bank.take(&devices, ask.millis);
        }
        Some(shares)
    }
}

#[cfg(test)]
mod tests;
