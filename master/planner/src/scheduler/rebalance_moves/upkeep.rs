//! Finds the moves that need no request: off overloaded nodes, and apart for replicas that share a node.
//!
//! Invariant: no move overloads its target, unless the instance wants more CPU than it has and gets nearly all of it.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use skein_common::{InstanceId, Resources, Timestamp, resources::ResourceKind};

use super::{FoundMove, NodeLoads, RebalanceMove, Scheduler, ServiceInstances, ServiceMoves};

/// Replicas spread only to a node that has been ready for this long.
const STABLE_AFTER: Duration = Duration::from_secs(120);
/// A node below this share of a resource is as good as empty.
const NEARLY_EMPTY_PERCENT: u64 = 15;
/// Moving less than this share of a node is no relief, unless most of its instances are that small.
const SIGNIFICANT_PERCENT: u64 = 5;

/// What overloaded nodes need.
#[derive(Debug, Default)]
pub struct Relief {
    pub moves: Vec<RebalanceMove>,
    /// Instances that should also move, but fit on no other node.
    pub stranded: Vec<InstanceId>,
}

impl<'a> Scheduler<'a> {
    /// Moves instances until the expected load of each overloaded node fits, with at most `most` moves.
    pub fn relieve_overloads(&mut self, services: &[ServiceInstances<'a>], most: usize) -> Relief {
        let (state, mut field, mut relief) = (self.state, self.node_loads(services), Relief::default());
        let affected = services.iter().filter(|service| {
            service.relief_budget > 0
                && service.replicas.iter().any(|replica| state.pressure(replica.node).shortage.is_some())
        });
        let replicas = affected.clone().flat_map(|service| &service.replicas);
        let restartable: BTreeSet<_> =
            replicas.filter(|replica| replica.may_restart).map(|replica| replica.instance).collect();
        let mut sides: Vec<_> = affected
            .map(|service| ServiceMoves { budget: service.relief_budget, ..self.service_moves(service) })
            .collect();
        for (node, kind) in state.overloaded_nodes() {
            let Some(from) = self.fleet.position(node) else { continue };
            let capacity = self.fleet.rooms[from].allocatable.get(kind);
            let mut staying = Vec::new();
            for (side, replica) in self.eviction_order(&sides, &field, from, kind, &restartable) {
                let side = &mut sides[side];
                if field.sizes[from].get(kind) <= capacity || relief.moves.len() >= most || side.budget == 0 {
                    continue;
                }
                let Some(to) = self.relief_target(side, &field, replica) else {
                    staying.push((side.sizes[replica].get(kind), side.replicas[replica].0));
                    continue;
                };
                let reason = format!("node {} is short of {kind}", state.node_name(node));
                relief.moves.push(self.commit(
                    side,
                    &mut field,
                    FoundMove { replica, to, gain_percent: 0, reason },
                ));
            }
            // The smallest come first, so that their number falls with every move that a new node allows.
            staying.sort_unstable();
            let mut load = field.sizes[from].get(kind);
            for (size, instance) in staying {
                relief.stranded.extend((load > capacity).then_some(instance));
                load = load.saturating_sub(size);
            }
        }
        relief
    }

    /// The service and replica of each instance worth moving: those that need no restart first, then those above their
    /// reservation, then by ascending priority, then the largest.
    fn eviction_order(
        &self,
        sides: &[ServiceMoves<'_>],
        field: &NodeLoads,
        from: usize,
        kind: ResourceKind,
        restartable: &BTreeSet<InstanceId>,
    ) -> Vec<(usize, usize)> {
        let mean = field.sizes[from].get(kind) / u64::from(field.there[from].max(1));
        let smallest =
            self.fleet.rooms[from].allocatable.percent(SIGNIFICANT_PERCENT).get(kind).min(mean / 2);
        let mut found = Vec::new();
        for (number, side) in sides.iter().enumerate() {
            for (replica, (instance, at, movable)) in side.replicas.iter().enumerate() {
                let size = side.sizes[replica].get(kind);
                if (*movable || restartable.contains(instance)) && *at == from && size > smallest {
                    let is_reserved = size <= side.spec.resources.reservation.get(kind);
                    found.push((
                        !movable,
                        is_reserved,
                        side.spec.placement.priority,
                        Reverse(size),
                        number,
                        replica,
                    ));
                }
            }
        }
        found.sort_unstable();
        found.into_iter().map(|(.., side, replica)| (side, replica)).collect()
    }

    fn relief_target(&self, side: &ServiceMoves<'_>, field: &NodeLoads, replica: usize) -> Option<usize> {
        let (from, size) = (side.replicas[replica].1, side.sizes[replica]);
        let helps_anyway = |to: usize| {
            let (capacity, load) = (self.fleet.rooms[to].allocatable, field.sizes[to]);
            load.cpu_millis <= capacity.percent(NEARLY_EMPTY_PERCENT).cpu_millis
                && self.fits(field, to, Resources { cpu_millis: 0, ..size })
                && self.load(field, to, size) < self.load(field, from, Resources::ZERO) / 4 * 3
        };
        let targets = side.work.eligible.positions.iter().copied();
        let targets = targets
            .filter(|to| (self.fits(field, *to, size) || helps_anyway(*to)) && self.admits(side, from, *to));
        targets.min_by_key(|to| {
            let spread: Vec<i64> = side.keys.iter().map(|key| key.change(from, *to)).collect();
            (spread, self.load(field, *to, size))
        })
    }

    /// Moves a replica off a node that has several: to a node without any, or away from the majority of them. Smaller
    /// imbalances do not affect availability enough to justify a move.
    pub fn heal_spread(
        &mut self,
        services: &[ServiceInstances<'a>],
        most: usize,
        now: Timestamp,
    ) -> Vec<RebalanceMove> {
        let (mut field, mut moves) = (self.node_loads(services), Vec::new());
        for service in services.iter().filter(|service| service.budget > 0 && shares_a_node(service)) {
            if moves.len() >= most {
                break;
            }
            let mut side = self.service_moves(service);
            let count = |position| side.same.get(&position).map_or(0, |count| *count as usize);
            let allows = |from, to| {
                count(from) > 1
                    && (count(to) == 0 || count(from) * 2 > side.replicas.len())
                    && now.since(self.fleet.rooms[to].node.liveness_at) >= STABLE_AFTER
            };
            if let Some(found) = self.spread(&side, &field, 1, allows) {
                moves.push(self.commit(&mut side, &mut field, found));
            }
        }
        moves
    }
}

fn shares_a_node(service: &ServiceInstances<'_>) -> bool {
    let mut nodes = BTreeSet::new();
    !service.replicas.iter().all(|replica| nodes.insert(replica.node))
}
