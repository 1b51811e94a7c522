//! Finds nodes that can be removed because their instances fit elsewhere with headroom.
//!
//! Invariant: a node is not removed if that would leave a placed instance without a node, if `disruption` finds an
//! obstacle, or while a machine is being provisioned. Nor is it removed during the cooldown after a scale-up,
//! unless a user requests fewer nodes.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use skein_common::{
    NodeId, PoolId, Timestamp,
    node::{Availability, Liveness},
    pool::{Pool, PoolNode, PoolPhase, Retirement},
};
use skein_master_state::state::ClusterState;

use super::{
    NodeOperation, ProviderListings, booting, drain, fresh, grow, inspect, is_held, load, quiet_period,
    trial::PlacementTrial,
};
use crate::disruption::{Blocker, Obstacle, Purpose};

/// Maximum number of concurrent node removals per pool.
const MAX_LEAVING: u32 = 5;
/// Maximum number of nodes tried in one pass.
const MAX_TRIED: usize = 32;
/// Time for draining and deleting a machine before its next billing period starts.
const BILLING_MARGIN: Duration = Duration::from_mins(5);

/// A node that is not needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdleNode {
    pub pool: PoolId,
    pub node: String,
    /// The node is removed after being idle for this long, …
    pub quiet: Duration,
    /// … or immediately, because a user requested fewer nodes.
    pub at_once: bool,
    pub reason: String,
    /// A running job or a singleton keeps the node, although it would fit elsewhere. The quiet period continues.
    pub kept_by: Option<Blocker>,
}

impl IdleNode {
    /// How much longer a node that has been idle `since` then stays: for its quiet period and the time that is paid for.
    pub(super) fn time_left(
        &self,
        state: &ClusterState,
        listings: &ProviderListings,
        since: Timestamp,
        now: Timestamp,
    ) -> Duration {
        let Some(pool) = state.pool(self.pool).filter(|_| !self.at_once) else { return Duration::ZERO };
        let quiet = self.quiet.saturating_sub(now.since(since));
        let period = pool.spec.pace.billing_period.or_else(|| fresh(listings, pool, now)?.billing_period);
        // At the cost limit, the money is better spent on the machine that another pool needs.
        let period = period.filter(|period| period.as_secs() > 0 && !state.is_pool_budget_reached());
        let paid = period.zip(pool.nodes.get(&self.node)).map(|(period, record)| {
            let used = Duration::from_secs((now + quiet).since(record.asked_at).as_secs() % period.as_secs());
            period.saturating_sub(used + BILLING_MARGIN.min(period / 2))
        });
        quiet + paid.unwrap_or_default()
    }
}

struct RemovalCandidate<'a> {
    pool: &'a Pool,
    record: &'a PoolNode,
    id: NodeId,
    instances: usize,
    at_once: bool,
    kept_by: Option<Blocker>,
}

/// Whether removals wait for a new machine. Quiet periods continue, so that a busy pool does not keep another's nodes.
pub(super) fn awaits_machine(state: &ClusterState, now: Timestamp) -> bool {
    state.pools().any(|pool| booting(pool, now).next().is_some() || inspect::is_settling(state, pool, now))
}

/// Nodes that are not needed, the emptiest first. All of them could be removed together.
pub(super) fn idle(
    state: &ClusterState,
    listings: &ProviderListings,
    now: Timestamp,
    since: &BTreeMap<(PoolId, String), Timestamp>,
) -> Vec<IdleNode> {
    let pools = state.pools().filter(|pool| may_shrink(state, pool, listings, now));
    let mut candidates: Vec<_> = pools.flat_map(|pool| of_pool(state, pool, now)).collect();
    if candidates.is_empty() {
        return Vec::new();
    }
    candidates.sort_by_key(|one| {
        let known = since.contains_key(&(one.pool.id, one.record.name.clone()));
        (
            one.kept_by.is_some(),
            Reverse(one.at_once),
            Reverse(known),
            one.instances,
            Reverse(one.record.asked_at),
            one.record.name.clone(),
        )
    });
    let mut trial = trial(state, now);
    let before = trial.unplaced().len();
    let mut room: BTreeMap<PoolId, u32> = BTreeMap::new();
    let mut idle = Vec::new();
    for one in candidates.into_iter().take(MAX_TRIED) {
        let room = room.entry(one.pool.id).or_insert_with(|| removable_count(one.pool, now, one.at_once));
        let headroom = if one.at_once { 0 } else { one.pool.spec.pace.headroom_percent() };
        if *room == 0 || !load::leaves_headroom(&trial.dry_run.state, one.id, headroom, now) {
            continue;
        }
        let mut without = trial.clone();
        without.leave(one.id);
        without.place();
        if without.unplaced().len() > before
            || !without.has_headroom(headroom)
            || load::overloads_a_node(&trial.dry_run.state, &without.dry_run.state)
        {
            continue;
        }
        *room -= 1;
        trial = without;
        let quiet = quiet_period(one.pool, fresh(listings, one.pool, now));
        idle.push(to_idle_node(&one, quiet, now));
    }
    idle
}

fn to_idle_node(one: &RemovalCandidate<'_>, quiet: Duration, now: Timestamp) -> IdleNode {
    let (pool, node) = (one.pool.id, one.record.name.clone());
    let reason = match (one.pool.manual_size_at(now), one.instances) {
        (Some(size), _) if one.at_once => format!("manually set to {size} nodes"),
        (None, _) if one.at_once => format!("the pool's maximum is {} nodes", one.pool.spec.max),
        (_, 0) => format!("empty for {} s", quiet.as_secs()),
        (_, count) => {
            format!("underutilized for {} s; its {count} instances fit on other nodes", quiet.as_secs())
        }
    };
    IdleNode { pool, node, quiet, at_once: one.at_once, reason, kept_by: one.kept_by.clone() }
}

/// The state once all leaving nodes have gone and all predicted demand has arrived.
pub(super) fn trial(state: &ClusterState, now: Timestamp) -> PlacementTrial {
    let mut trial = PlacementTrial::new(state, now);
    let leaving = state.pools().flat_map(|pool| pool.nodes.values()).filter(|node| !node.phase.is_staying());
    leaving.filter_map(|record| record.node).for_each(|id| trial.leave(id));
    for (service, replicas) in grow::predicted_replicas(state, now) {
        trial.scale(service, replicas);
    }
    trial.place();
    trial
}

fn may_shrink(state: &ClusterState, pool: &Pool, listings: &ProviderListings, now: Timestamp) -> bool {
    let cooled = pool.last_grown_at.is_none_or(|at| now.since(at) >= pool.spec.pace.cooldown());
    let by_hand = surplus(pool, now) > 0;
    let held = pool.manual_size_at(now).is_some();
    !is_held(state, pool, NodeOperation::Delete, now)
        && fresh(listings, pool, now).is_some()
        && pool.room_to_shrink(now) > 0
        && (by_hand || (cooled && !held))
}

/// Number of nodes that a user wants removed.
fn surplus(pool: &Pool, now: Timestamp) -> u32 {
    let most = pool.manual_size_at(now).unwrap_or(pool.spec.max).min(pool.spec.max);
    pool.staying().saturating_sub(most)
}

fn removable_count(pool: &Pool, now: Timestamp, at_once: bool) -> u32 {
    let leaving = pool.count(|phase| matches!(phase, PoolPhase::Cordoned | PoolPhase::Draining));
    let room = pool.room_to_shrink(now).min(MAX_LEAVING.saturating_sub(leaving));
    if at_once { room.min(surplus(pool, now)) } else { room }
}

fn of_pool<'a>(
    state: &'a ClusterState,
    pool: &'a Pool,
    now: Timestamp,
) -> impl Iterator<Item = RemovalCandidate<'a>> {
    let at_once = surplus(pool, now) > 0;
    pool.nodes.values().filter(|record| record.phase == PoolPhase::Joined).filter_map(move |record| {
        let node = record.node.and_then(|id| state.node(id))?;
        let well = node.liveness == Liveness::Ready && node.availability == Availability::Active;
        if !well || record.unverified || drain::was_canceled(record, now) || is_taking_over(pool, record) {
            return None;
        }
        let blockers = Purpose::ScaleDown.assess(state, now).node_blockers(node);
        let is_candidate =
            blockers.iter().all(|one| matches!(one.obstacle, Obstacle::Singleton | Obstacle::Job));
        let kept_by = blockers.into_iter().min_by_key(|one| one.obstacle == Obstacle::Job);
        let instances = inspect::replicas_on(state, node.id);
        is_candidate.then_some(RemovalCandidate { pool, record, id: node.id, instances, at_once, kept_by })
    })
}

/// Whether the machine has yet to take over from an outdated one, so that it only looks unneeded.
fn is_taking_over(pool: &Pool, record: &PoolNode) -> bool {
    record
        .replaces
        .as_ref()
        .and_then(|name| pool.nodes.get(name))
        .is_some_and(|old| old.retirement == Some(Retirement::Outdated))
}
