//! Decides whether Skein may stop, move or duplicate an instance, and reboot, drain or delete a machine.
//!
//! `instance` and `machine` find the [`Obstacle`]s, and `rules` has the [`Ruling`] on each of them for each [`Purpose`].
//!
//! Invariant: no other module has such rules of its own. What is not known to be safe is an obstacle.
//!
//! See `docs/design/disruption.md` for the rationale.

mod instance;
mod machine;
mod permit;
mod relief;
mod rules;
mod sole_writer;

use skein_common::{
    Timestamp,
    node::{Node, maintenance::DrainedBy},
    pool::{PoolNode, Retirement},
};
use skein_master_state::ClusterState;

pub use self::{
    instance::delays_drain,
    permit::DeletionPermit,
    relief::{next_memory_victim, relief_blockers},
    rules::{Obstacle, Purpose, Ruling},
};
pub(crate) use self::{
    instance::{
        PLACEMENT_TIMEOUT, awaited_work, is_declared_interchangeable, is_repeated_by,
        is_spared_from_preemption, must_finish, prefers_permanent_node, waiting_replacement,
        waits_for_lost_node,
    },
    machine::is_unverified,
    relief::overfilled_node,
    sole_writer::LostWriter,
};

/// Answers the questions for one purpose.
#[derive(Debug, Clone, Copy)]
pub struct Assessment<'a> {
    state: &'a ClusterState,
    purpose: Purpose,
    now: Timestamp,
}

/// An obstacle that prevents an action on a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    pub obstacle: Obstacle,
    /// A clause such as `it runs a master`.
    pub reason: String,
}

impl Purpose {
    #[must_use]
    pub const fn assess(self, state: &ClusterState, now: Timestamp) -> Assessment<'_> {
        Assessment { state, purpose: self, now }
    }

    /// Why Skein drains the node; `None` = it is not drained, or a user has drained it.
    #[must_use]
    pub fn of_drain(state: &ClusterState, node: &Node) -> Option<Self> {
        match state.drained_by(node)? {
            DrainedBy::User => None,
            DrainedBy::Reboot => Some(Self::Reboot),
            DrainedBy::Pool => Some(state.pool_record(node.id).map_or(Self::ScaleDown, Self::of_removal)),
        }
    }

    /// Why a pool would drain this machine.
    #[must_use]
    pub const fn of_removal(record: &PoolNode) -> Self {
        match record.retirement {
            None | Some(Retirement::Check | Retirement::Unusable) => Self::ScaleDown,
            Some(Retirement::Outdated) => Self::Replacement,
            Some(Retirement::Interrupted) => Self::Reclamation,
        }
    }
}

#[cfg(test)]
mod tests;
