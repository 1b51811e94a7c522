//! A rebalancing in progress. It moves one instance at a time until no move is worth its cost.
//!
//! The state of the instances shows which moves have been made, so decisions do not need a list of moves. Only the goal
//! and the cause are stored, so that a new leader can continue.

use serde::{Deserialize, Serialize};

use crate::{ServiceId, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceRun {
    pub goal: RebalanceGoal,
    /// Only this service is moved; `None` = all.
    pub service: Option<ServiceId>,
    /// The user or the event that started it.
    pub cause: String,
    pub started_at: Timestamp,
    /// The number of moves started so far.
    pub moves: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum RebalanceGoal {
    /// Spread each service according to its policy, and balance the load between nodes.
    #[default]
    Even,
    /// Empty nodes whose instances fit on others.
    Consolidate,
}
