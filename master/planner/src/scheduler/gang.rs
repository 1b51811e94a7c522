//! Gang scheduling: places all instances of a group, or none.
//!
//! The group is placed like any other. If one of its instances does not fit, the pass is rolled back to its state
//! before the attempt. Ordinary groups therefore have no overhead, and a gang costs one copy of the pass.
//!
//! Invariant: instances are preempted only if that frees enough capacity for all missing members. That capacity is then
//! reserved for the gang for the rest of the pass.
//!
//! See `orchestrator` for which instances form a gang.

use super::{NodeAllocation, PlacementGroup, Preemption, Scheduler};

/// Why a gang was not placed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnplacedGang {
    /// How many instances would have fit.
    pub fit: usize,
    /// What the others lack.
    pub explanation: String,
    /// The preemptions that free enough capacity for the whole gang; empty if that is impossible.
    pub preemptions: Vec<Preemption>,
}

impl<'a> Scheduler<'a> {
    /// # Errors
    /// If any instance does not fit, in which case none is placed.
    pub fn place_all(&mut self, group: &PlacementGroup<'a>) -> Result<Vec<NodeAllocation>, UnplacedGang> {
        let before = self.clone();
        let (mut placed, mut lacking) = (Vec::new(), Vec::new());
        for decision in self.place(group) {
            match decision {
                Ok(found) => placed.push(found),
                Err(explanation) => lacking.push(explanation),
            }
        }
        let missing = lacking.len();
        let Some(explanation) = lacking.into_iter().next() else { return Ok(placed) };
        let (making, mut preemptions) = self.make_room(group, missing);
        if making + preemptions.len() < missing {
            preemptions.clear();
            *self = before;
        }
        Err(UnplacedGang { fit: placed.len(), explanation, preemptions })
    }
}
