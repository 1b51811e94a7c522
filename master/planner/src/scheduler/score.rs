//! Compares the nodes that can run an instance.
//!
//! `score = ω₁·priority + ω₂·resources + ω₃·constraints`. The priority belongs to the instance and orders the queue. It
//! is the same on every node, so the other two terms decide between nodes. The weights differ by orders of magnitude,
//! so that the user's preferences take precedence over the cluster's strategy.
//!
//! Invariant: only scores use floating point, and they are deterministic. Ties go to the node that has the image, then
//! to the lower measured load, then to the node with fewer instances, then to the lower id. Recent failures of the slot
//! are compared before the score. Each recent failure of the service costs as much as one additional instance of it.

use std::cmp::Ordering;

use skein_common::{cluster::ScoreWeights, placement::PlacementStrategy};

use super::fleet::NodeTable;

/// ω₁, ω₂ and ω₃.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Weights {
    pub priority: f64,
    pub resources: f64,
    pub constraints: f64,
    /// Weight of the measured load, within the second term.
    pub utilisation: f64,
}

impl Weights {
    /// The weights in the cluster's configuration.
    pub(super) fn of(weights: &ScoreWeights) -> Self {
        Self {
            priority: weights.priority().value(),
            resources: weights.resources().value(),
            constraints: weights.constraints().value(),
            utilisation: weights.utilisation().value(),
        }
    }
}

/// Smaller is better.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct RankingScore {
    pub(super) cost: f64,
    /// The node is not known to have the image.
    pub(super) cold: bool,
    /// Measured load.
    pub(super) busy: u32,
    pub(super) instances: u32,
}

impl Eq for RankingScore {}

impl PartialOrd for RankingScore {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for RankingScore {
    fn cmp(&self, other: &Self) -> Ordering {
        let ties = (self.cold, self.busy, self.instances).cmp(&(other.cold, other.busy, other.instances));
        self.cost.total_cmp(&other.cost).then(ties)
    }
}

/// The cost of using a node under a strategy.
#[derive(Clone, Copy)]
pub(super) enum StrategyCost<'f> {
    Spread {
        same: &'f [u32],
        load: &'f [f64],
    },
    /// Computed in advance for each position.
    Column(&'f [f64]),
}

impl<'f> StrategyCost<'f> {
    /// `balanced`: the costs of the class that is being placed.
    pub(super) fn of(strategy: PlacementStrategy, fleet: &'f NodeTable<'_>, balanced: &'f [f64]) -> Self {
        match strategy {
            PlacementStrategy::Spread => Self::Spread { same: &fleet.same, load: &fleet.load },
            PlacementStrategy::Binpack => Self::Column(&fleet.slack),
            PlacementStrategy::Balanced => Self::Column(balanced),
        }
    }

    pub(super) fn at(self, position: usize) -> f64 {
        match self {
            // The load is below 1, so the number of the service's own instances decides first.
            Self::Spread { same, load } => f64::from(same[position]) + load[position],
            Self::Column(costs) => costs.get(position).copied().unwrap_or(f64::INFINITY),
        }
    }
}
