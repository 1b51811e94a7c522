//! The value without which a provider cannot be told to delete a machine.

use skein_common::{
    PoolId, Timestamp,
    pool::{PoolNode, PoolPhase},
};
use skein_master_state::ClusterState;

use super::Purpose;

/// Proof that these machines may be deleted. It cannot be cloned, and the call consumes it.
#[derive(Debug)]
pub struct DeletionPermit {
    pool: PoolId,
    machines: Vec<PoolNode>,
    remaining: u32,
}

impl DeletionPermit {
    /// Permits deleting those of the machines that `state` has released and has no obstacle for. Pass the latest state,
    /// immediately before the call. `None` = there are none.
    #[must_use]
    pub fn issue(state: &ClusterState, pool: PoolId, machines: &[PoolNode], now: Timestamp) -> Option<Self> {
        let (pool, assessment) = (state.pool(pool)?, Purpose::Deletion.assess(state, now));
        let current = machines.iter().filter_map(|machine| pool.nodes.get(&machine.name));
        let permitted = current.filter(|record| {
            record.phase == PoolPhase::Deleting && assessment.machine_blocker(pool, record).is_none()
        });
        let machines: Vec<_> = permitted.cloned().collect();
        let remaining = pool.count(|phase| phase != PoolPhase::Deleting);
        (!machines.is_empty()).then_some(Self { pool: pool.id, machines, remaining })
    }

    /// For tests of providers, which have no cluster.
    #[cfg(feature = "testing")]
    #[must_use]
    pub const fn unchecked(pool: PoolId, machines: Vec<PoolNode>, remaining: u32) -> Self {
        Self { pool, machines, remaining }
    }

    /// The pool, the machines, and the number of machines that the pool keeps.
    pub(crate) fn into_parts(self) -> (PoolId, Vec<PoolNode>, u32) {
        (self.pool, self.machines, self.remaining)
    }
}
