//! The steps that the pool controller proposes, and the operations that users start on a pool.

use serde::{Deserialize, Serialize};
use skein_common::{
    NodeId, PoolId,
    pool::{HourlyCost, PoolObstacle},
};

/// A step in the lifecycle of a machine or of its pool. `apply` checks it again and skips it if it is stale.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolStep {
    pub pool: PoolId,
    /// Name of the machine; empty = the step concerns the pool.
    pub node: String,
    pub change: PoolChange,
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolChange {
    /// Request another machine with this name.
    Ask,
    /// The provider has a machine that no record describes.
    Adopt {
        provider_id: String,
    },
    /// The provider has created the machine.
    Seen {
        provider_id: String,
    },
    /// The machine's agent has joined the cluster.
    Join {
        node: NodeId,
    },
    /// The machine did not join in time, or the provider reports that it cannot be created.
    GiveUp,
    /// Start removing the machine.
    Cordon,
    /// Cancel the removal.
    Keep,
    Drain,
    /// The machine runs nothing any more and can be deleted.
    Delete,
    /// The provider no longer has the machine.
    Gone,
    /// A call to the provider failed.
    Fail,
    /// A call to the provider succeeded after failures.
    Recover,
    /// The provider reports another price.
    Quote {
        cost: HourlyCost,
    },
    /// Plan with the properties of this machine's node.
    Measure,
    /// Request a machine that takes over from an outdated one.
    AskSuccessor {
        replaces: String,
    },
    /// Start removing a machine that has a `retirement`, even at the pool's minimum.
    Retire,
    /// The node cannot run instances. Start removing it.
    Reject,
    /// A machine that was requested after an unusable one runs instances.
    Approve,
    /// The provider is about to reclaim the machine.
    Interrupt,
    /// Remove a node that is down and has no data from the cluster, and delete its machine.
    Repair,
    /// Remove an unresponsive node, whose machine is already being deleted, from the cluster.
    Discard,
    /// The provider has lost the machine of an unresponsive node that must be kept. Mark the node as down.
    Vanish,
    /// A machine that had vanished is listed again, or its node responds.
    Reappear,
    /// The step's reason describes the obstacle; an empty one clears it.
    Report {
        obstacle: PoolObstacle,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolControl {
    /// Mark all current machines as outdated.
    Replace,
    CancelReplacement,
    /// Try one machine with this name.
    Check {
        node: String,
    },
}
