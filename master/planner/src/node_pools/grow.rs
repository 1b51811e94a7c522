//! Decides how many nodes to request: for instances that do not fit on any node, for predicted demand, for a pool's
//! minimum, or for a manually set size.
//!
//! A trial run shows which instances a new node would allow to be placed. The pools that would help are ranked by
//! priority, then by cost per placed instance, then by wasted capacity. Nodes that are being provisioned count as
//! available. Canceling the removal of a node is preferred to requesting another one.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use skein_common::{
    NodeId, PoolId, Timestamp,
    pool::{HourlyCost, NodeTemplate, Pool, PoolNode, PoolObstacle, PoolPhase},
};
use skein_master_state::{
    command::{PoolChange, PoolStep},
    state::ClusterState,
};

use super::{
    NodeOperation, Obstacles, PoolFacts, booting,
    inspect::{self, Suspects},
    is_held, step,
    trial::{self, PlacementTrial},
};

/// Assumed until a pool has been measured.
const START_TIME: Duration = Duration::from_secs(120);
/// Maximum number of instance names listed in a reason.
const NAMED: usize = 3;
/// A trial adds at most about this many more nodes than instances. Spread rules can require empty ones.
const SPARE_NODES: usize = 8;
const LIMITED: &str = "cannot scale up: the pool's limits or hourly budget are exhausted";

/// The nodes to request and to keep.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GrowthPlan {
    pub asks: Vec<GrowthRequest>,
    /// Nodes that were about to be removed, and are kept.
    pub keeps: Vec<PoolStep>,
    /// Number of instances that no pool can help.
    pub unplaced: usize,
    /// Why no node is requested from a pool that could help.
    pub notes: BTreeMap<PoolId, String>,
    pub(super) obstacles: Obstacles,
    /// Their pools do not grow until it is clear whether these machines are unusable.
    pub(super) suspects: Suspects,
}

/// A request for nodes of one pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrowthRequest {
    pub pool: PoolId,
    pub pool_name: String,
    pub nodes: u32,
    pub reason: String,
}

/// The effect of a number of nodes of one pool.
struct PoolOffer<'a> {
    pool: &'a Pool,
    nodes: u32,
    placed: usize,
    left: usize,
    wasted_permille: u64,
    trial: PlacementTrial,
}

impl GrowthPlan {
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        self.asks.is_empty() && self.keeps.is_empty()
    }

    /// Returns what would be requested without waiting for a batch.
    #[must_use]
    pub(super) fn plan(facts: PoolFacts<'_>) -> Self {
        let PoolFacts { state, now, .. } = facts;
        let mut growth = Self::default();
        if state.pools().all(|pool| pool.spec.provider.is_static()) {
            return growth;
        }
        growth.demand_sizes(facts);
        let mut trial = PlacementTrial::new(state, now);
        trial.add_provisioning_nodes(facts);
        for ask in &growth.asks {
            let Some(pool) = state.pool(ask.pool) else { continue };
            if let Some(template) = trial::template(facts, pool) {
                trial.join(pool, &template, ask.nodes);
            }
        }
        trial.add_predicted_replicas(state, now);
        trial.place();
        growth.unplaced = trial.unplaced().len();
        if growth.unplaced > 0 {
            growth.cancel_removals(state, &mut trial, now);
        }
        if growth.unplaced > 0 {
            growth.suspects = inspect::suspects(facts, &trial);
            growth.ask_pools(facts, trial);
        }
        growth
    }

    /// Requests nodes for minimum and manually set sizes, regardless of demand.
    fn demand_sizes(&mut self, facts: PoolFacts<'_>) {
        let PoolFacts { state, now, .. } = facts;
        for pool in state.pools().filter(|pool| !is_held(state, pool, NodeOperation::Create, now)) {
            let least = pool.manual_size_at(now).unwrap_or(0).max(pool.spec.min);
            if least > pool.staying() {
                self.obstacles.extend(budget_obstacle(state, pool, now));
                if pool.machines() < pool.spec.max && room_within_limits(facts, pool) == 0 {
                    self.notes.insert(pool.id, LIMITED.to_owned());
                }
            }
            let missing = least.saturating_sub(pool.staying()).min(room(facts, pool, &self.asks));
            if missing == 0 || facts.fresh(pool).is_none() {
                continue;
            }
            let reason = match pool.manual_size_at(now) {
                Some(size) if size >= pool.spec.min => format!("manually set to {size} nodes"),
                _ => format!("the pool's minimum is {} nodes", pool.spec.min),
            };
            self.ask(pool, missing, reason);
        }
    }

    /// Cancels pending node removals, which is preferable to requesting new nodes.
    fn cancel_removals(&mut self, state: &ClusterState, trial: &mut PlacementTrial, now: Timestamp) {
        for pool in state.pools().filter(|pool| pool.manual_size_at(now).is_none()) {
            let is_leaving = |one: &&PoolNode| matches!(one.phase, PoolPhase::Cordoned | PoolPhase::Draining);
            for record in pool.nodes.values().filter(is_leaving).filter(|one| one.retirement.is_none()) {
                let Some(id) = record.node.filter(|id| state.node(*id).is_some()) else { continue };
                let mut with = trial.clone();
                with.activate(id);
                with.place();
                let left = with.unplaced().len();
                if left >= self.unplaced {
                    continue;
                }
                let reason = format!("capacity for {} pending instances", self.unplaced - left);
                self.keeps.push(step(pool, &record.name, PoolChange::Keep, reason));
                self.unplaced = left;
                *trial = with;
            }
        }
    }

    fn ask_pools(&mut self, facts: PoolFacts<'_>, mut trial: PlacementTrial) {
        let PoolFacts { state, now, .. } = facts;
        while self.unplaced > 0 {
            let mut best: Option<PoolOffer<'_>> = None;
            // They matter only if no other pool helps.
            let mut obstacles = Obstacles::new();
            for pool in state.pools().filter(|pool| !pool.spec.provider.is_static()) {
                let room = room(facts, pool, &self.asks);
                let Some(template) = trial::template(facts, pool) else {
                    let note = "cannot scale up: the size of a machine is unknown; set template, or run skein pool check";
                    self.notes.extend(facts.fresh(pool).map(|_| (pool.id, note.to_owned())));
                    continue;
                };
                // Check first whether the pool would help. Only then is it worth noting why it is skipped.
                let offer = offer(&trial, pool, &template, room.max(1), self.unplaced);
                let Some(offer) = offer else {
                    obstacles.extend(template_obstacle(facts, &trial, pool, &template));
                    continue;
                };
                let suspect = self.suspects.iter().find(|(id, _)| *id == pool.id);
                let suspect = suspect
                    .map(|(_, name)| format!("cannot scale up: node {name} does not take instances yet"));
                if let Some(why) = suspect.or_else(|| refusal(facts, pool, room)) {
                    obstacles.extend(budget_obstacle(state, pool, now));
                    self.notes.entry(pool.id).or_insert(why);
                    continue;
                }
                if best.as_ref().is_none_or(|best| rank(&offer) < rank(best)) {
                    best = Some(offer);
                }
            }
            let Some(best) = best else { return self.obstacles.extend(obstacles) };
            let reason = reason(&trial, &best);
            self.ask(best.pool, best.nodes, reason);
            self.unplaced = best.left;
            trial = best.trial;
        }
    }

    fn ask(&mut self, pool: &Pool, nodes: u32, reason: String) {
        self.asks.push(GrowthRequest { pool: pool.id, pool_name: pool.spec.name.clone(), nodes, reason });
    }
}

/// How many nodes the pool may request, in addition to those that are `asked` for already.
pub(super) fn room(facts: PoolFacts<'_>, pool: &Pool, asked: &[GrowthRequest]) -> u32 {
    let PoolFacts { state, now, .. } = facts;
    if inspect::suspension(pool, now).is_some() {
        return 0;
    }
    let mut room = room_within_limits(facts, pool);
    if is_on_probation(state, pool) {
        let is_trying = booting(pool, now).next().is_some() || inspect::is_settling(state, pool, now);
        room = room.min((!is_trying).into());
    }
    let planned = asked.iter().filter_map(|ask| Some(state.pool(ask.pool)?.price()?.times(ask.nodes))).sum();
    let affordable = state.affordable_machines(pool, planned).unwrap_or(0);
    room.saturating_sub(asked.iter().filter(|ask| ask.pool == pool.id).map(|ask| ask.nodes).sum())
        .min(affordable)
}

/// Unlike `apply`, the leader knows the machine size that the provider reports.
fn room_within_limits(facts: PoolFacts<'_>, pool: &Pool) -> u32 {
    let reported = trial::declared_template(facts, pool).unwrap_or_default().capacity;
    facts.state.room_to_grow(pool, facts.now).min(pool.room_within_limits(reported))
}

/// Whether the pool risks the price of only one machine at a time, because the previous ones failed.
fn is_on_probation(state: &ClusterState, pool: &Pool) -> bool {
    pool.failures > 1 && state.fails_to_grow(pool) || pool.unusable.is_some()
}

type FoundObstacle = Option<((PoolId, PoolObstacle), String)>;

fn budget_obstacle(state: &ClusterState, pool: &Pool, now: Timestamp) -> FoundObstacle {
    let why = state.affordable_machines(pool, HourlyCost::default()).err()?;
    (state.room_to_grow(pool, now) > 0).then_some(((pool.id, PoolObstacle::Budget), why))
}

/// Reports a pool that would help if its machines were as declared.
fn template_obstacle(
    facts: PoolFacts<'_>,
    trial: &PlacementTrial,
    pool: &Pool,
    real: &NodeTemplate,
) -> FoundObstacle {
    let declared = trial::declared_template(facts, pool).filter(|declared| declared != real)?;
    offer(trial, pool, &declared, 1, trial.unplaced().len())?;
    Some(((pool.id, PoolObstacle::Machines), inspect::mismatch(pool, &declared, real)))
}

/// Why no node is requested from a pool that would help.
fn refusal(facts: PoolFacts<'_>, pool: &Pool, room: u32) -> Option<String> {
    let PoolFacts { state, now, .. } = facts;
    let spec = &pool.spec;
    if room == 0 {
        let machines = pool.machines();
        return Some(if machines >= spec.max {
            format!("cannot scale up: the pool has {machines} nodes and its maximum is {}", spec.max)
        } else if let Some(why) =
            inspect::suspension(pool, now).or_else(|| Some(budget_obstacle(state, pool, now)?.1))
        {
            format!("cannot scale up: {why}")
        } else if is_on_probation(state, pool) {
            "after failures, the pool tries one machine at a time".to_owned()
        } else {
            LIMITED.to_owned()
        });
    }
    if let Some(size) = pool.manual_size_at(now) {
        return Some(format!("cannot scale up: the pool is manually set to {size} nodes"));
    }
    if is_held(state, pool, NodeOperation::Create, now) {
        return Some(format!("cannot scale up: the provider failed: {}", pool.trouble));
    }
    let cooled = pool.last_shrunk_at.is_none_or(|at| now.since(at) >= spec.pace.cooldown());
    if !cooled {
        return Some("cannot scale up: the pool is in cooldown after a scale-down".to_owned());
    }
    facts.fresh(pool).is_none().then(|| "cannot scale up: the provider has not responded yet".to_owned())
}

/// Lower is better.
fn rank<'o>(offer: &'o PoolOffer<'_>) -> (Reverse<u32>, u64, u64, &'o str) {
    let spec = &offer.pool.spec;
    let placed = u64::try_from(offer.placed.max(1)).unwrap_or(1);
    let cost = offer.pool.price().unwrap_or_default().times(offer.nodes).0 / placed;
    (Reverse(spec.priority), cost, offer.wasted_permille, &spec.name)
}

/// The smallest number of the pool's nodes that helps as many instances as the largest number would.
fn offer<'a>(
    trial: &PlacementTrial,
    pool: &'a Pool,
    template: &NodeTemplate,
    room: u32,
    unplaced: usize,
) -> Option<PoolOffer<'a>> {
    let attempt = |nodes: u32| {
        let mut with = trial.clone();
        let joined = with.join(pool, template, nodes);
        with.place();
        (with.unplaced().len(), with, joined)
    };
    let (mut low, mut high) = (0, 1);
    let mut best: Option<(u32, usize, PlacementTrial, Vec<NodeId>)> = None;
    loop {
        let (left, with, joined) = attempt(high);
        let helps = left < best.as_ref().map_or(unplaced, |(_, least, ..)| *least);
        if helps {
            low = best.as_ref().map_or(0, |(nodes, ..)| *nodes);
            best = Some((high, left, with, joined));
        }
        if left == 0
            || high >= room
            || (!helps && (best.is_some() || high as usize >= unplaced + SPARE_NODES))
        {
            break;
        }
        high = high.saturating_mul(2).min(room);
    }
    let (mut nodes, left, mut with, mut joined) = best?;
    while nodes - low > 1 {
        let middle = low + (nodes - low) / 2;
        let (now_left, now_with, now_joined) = attempt(middle);
        if now_left <= left {
            (nodes, with, joined) = (middle, now_with, now_joined);
        } else {
            low = middle;
        }
    }
    let wasted_permille = 1_000_u64.saturating_sub(with.filled_permille(&joined));
    Some(PoolOffer { pool, nodes, placed: unplaced - left, left, wasted_permille, trial: with })
}

fn reason(before: &PlacementTrial, best: &PoolOffer<'_>) -> String {
    let still = best.trial.unplaced();
    let state = &before.dry_run.state;
    let placed = before.unplaced().into_iter().filter(|id| !still.contains(id));
    let helped = Vec::from_iter(placed.filter_map(|id| Some(state.instance_name(state.instance(id)?))));
    let more = helped.len().saturating_sub(NAMED);
    let names = helped.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", ");
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("capacity for {names}{more}")
}

/// Time from requesting a node until it accepts instances, for the slowest pool; `None` = no pool can provide nodes.
#[must_use]
pub fn start_time(state: &ClusterState) -> Option<Duration> {
    let pools = state.pools().filter(|pool| !pool.spec.provider.is_static());
    pools.map(|pool| pool.start_ms.map_or(START_TIME, Duration::from_millis)).max()
}
