//! Finds moves of running instances that improve the cluster: better spread, more even load, or empty nodes.
//!
//! A service has an ordered list of domains to spread across: hard spread rules, preferences, nodes. A move must
//! improve the first of them that it changes, and a move for load must not worsen any of them. No move therefore undoes
//! another. The process terminates because each move reduces a quantity that cannot decrease forever:
//! - for spread, the sum of the squared counts of a domain;
//! - for load, the list of node loads in descending order, compared lexicographically;
//! - for instances without reservations, the sum of their squared counts per node.
//!
//! Invariant: integer arithmetic only. Hard rules apply to a move as they do to a placement. Resources freed by one
//! move are not allocated to another.
//!
//! See `orchestrator/rebalance` for when a move may start.

mod upkeep;

use std::{cmp::Reverse, collections::BTreeMap, rc::Rc};

use skein_common::{
    InstanceId, NodeId, Resources, ServiceId,
    cluster::RebalanceGoal,
    placement::{PlacementStrategy, TopologyKey},
    service::ServiceSpec,
};

use super::{
    PlacementGroup, Scheduler,
    fleet::{LabelDomains, NONE, NodeCapacity, scarcest_permille},
    work::{GroupContext, count},
};

/// A service, and where its instances are or will be once all current changes are done.
pub struct ServiceInstances<'a> {
    pub service: ServiceId,
    pub spec: &'a ServiceSpec,
    pub replicas: Vec<MoveCandidate>,
    /// How many instances may be moved now.
    pub budget: usize,
    /// The same for moves off overloaded nodes.
    pub relief_budget: usize,
}

#[derive(Debug, Clone, Copy)]
pub struct MoveCandidate {
    pub instance: InstanceId,
    pub node: NodeId,
    pub movable: bool,
    /// It is not movable, but may stop first to escape a memory shortage.
    pub may_restart: bool,
    /// Its reservation, or its expected size if the cluster places by measured load.
    pub size: Resources,
}

/// The goal of the moves, and how many may start.
#[derive(Debug, Clone, Copy)]
pub struct MoveLimits {
    pub goal: RebalanceGoal,
    pub min_gain_percent: u32,
    pub most: usize,
}

/// A move of an instance to a better node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebalanceMove {
    pub instance: InstanceId,
    pub from: NodeId,
    pub to: NodeId,
    pub gain_percent: u32,
    /// What the move improves.
    pub reason: String,
}

/// How many sources, and how many targets for each, are tried for one move that evens out the load.
const MAX_TRIES: usize = 32;
const LIGHT: Resources = Resources { cpu_millis: 100, memory_bytes: 256 << 20 };

/// A service while its moves are chosen.
struct ServiceMoves<'a> {
    spec: &'a ServiceSpec,
    work: GroupContext<'a>,
    keys: Vec<SpreadKey>,
    /// Instance, position, movable.
    replicas: Vec<(InstanceId, usize, bool)>,
    /// In the order of `replicas`.
    sizes: Vec<Resources>,
    /// Instances of the service on each node.
    same: BTreeMap<usize, u32>,
    budget: usize,
}

/// One kind of domain over which a service is spread.
struct SpreadKey {
    key: TopologyKey,
    domains: Option<Rc<LabelDomains>>,
    count: BTreeMap<u32, i64>,
}

/// A possible move.
struct FoundMove {
    replica: usize,
    to: usize,
    gain_percent: u32,
    reason: String,
}

/// The load of all nodes after the chosen moves.
struct NodeLoads {
    sizes: Vec<Resources>,
    /// See [`is_light`].
    light: Vec<u32>,
    /// All instances, except those of services that run on every node.
    there: Vec<u32>,
}

impl<'a> Scheduler<'a> {
    /// Returns the moves that can start now, in the order in which they should start.
    pub fn find_moves(&mut self, services: &[ServiceInstances<'a>], pace: MoveLimits) -> Vec<RebalanceMove> {
        let mut field = self.node_loads(services);
        let mut sides =
            Vec::from_iter(services.iter().filter(|one| one.budget > 0).map(|one| self.service_moves(one)));
        let mut shifts = Vec::new();
        for side in sides.iter_mut().filter(|_| pace.goal == RebalanceGoal::Even) {
            while shifts.len() < pace.most
                && side.budget > 0
                && let Some(found) = self.spread(side, &field, pace.min_gain_percent, |_, _| true)
            {
                shifts.push(self.commit(side, &mut field, found));
            }
        }
        while shifts.len() < pace.most {
            let next = match pace.goal {
                RebalanceGoal::Even => self.even(&sides, &field, pace),
                RebalanceGoal::Consolidate => self.empty(services, &sides, &field),
            };
            let Some((side, found)) = next else { break };
            shifts.push(self.commit(&mut sides[side], &mut field, found));
        }
        shifts
    }

    fn node_loads(&self, services: &[ServiceInstances<'_>]) -> NodeLoads {
        let nodes = self.fleet.rooms.len();
        let rooms = self.fleet.rooms.iter();
        let overhead = rooms.map(|room| room.expected.map(|_| self.state.expected_overhead(room.node.id)));
        let mut field = NodeLoads {
            sizes: overhead.map(Option::unwrap_or_default).collect(),
            light: vec![0; nodes],
            there: vec![0; nodes],
        };
        for service in services {
            for replica in &service.replicas {
                if let Some(position) = self.fleet.position(replica.node) {
                    field.add(position, service.spec, replica.size);
                }
            }
        }
        field
    }

    fn service_moves(&mut self, service: &ServiceInstances<'a>) -> ServiceMoves<'a> {
        let group = PlacementGroup { service: service.service, items: Vec::new(), spec: service.spec };
        let work = self.work(&group);
        let policy = &service.spec.placement;
        let mut keys: Vec<TopologyKey> = policy.spread.iter().map(|spread| spread.key.clone()).collect();
        keys.extend(policy.preferences.iter().cloned());
        if work.need.strategy == PlacementStrategy::Spread && !keys.contains(&TopologyKey::Node) {
            keys.push(TopologyKey::Node);
        }
        let (replicas, sizes): (Vec<_>, Vec<_>) = service
            .replicas
            .iter()
            .filter_map(|replica| {
                Some(((replica.instance, self.fleet.position(replica.node)?, replica.movable), replica.size))
            })
            .collect();
        let same = count(replicas.iter().map(|(_, position, _)| *position));
        let keys = keys.into_iter().map(|key| {
            let domains = match &key {
                TopologyKey::Node => None,
                TopologyKey::Label(label) => Some(self.fleet.domains(label)),
            };
            let mut key = SpreadKey { key, domains, count: BTreeMap::new() };
            for (_, position, _) in &replicas {
                *key.count.entry(key.domain(*position)).or_default() += 1;
            }
            key
        });
        let keys = keys.collect();
        ServiceMoves { spec: service.spec, work, keys, replicas, sizes, same, budget: service.budget }
    }

    /// Whether all hard rules allow the instance to go there.
    fn admits(&self, side: &ServiceMoves<'_>, from: usize, to: usize) -> bool {
        let same = side.same.get(&to).copied().unwrap_or(0);
        from != to && self.has_room(&side.work, to) && side.work.topology.admits_move(Some(from), to, same)
    }

    /// Such a move must also improve the first spread that it changes, or change none.
    fn admits_for_load(&self, side: &ServiceMoves<'_>, from: usize, to: usize) -> bool {
        let change = || side.keys.iter().map(|key| key.change(from, to)).find(|change| *change != 0);
        side.work.eligible.contains(to) && change().is_none_or(|one| one < 0) && self.admits(side, from, to)
    }

    /// Whether the node can take an instance of this size without becoming overloaded.
    fn fits(&self, field: &NodeLoads, to: usize, size: Resources) -> bool {
        self.fleet.rooms[to].expected.is_none() || self.load(field, to, size) <= 1_000
    }

    /// The move that improves the spread of the service most, among the sources and targets that `allows` accepts.
    fn spread(
        &self,
        side: &ServiceMoves<'_>,
        field: &NodeLoads,
        min_gain_percent: u32,
        allows: impl Fn(usize, usize) -> bool,
    ) -> Option<FoundMove> {
        if !side.may_improve() {
            return None;
        }
        let mut sources: BTreeMap<usize, usize> = BTreeMap::new();
        for (number, (_, position, movable)) in side.replicas.iter().enumerate() {
            if *movable {
                sources.entry(*position).or_insert(number);
            }
        }
        let mut best: Option<(Vec<i64>, u32, u32, FoundMove)> = None;
        for (from, replica) in sources {
            let loaded = self.load(field, from, Resources::ZERO);
            for to in side.work.eligible.positions.iter().copied() {
                let Some(key) = side.improves(from, to).filter(|_| allows(from, to)) else { continue };
                let changes: Vec<i64> = side.keys.iter().map(|key| key.change(from, to)).collect();
                // Among equal moves, prefer the fullest source, then the emptiest target.
                let rank = (changes, u32::MAX - loaded, self.load(field, to, side.sizes[replica]));
                let known = best.as_ref().map(|(changes, full, load, _)| (changes, *full, *load));
                if known.is_some_and(|known| known <= (&rank.0, rank.1, rank.2))
                    || !self.admits(side, from, to)
                    || !self.fits(field, to, side.sizes[replica])
                {
                    continue;
                }
                let gain = rank.0.iter().find(|change| **change != 0).map_or(0, |change| -change);
                let gain_percent = u32::try_from(gain.saturating_mul(100)).unwrap_or(u32::MAX);
                if gain_percent >= min_gain_percent {
                    let reason = side.describe_spread(key, from, to);
                    best = Some((rank.0, rank.1, rank.2, FoundMove { replica, to, gain_percent, reason }));
                }
            }
        }
        best.map(|(.., found)| found)
    }

    /// A move that evens out the load, starting with the fullest node.
    fn even(
        &self,
        sides: &[ServiceMoves<'_>],
        field: &NodeLoads,
        pace: MoveLimits,
    ) -> Option<(usize, FoundMove)> {
        let there = Resources::ZERO;
        let mut by_load: Vec<usize> =
            (0..self.fleet.rooms.len()).filter(|n| self.fleet.rooms[*n].node.takes_instances()).collect();
        [false, true].into_iter().find_map(|light| {
            let count = |n: usize| if light { field.light[n] } else { 0 };
            by_load.sort_by_key(|n| (Reverse(count(*n)), Reverse(self.load(field, *n, there)), *n));
            let targets = by_load.iter().rev().copied();
            let mut sources = by_load.iter().take(MAX_TRIES);
            sources.find_map(|from| self.relieve(sides, field, pace, *from, targets.clone(), light))
        })
    }

    /// The best move away from this node: of an instance without a reservation (`light`), or of one with a reservation.
    fn relieve(
        &self,
        sides: &[ServiceMoves<'_>],
        field: &NodeLoads,
        pace: MoveLimits,
        from: usize,
        targets: impl Iterator<Item = usize> + Clone,
        light: bool,
    ) -> Option<(usize, FoundMove)> {
        let mut best: Option<(usize, FoundMove)> = None;
        for (number, side) in sides.iter().enumerate() {
            if side.budget == 0 || side.work.need.strategy != PlacementStrategy::Spread {
                continue;
            }
            let mut replicas = side.replicas.iter().zip(&side.sizes);
            let Some(replica) = replicas.position(|((_, at, movable), size)| {
                *movable && *at == from && is_light(side.spec, *size) == light
            }) else {
                continue;
            };
            let targets = targets.clone().filter(|to| {
                self.admits_for_load(side, from, *to) && self.fits(field, *to, side.sizes[replica])
            });
            for to in targets.take(MAX_TRIES) {
                let Some((gain_percent, reason)) =
                    self.load_gain(side.sizes[replica], field, from, to, light)
                else {
                    continue;
                };
                if gain_percent >= pace.min_gain_percent
                    && best.as_ref().is_none_or(|(_, best)| gain_percent > best.gain_percent)
                {
                    best = Some((number, FoundMove { replica, to, gain_percent, reason }));
                }
            }
        }
        best
    }

    fn load_gain(
        &self,
        wanted: Resources,
        field: &NodeLoads,
        from: usize,
        to: usize,
        light: bool,
    ) -> Option<(u32, String)> {
        if light {
            let (here, there) = (field.light[from], field.light[to]);
            let gain = here.checked_sub(there + 1)?;
            let reason = format!("balances load: {here} instances without reservations here, {there} there");
            return Some((gain.saturating_mul(100), reason));
        }
        let here = self.load(field, from, Resources::ZERO);
        let left =
            scarcest_permille(field.sizes[from].saturating_sub(wanted), self.fleet.rooms[from].allocatable);
        let there = self.load(field, to, wanted);
        let gain = here.checked_sub(left.max(there))? / 10;
        let before = self.load(field, to, Resources::ZERO);
        Some((gain, format!("balances load: {} % here, {} % there", here / 10, before / 10)))
    }

    /// A move off the emptiest node whose instances all fit on other nodes.
    fn empty(
        &self,
        services: &[ServiceInstances<'_>],
        sides: &[ServiceMoves<'_>],
        field: &NodeLoads,
    ) -> Option<(usize, FoundMove)> {
        let there = Resources::ZERO;
        let mut nodes: Vec<usize> = (0..self.fleet.rooms.len())
            .filter(|n| field.there[*n] > 0 && self.fleet.rooms[*n].node.takes_instances())
            .collect();
        nodes.sort_by_key(|n| (self.load(field, *n, there), field.there[*n], *n));
        (0..nodes.len()).find_map(|rank| self.vacate(services, sides, field, nodes[rank], &nodes[rank + 1..]))
    }

    /// The first move off the node, if everything on it fits on the `fuller` nodes.
    fn vacate(
        &self,
        services: &[ServiceInstances<'_>],
        sides: &[ServiceMoves<'_>],
        field: &NodeLoads,
        from: usize,
        fuller: &[usize],
    ) -> Option<(usize, FoundMove)> {
        let node = self.fleet.rooms[from].node.id;
        let there = services.iter().filter(|service| !service.spec.mode.is_per_node());
        let there: usize =
            there.map(|service| service.replicas.iter().filter(|replica| replica.node == node).count()).sum();
        let mut leaving: Vec<(usize, usize)> = Vec::new();
        for (number, side) in sides.iter().enumerate() {
            let plain = side.work.need.asks.is_empty() && side.work.need.ports.is_empty();
            let here =
                side.replicas.iter().enumerate().filter(|(_, (_, at, movable))| *at == from && *movable);
            leaving.extend(here.filter(|_| plain).map(|(replica, _)| (number, replica)));
        }
        if leaving.len() < there {
            return None;
        }
        leaving.sort_by_key(|(side, replica)| {
            let wanted = sides[*side].sizes[*replica];
            (Reverse((wanted.memory_bytes, wanted.cpu_millis)), *side, *replica)
        });
        let free_on =
            |room: &NodeCapacity<'_>| room.allocatable.saturating_sub(room.expected.unwrap_or(room.reserved));
        let mut free = BTreeMap::from_iter(fuller.iter().map(|to| (*to, free_on(&self.fleet.rooms[*to]))));
        let mut first = None;
        for (number, replica) in leaving {
            let side = sides.get(number)?;
            // The fullest node first.
            let to = fuller.iter().rev().copied().find(|to| {
                free.get(to).is_some_and(|free| free.lacking(side.sizes[replica]).is_none())
                    && self.admits_for_load(side, from, *to)
            })?;
            if let Some(free) = free.get_mut(&to) {
                *free = free.saturating_sub(side.sizes[replica]);
            }
            if first.is_none() && side.budget > 0 {
                let reason = format!("empties node {}", self.fleet.rooms[from].node.description.name);
                let gain_percent = (1_000 - self.load(field, from, Resources::ZERO).min(1_000)) / 10;
                first = Some((number, FoundMove { replica, to, gain_percent, reason }));
            }
        }
        first
    }

    fn commit(
        &mut self,
        side: &mut ServiceMoves<'a>,
        field: &mut NodeLoads,
        found: FoundMove,
    ) -> RebalanceMove {
        let FoundMove { replica, to, gain_percent, reason } = found;
        let (instance, from, _) = side.replicas[replica];
        field.remove(from, side.spec, side.sizes[replica]);
        field.add(to, side.spec, side.sizes[replica]);
        for key in &mut side.keys {
            let (left, gained) = (key.domain(from), key.domain(to));
            *key.count.entry(left).or_default() -= 1;
            *key.count.entry(gained).or_default() += 1;
        }
        if let Some(left) = side.same.get_mut(&from) {
            *left = left.saturating_sub(1);
        }
        *side.same.entry(to).or_default() += 1;
        side.replicas[replica] = (instance, to, false);
        side.budget -= 1;
        let (from, node) = (self.fleet.rooms[from].node.id, self.fleet.rooms[to].node.id);
        // Capacity on the target is reserved immediately. Capacity on the source is freed only once the instance is
        // gone.
        let _ = self.take(&mut side.work, instance, to);
        RebalanceMove { instance, from, to: node, gain_percent, reason }
    }

    /// Load in thousandths of the scarcer resource, with `more` added.
    fn load(&self, field: &NodeLoads, position: usize, more: Resources) -> u32 {
        scarcest_permille(field.sizes[position].saturating_add(more), self.fleet.rooms[position].allocatable)
    }
}

impl NodeLoads {
    fn add(&mut self, position: usize, spec: &ServiceSpec, size: Resources) {
        let counts = !spec.mode.is_per_node();
        self.sizes[position] = self.sizes[position].saturating_add(size);
        self.light[position] += u32::from(counts && is_light(spec, size));
        self.there[position] += u32::from(counts);
    }

    fn remove(&mut self, position: usize, spec: &ServiceSpec, size: Resources) {
        self.sizes[position] = self.sizes[position].saturating_sub(size);
        self.light[position] -= u32::from(is_light(spec, size)).min(self.light[position]);
        self.there[position] = self.there[position].saturating_sub(1);
    }
}

/// Whether the instance reserves nothing and uses so little that it is balanced by count.
fn is_light(spec: &ServiceSpec, size: Resources) -> bool {
    spec.resources.reservation == Resources::ZERO && LIGHT.lacking(size).is_none()
}

impl ServiceMoves<'_> {
    /// The first spread that the move changes, if the move improves it.
    fn improves(&self, from: usize, to: usize) -> Option<&SpreadKey> {
        self.keys.iter().find(|key| key.change(from, to) != 0).filter(|key| key.change(from, to) < 0)
    }

    /// Whether the spread could improve at all. The check is cheap, and is sometimes true although no move helps.
    fn may_improve(&self) -> bool {
        self.keys.iter().any(|key| {
            let most = key.count.values().max().copied().unwrap_or(0);
            let domain = |position: &usize| key.domain(*position);
            let counts = self.work.eligible.positions.iter().map(domain).filter(|domain| *domain != NONE);
            let least = counts.map(|domain| key.count.get(&domain).copied().unwrap_or(0)).min();
            key.count.get(&NONE).is_some_and(|outside| *outside > 0)
                || least.is_some_and(|least| most - least > 1)
        })
    }

    fn describe_spread(&self, key: &SpreadKey, from: usize, to: usize) -> String {
        let count = |position| key.count.get(&key.domain(position)).copied().unwrap_or(0);
        format!("spread over {}: {} here, {} there", key.key, count(from), count(to))
    }
}

impl SpreadKey {
    /// `NONE`: the node does not have the label, and belongs to no domain.
    fn domain(&self, position: usize) -> u32 {
        match &self.domains {
            None => u32::try_from(position).unwrap_or(NONE),
            Some(domains) => domains.of.get(position).copied().unwrap_or(NONE),
        }
    }

    /// Half the increase in the sum of squares. Being in no domain is worse than any count.
    fn change(&self, from: usize, to: usize) -> i64 {
        let (from, to) = (self.domain(from), self.domain(to));
        let count = |domain: u32| self.count.get(&domain).copied().unwrap_or(0);
        match (from, to) {
            _ if from == to => 0,
            (NONE, _) => -1,
            (_, NONE) => 1,
            _ => count(to) + 1 - count(from),
        }
    }
}
