//! What the leader knows about pools in addition to the replicated state, for the API.

use parking_lot::Mutex;
use skein_common::PoolId;
use skein_master_leader::effect::PoolStatus;
use skein_master_planner::node_pools::ProviderListings;

#[derive(Debug, Default)]
pub struct LeaderPools(Mutex<PoolStatus>);

impl LeaderPools {
    /// The latest listing from each provider.
    #[must_use]
    pub fn listings(&self) -> ProviderListings {
        self.0.lock().listings.clone()
    }

    /// Describes what a pool is waiting for.
    #[must_use]
    pub fn note(&self, pool: PoolId) -> String {
        self.0.lock().notes.get(&pool).cloned().unwrap_or_default()
    }

    pub(crate) fn publish(&self, status: PoolStatus) {
        *self.0.lock() = status;
    }
}
