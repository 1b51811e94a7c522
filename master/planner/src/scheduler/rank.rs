//! Ranks the nodes that can run a group's instances, best first.
//!
//! Nodes that are equivalent under all label rules share one bucket, a heap ordered by score. A placement changes the
//! score of one node and the counts of a few domains, so each instance costs O(buckets + log nodes). Small groups
//! without such rules are placed by a linear scan instead.
//!
//! Invariant: a returned node has enough capacity and violates no rule. A node that was rejected for lack of capacity
//! stays rejected, because capacity only decreases while a group is placed.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use skein_common::{NodeId, placement::PlacementStrategy};

use super::{
    PlacementItem, Scheduler,
    score::{RankingScore, StrategyCost},
    topology::DomainTuple,
    work::GroupContext,
};

/// With this many instances or more, a heap is cheaper than one scan per instance.
const FEW: usize = 6;

/// How many of the emptiest nodes are tried before all nodes are scanned.
const MAX_TRIES: usize = 64;

/// Added for a node whose measured load leaves too little capacity. It outweighs the strategy, but not a preference.
const OVERLOAD_COST: f64 = 1_000.0;
/// Replaces it if only CPU is missing, which slows instances down but does not kill them.
const CPU_OVERLOAD_COST: f64 = 900.0;
/// Added for a pool's machine that the instance would keep. It outweighs the strategy, but not an overload.
const POOLED_COST: f64 = 50.0;

pub(super) enum NodeRanking {
    Scan,
    Buckets { buckets: Vec<DomainBucket>, blocked: Vec<usize> },
}

pub(super) struct DomainBucket {
    tuple: DomainTuple,
    heap: BinaryHeap<Reverse<(RankingScore, usize)>>,
}

impl Scheduler<'_> {
    pub(super) fn rank(&mut self, work: &GroupContext<'_>, items: usize) -> NodeRanking {
        self.update_costs(work);
        if items < FEW && work.topology.is_plain() {
            self.fleet.keep_order();
            return NodeRanking::Scan;
        }
        let price = self.price(work);
        let mut by_tuple: BTreeMap<DomainTuple, Vec<Reverse<(RankingScore, usize)>>> = BTreeMap::new();
        for position in work.eligible.positions.iter().copied().filter(|one| self.has_room(work, *one)) {
            let score = self.score(work, price, position);
            by_tuple.entry(work.topology.tuple(position)).or_default().push(Reverse((score, position)));
        }
        let bucket = |(tuple, nodes): (DomainTuple, Vec<_>)| DomainBucket { tuple, heap: nodes.into() };
        NodeRanking::Buckets { buckets: by_tuple.into_iter().map(bucket).collect(), blocked: Vec::new() }
    }

    pub(super) fn has_room(&self, work: &GroupContext<'_>, position: usize) -> bool {
        let need = &work.need;
        self.fleet.cpu[position] >= need.reservation.cpu_millis
            && self.fleet.memory[position] >= need.reservation.memory_bytes
            && !self.is_promised(position, need)
            && (work.required_memory == 0 || self.fleet.rooms[position].has_memory(work.required_memory))
            && (need.asks.is_empty() && need.ports.is_empty() && need.pids == 0
                || self.lack_of_capacity(need, position).is_none())
    }

    pub(super) fn price(&self, work: &GroupContext<'_>) -> StrategyCost<'_> {
        let balanced = self.costs.get(&work.class).map_or(&[][..], |costs| &costs.values);
        StrategyCost::of(work.need.strategy, &self.fleet, balanced)
    }

    /// The cost of using the node, as it enters the score.
    pub(super) fn resources(&self, work: &GroupContext<'_>, price: StrategyCost<'_>, position: usize) -> f64 {
        let room = &self.fleet.rooms[position];
        let overload = match room.fits(work.size) {
            true => 0.0,
            false if room.has_memory(work.size.memory_bytes.max(1)) => CPU_OVERLOAD_COST,
            false => OVERLOAD_COST,
        };
        let pooled = if work.prefers_permanent && room.is_pooled { POOLED_COST } else { 0.0 };
        let leaving = work.leaving.get(&position).copied().unwrap_or(0);
        let strategy = price.at(position) - f64::from(leaving);
        self.weights.resources * (strategy + overload + pooled + f64::from(work.failures_on(position)))
    }

    /// The score of the node alone. Rules over labels are added for each bucket.
    pub(super) fn score(
        &self,
        work: &GroupContext<'_>,
        price: StrategyCost<'_>,
        position: usize,
    ) -> RankingScore {
        let wish = if work.topology.is_plain() { 0.0 } else { work.topology.node_preference_score(position) };
        let cost = self.resources(work, price, position) - self.weights.constraints * wish;
        let cold = !work.warm.is_empty() && !work.warm.contains(&position);
        RankingScore {
            cost,
            cold,
            busy: self.fleet.busy[position],
            instances: self.fleet.instances[position],
        }
    }

    /// The best node where the slot did not fail recently; otherwise the one with the fewest and oldest failures.
    pub(super) fn best(
        &self,
        work: &GroupContext<'_>,
        ranking: &mut NodeRanking,
        failed_on: &[NodeId],
    ) -> Option<usize> {
        match ranking {
            NodeRanking::Scan => self
                .scan(work, |position| !failed_on.contains(&self.fleet.rooms[position].node.id))
                .or_else(|| self.scan_failed(work, failed_on)),
            NodeRanking::Buckets { buckets, blocked } => self.pop_best(work, buckets, blocked, failed_on),
        }
    }

    /// Under `spread`, the emptiest node without an instance of the service is always the best one.
    fn emptiest(&self, work: &GroupContext<'_>, wanted: &impl Fn(usize) -> bool) -> Option<usize> {
        let measured = self.fleet.busy_cost > 0.0;
        if work.need.strategy != PlacementStrategy::Spread || !work.warm.is_empty() || measured {
            return None;
        }
        self.fleet.emptiest().take(MAX_TRIES).find(|position| {
            work.eligible.contains(*position)
                && self.fleet.same[*position] == 0
                && work.failures_on(*position) == 0
                && !(work.prefers_permanent && self.fleet.rooms[*position].is_pooled)
                && wanted(*position)
                && self.fleet.rooms[*position].fits(work.size)
                && self.has_room(work, *position)
                && work.topology.admits_node(*position, 0)
        })
    }

    fn scan(&self, work: &GroupContext<'_>, wanted: impl Fn(usize) -> bool) -> Option<usize> {
        if let Some(found) = self.emptiest(work, &wanted) {
            return Some(found);
        }
        let price = self.price(work);
        let mut best: Option<(RankingScore, usize)> = None;
        for position in work.eligible.positions.iter().copied() {
            if self.fleet.cpu[position] < work.need.reservation.cpu_millis
                || self.fleet.memory[position] < work.need.reservation.memory_bytes
            {
                continue;
            }
            let score = self.score(work, price, position);
            if best.is_none_or(|(least, _)| score < least)
                && wanted(position)
                && self.has_room(work, position)
                && work.topology.admits_node(position, self.fleet.same[position])
            {
                best = Some((score, position));
            }
        }
        best.map(|(_, position)| position)
    }

    fn scan_failed(&self, work: &GroupContext<'_>, failed_on: &[NodeId]) -> Option<usize> {
        let price = self.price(work);
        let known = failed_on.iter().filter_map(|node| self.fleet.position(*node));
        let possible = known.filter(|position| {
            work.eligible.contains(*position)
                && self.has_room(work, *position)
                && work.topology.admits_node(*position, self.fleet.same[*position])
        });
        possible.min_by_key(|position| {
            let (failures, latest) = failures(failed_on, self.fleet.rooms[*position].node.id);
            (failures, latest, self.score(work, price, *position), *position)
        })
    }

    /// The best node without a stale copy of the item's volumes. Such items are rare, so all nodes are compared.
    pub(super) fn best_without_copy(&self, work: &GroupContext<'_>, item: &PlacementItem) -> Option<usize> {
        let price = self.price(work);
        let eligible = work.eligible.positions.iter().copied();
        let possible = eligible.filter(|position| {
            self.belongs_elsewhere(item, *position).is_none() && self.refusal(work, *position).is_none()
        });
        possible.min_by_key(|position| {
            let failures = failures(&item.failed_on, self.fleet.rooms[*position].node.id);
            let score = self.score(work, price, *position);
            (failures, self.with_labels(work, score, &work.topology.tuple(*position)), *position)
        })
    }

    fn pop_best(
        &self,
        work: &GroupContext<'_>,
        buckets: &mut [DomainBucket],
        blocked: &mut Vec<usize>,
        failed_on: &[NodeId],
    ) -> Option<usize> {
        // The nodes where the slot has failed, with the number of failures and the latest of them.
        let mut aside = Vec::new();
        let mut found = None;
        while let Some(bucket) = self.best_bucket(work, buckets) {
            let Some(Reverse((score, position))) = buckets[bucket].heap.pop() else { break };
            if !self.has_room(work, position) {
                continue;
            }
            if !work.topology.admits_node(position, self.fleet.same[position]) {
                blocked.push(position);
                continue;
            }
            let (failures, latest) = failures(failed_on, self.fleet.rooms[position].node.id);
            if failures == 0 {
                found = Some(position);
                break;
            }
            aside.push((failures, latest, score, position, bucket));
        }
        aside.sort_unstable();
        let mut aside = aside.into_iter();
        let found = found.or_else(|| aside.next().map(|(.., position, _)| position));
        for (.., score, position, bucket) in aside {
            buckets[bucket].heap.push(Reverse((score, position)));
        }
        found
    }

    fn best_bucket(&self, work: &GroupContext<'_>, buckets: &[DomainBucket]) -> Option<usize> {
        if let [only] = buckets {
            return (!only.heap.is_empty() && work.topology.admits(&only.tuple)).then_some(0);
        }
        let open = buckets.iter().enumerate().filter_map(|(number, bucket)| {
            let Reverse((score, position)) =
                bucket.heap.peek().filter(|_| work.topology.admits(&bucket.tuple))?;
            Some((self.with_labels(work, *score, &bucket.tuple), *position, number))
        });
        open.min().map(|(.., number)| number)
    }

    /// Adds the soft rules over labels to the score of a node in these domains.
    fn with_labels(&self, work: &GroupContext<'_>, score: RankingScore, tuple: &[u32]) -> RankingScore {
        let wish = work.topology.label_preference_score(tuple);
        RankingScore { cost: score.cost - self.weights.constraints * wish, ..score }
    }

    /// Puts a node back after it has changed, and nodes that were blocked by a rule if they may now be suitable
    /// (`frees`).
    pub(super) fn put_back(
        &self,
        work: &GroupContext<'_>,
        ranking: &mut NodeRanking,
        position: usize,
        frees: bool,
    ) {
        let NodeRanking::Buckets { buckets, blocked } = ranking else { return };
        let price = self.price(work);
        let unblocked = if frees { std::mem::take(blocked) } else { Vec::new() };
        for place in unblocked.into_iter().chain([position]) {
            if !self.has_room(work, place) {
                continue;
            }
            let tuple = work.topology.tuple(place);
            if let Ok(bucket) = buckets.binary_search_by(|bucket| bucket.tuple.cmp(&tuple)) {
                let entry = (self.score(work, price, place), place);
                buckets[bucket].heap.push(Reverse(entry));
            }
        }
    }
}

fn failures(failed_on: &[NodeId], node: NodeId) -> (usize, Option<usize>) {
    let failures = failed_on.iter().filter(|failed| **failed == node).count();
    (failures, failed_on.iter().rposition(|failed| *failed == node))
}
