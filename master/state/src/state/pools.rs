//! Queries on pools that the planner and `apply` share: what limits their growth, and the nodes that they have released.

use std::collections::BTreeSet;

use skein_common::{
    NodeId, Resources, Timestamp,
    cause::recorded::FailedCall,
    pool::{BUDGET_PERIOD, HourlyCost, Pool, PoolActionKind, PoolNode, PoolObstacle, PoolPhase},
};

use super::ClusterState;
use crate::replay_rules::ReplayRule;

impl ClusterState {
    /// How many nodes the pool's maximum size, resource limits and hourly budget allow it to add.
    #[must_use]
    pub fn room_to_grow(&self, pool: &Pool, now: Timestamp) -> u32 {
        let room = pool.room_within_limits(Resources::ZERO);
        let Some(budget) = pool.spec.limits.added_per_hour else { return room };
        let mut added = BTreeSet::new();
        for past in pool.history.iter().filter(|past| now.since(past.at) < BUDGET_PERIOD) {
            let is_refused = matches!(FailedCall::read(&past.reason), Some((FailedCall::Create, _)));
            match past.kind {
                PoolActionKind::Asked => _ = added.insert((&past.node, past.at)),
                PoolActionKind::GivenUp if is_refused && self.follows(ReplayRule::PoolFailureIsolation) => {
                    added.retain(|(node, _)| **node != past.node);
                }
                _ => {}
            }
        }
        room.min(budget.saturating_sub(u32::try_from(added.len()).unwrap_or(u32::MAX)))
    }

    /// Whether the pool's recorded failure concerns new machines. One that cannot be deleted must not stop its growth.
    #[must_use]
    pub fn fails_to_grow(&self, pool: &Pool) -> bool {
        pool.failed_call() != Some(FailedCall::Delete) || !self.follows(ReplayRule::PoolFailureIsolation)
    }

    /// Whether the pool requests no machines, because its provider has just failed.
    #[must_use]
    pub fn is_growth_held(&self, pool: &Pool, now: Timestamp) -> bool {
        self.fails_to_grow(pool) && pool.retry_at.is_some_and(|at| at > now)
    }

    /// How many machines the cost limit allows this pool to add, on top of `planned` spending.
    ///
    /// # Errors
    /// Why it allows none.
    pub fn affordable_machines(&self, pool: &Pool, planned: HourlyCost) -> Result<u32, String> {
        let Some(limit) = self.settings().config.pools.max_hourly_cost else { return Ok(u32::MAX) };
        let unknown = |pool: &Pool| {
            format!("pools.max_hourly_cost is set, but pool {} has no price: set its cost", pool.spec.name)
        };
        let price = pool.price().ok_or_else(|| unknown(pool))?;
        let costs = self.pools().map(|pool| pool.cost().ok_or_else(|| unknown(pool)));
        let spent = costs.chain([Ok(planned)]).sum::<Result<HourlyCost, _>>()?;
        match limit.0.saturating_sub(spent.0).checked_div(price.0) {
            Some(0) => Err(format!(
                "another machine at {price} per hour would exceed pools.max_hourly_cost ({limit})"
            )),
            count => Ok(count.and_then(|count| count.try_into().ok()).unwrap_or(u32::MAX)),
        }
    }

    /// Whether a pool needs a machine that the cost limit does not allow.
    #[must_use]
    pub fn is_pool_budget_reached(&self) -> bool {
        self.pools().any(|pool| pool.obstacles.contains_key(&PoolObstacle::Budget))
    }

    /// The record of a node whose machine a pool can delete.
    #[must_use]
    pub fn pool_record(&self, node: NodeId) -> Option<&PoolNode> {
        self.pools().flat_map(|pool| pool.nodes.values()).find(|record| record.node == Some(node))
    }

    /// Whether the machine is being deleted and has no node, because it never joined or its node was removed.
    #[must_use]
    pub fn is_abandoned(&self, record: &PoolNode) -> bool {
        let is_removed = |id| self.follows(ReplayRule::RejoinedMachines) && self.node(id).is_none();
        record.phase == PoolPhase::Deleting && record.node.is_none_or(is_removed)
    }

    /// The nodes whose machines are being deleted, so that their silence is expected.
    #[must_use]
    pub fn released_nodes(&self) -> BTreeSet<NodeId> {
        let records = self.pools().flat_map(|pool| pool.nodes.values());
        records
            .filter(|record| record.phase == PoolPhase::Deleting)
            .filter_map(|record| record.node)
            .collect()
    }
}
