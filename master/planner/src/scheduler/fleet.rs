//! One pass's view of the nodes: free resources, columns for fast scans, and label domains.
//!
//! Invariant: the columns match each node's free capacity; code that changes the capacity calls [`NodeTable::touch`].
//! Positions are ordered by node id.
//!
//! See `score` for how nodes are compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use skein_common::{NodeId, Resources, node::Node, placement::constraint::POOL_LABEL};
use skein_master_state::state::ClusterState;

use super::device::{DeviceDemand, NameInterner, NodeDevices, banks};

/// A node as this pass sees it.
#[derive(Clone)]
pub(super) struct NodeCapacity<'a> {
    pub(super) node: &'a Node,
    pub(super) allocatable: Resources,
    pub(super) reserved: Resources,
    /// See [`ClusterState::expected_load`]; `None` = the cluster does not place by measured load.
    pub(super) expected: Option<Resources>,
    /// Number of instances that occupy the node.
    pub(super) instances: u32,
    /// Sum of the process limits of the instances that set one.
    pub(super) pids: u64,
    pub(super) banks: Vec<NodeDevices>,
    /// At the start of the pass, the node had a working tunnel and a free address.
    pub(super) routes: bool,
    /// A pool may delete its machine.
    pub(super) is_pooled: bool,
}

/// Nodes by the value of one label.
pub(super) struct LabelDomains {
    /// Domain of each position; `NONE` = the node does not have the label.
    pub(super) of: Vec<u32>,
    pub(super) values: Vec<String>,
}

/// [`NodeTable::busy`] of a node that is fully used.
pub(super) const WHOLE_BUSY: u32 = 20;

/// Load, measured load, number of instances, position.
type OrderKey = (u64, u32, u32, usize);

pub(super) const NONE: u32 = u32::MAX;

#[derive(Clone, Default)]
pub(super) struct NodeTable<'a> {
    pub(super) rooms: Vec<NodeCapacity<'a>>,
    pub(super) names: NameInterner,
    /// Free CPU and memory of each position.
    pub(super) cpu: Vec<u64>,
    pub(super) memory: Vec<u64>,
    pub(super) instances: Vec<u32>,
    /// Reserved share of the scarcest resource, below 1. It is computed from whole thousandths, so that nodes that
    /// hardly differ tie.
    pub(super) load: Vec<f64>,
    /// Measured load of the scarcer resource, in twentieths, so that nodes that hardly differ tie.
    pub(super) busy: Vec<u32>,
    /// Additional cost of a node that is measured as fully used.
    pub(super) busy_cost: f64,
    /// Free resources as shares of the largest node, summed over the resources.
    pub(super) slack: Vec<f64>,
    /// By load, instances and position; maintained once [`NodeTable::keep_order`] was called.
    order: Option<BTreeSet<OrderKey>>,
    /// Instances of the group's service on each node.
    pub(super) same: Vec<u32>,
    same_at: Vec<usize>,
    /// Positions in the order in which they changed.
    pub(super) changed: Vec<usize>,
    /// The largest amount of each resource that any node has.
    pub(super) largest: Resources,
    largest_bank: BTreeMap<u32, u64>,
    domains: BTreeMap<String, Rc<LabelDomains>>,
}

impl<'a> NodeTable<'a> {
    pub(super) fn new(state: &'a ClusterState) -> Self {
        let mut fleet = Self::default();
        for node in state.nodes() {
            let room = NodeCapacity::new(state, node, &mut fleet.names);
            fleet.largest = fleet.largest.max_each(room.allocatable);
            for bank in &room.banks {
                let largest = fleet.largest_bank.entry(bank.name).or_default();
                *largest = (*largest).max(bank.capacity());
            }
            fleet.rooms.push(room);
        }
        let count = fleet.rooms.len();
        (fleet.cpu, fleet.memory) = (vec![0; count], vec![0; count]);
        (fleet.load, fleet.slack) = (vec![0.0; count], vec![0.0; count]);
        (fleet.instances, fleet.same) = (vec![0; count], vec![0; count]);
        fleet.busy = vec![0; count];
        (0..count).for_each(|position| fleet.refresh(position));
        fleet
    }

    /// Sets the measured load of nodes, and its cost relative to the reserved load.
    pub(super) fn measure(&mut self, measured: &BTreeMap<NodeId, u16>, cost: f64) {
        self.busy_cost = cost;
        for position in 0..self.rooms.len() {
            let permille = measured.get(&self.rooms[position].node.id).copied().unwrap_or(0);
            self.busy[position] = u32::from(permille.min(1_000)) * WHOLE_BUSY / 1_000;
            self.refresh(position);
        }
    }

    pub(super) fn position(&self, node: NodeId) -> Option<usize> {
        self.rooms.binary_search_by_key(&node, |room| room.node.id).ok()
    }

    /// Updates everything derived from a node's `NodeCapacity` after it has changed.
    pub(super) fn touch(&mut self, position: usize) {
        let before = self.order_key(position);
        self.refresh(position);
        let after = self.order_key(position);
        if let Some(order) = &mut self.order {
            order.remove(&before);
            order.insert(after);
        }
        self.changed.push(position);
    }

    /// Loads are not negative, so their bits sort like their values.
    fn order_key(&self, position: usize) -> OrderKey {
        (self.load[position].to_bits(), self.busy[position], self.instances[position], position)
    }

    pub(super) fn keep_order(&mut self) {
        if self.order.is_none() {
            self.order = Some((0..self.rooms.len()).map(|position| self.order_key(position)).collect());
        }
    }

    /// Positions, the least loaded first; empty before [`NodeTable::keep_order`] was called.
    pub(super) fn emptiest(&self) -> impl Iterator<Item = usize> {
        self.order.iter().flatten().map(|(.., position)| *position)
    }

    fn refresh(&mut self, position: usize) {
        let room = &self.rooms[position];
        let free = room.free();
        let mut load = scarcest_permille(room.reserved, room.allocatable).min(1_000);
        let mut slack = share(free.cpu_millis, self.largest.cpu_millis)
            + share(free.memory_bytes, self.largest.memory_bytes);
        for bank in &room.banks {
            load = load.max(permille(bank.capacity() - bank.free(), bank.capacity()).min(1_000));
            slack += share(bank.free(), self.largest_bank.get(&bank.name).copied().unwrap_or(0));
        }
        self.cpu[position] = free.cpu_millis;
        self.memory[position] = free.memory_bytes;
        self.instances[position] = room.instances;
        if let Some(expected) = room.expected {
            let share = scarcest_permille(expected, room.allocatable).min(1_000);
            self.busy[position] = self.busy[position].max(share * WHOLE_BUSY / 1_000);
        }
        let busy = self.busy_cost * f64::from(self.busy[position]) / f64::from(WHOLE_BUSY);
        self.load[position] = f64::from(load) / 1_001.0 + busy;
        self.slack[position] = slack + busy;
    }

    /// Replaces the counts of the previous service.
    pub(super) fn count_same(&mut self, positions: impl Iterator<Item = usize>) {
        for position in self.same_at.drain(..) {
            self.same[position] = 0;
        }
        positions.for_each(|position| self.add_same(position));
    }

    pub(super) fn add_same(&mut self, position: usize) {
        self.same[position] = self.same[position].saturating_add(1);
        self.same_at.push(position);
    }

    pub(super) fn domains(&mut self, label: &str) -> Rc<LabelDomains> {
        if let Some(known) = self.domains.get(label) {
            return Rc::clone(known);
        }
        let mut numbers: BTreeMap<&str, u32> = BTreeMap::new();
        let mut domains = LabelDomains { of: Vec::with_capacity(self.rooms.len()), values: Vec::new() };
        for room in &self.rooms {
            let number = room.node.label(label).map(|value| {
                *numbers.entry(value).or_insert_with(|| {
                    domains.values.push(value.to_owned());
                    u32::try_from(domains.values.len() - 1).unwrap_or(NONE)
                })
            });
            domains.of.push(number.unwrap_or(NONE));
        }
        let domains = Rc::new(domains);
        self.domains.insert(label.to_owned(), Rc::clone(&domains));
        domains
    }

    /// The highest process limit of all nodes; unlimited if one of them reports none.
    pub(super) fn max_pids(&self) -> u64 {
        let limits = self.rooms.iter().map(|room| room.node.description.pids);
        limits.map(|most| if most == 0 { u64::MAX } else { most }).max().unwrap_or(u64::MAX)
    }

    /// The most devices that any node could offer for the request, if it were empty.
    pub(super) fn max_devices(&self, ask: &DeviceDemand) -> usize {
        self.rooms.iter().filter_map(|room| Some(room.bank(ask.name)?.suiting(ask))).max().unwrap_or(0)
    }
}

impl<'a> NodeCapacity<'a> {
    fn new(state: &ClusterState, node: &'a Node, names: &mut NameInterner) -> Self {
        let occupancy = state.occupancy(node.id);
        Self {
            node,
            routes: state.can_route_another(node),
            is_pooled: node
                .label(POOL_LABEL)
                .and_then(|name| state.pool_by_name(name))
                .is_some_and(|pool| !pool.spec.provider.is_static()),
            allocatable: node.allocatable(),
            reserved: occupancy.reserved.saturating_add(state.volumes().standby_reservation(node.id)),
            expected: state.settings().config.sizing.enabled().then(|| state.expected_load(node.id)),
            instances: occupancy.instances,
            pids: occupancy.pids,
            banks: banks(state, node, names),
        }
    }

    pub(super) fn free(&self) -> Resources {
        self.allocatable.saturating_sub(self.reserved)
    }

    /// Whether the measured load leaves enough capacity for an instance of this size.
    pub(super) fn fits(&self, size: Resources) -> bool {
        self.expected.is_none_or(|load| self.allocatable.lacking(load.saturating_add(size)).is_none())
    }

    /// Whether the measured load leaves this much memory.
    pub(super) fn has_memory(&self, bytes: u64) -> bool {
        self.missing_memory(bytes) == 0
    }

    pub(super) fn missing_memory(&self, bytes: u64) -> u64 {
        let needed =
            self.expected.filter(|_| bytes > 0).map_or(0, |load| load.memory_bytes.saturating_add(bytes));
        needed.saturating_sub(self.allocatable.memory_bytes)
    }

    pub(super) fn bank(&self, name: u32) -> Option<&NodeDevices> {
        self.banks.iter().find(|bank| bank.name == name)
    }
}

/// Scores need no more than 52 bits.
#[allow(clippy::cast_precision_loss)]
pub(super) fn share(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

/// The share of the scarcer resource, in thousandths.
pub(super) fn scarcest_permille(part: Resources, whole: Resources) -> u32 {
    permille(part.cpu_millis, whole.cpu_millis).max(permille(part.memory_bytes, whole.memory_bytes))
}

fn permille(part: u64, whole: u64) -> u32 {
    let value = u128::from(part) * 1000 / u128::from(whole.max(1));
    u32::try_from(value).unwrap_or(u32::MAX)
}
