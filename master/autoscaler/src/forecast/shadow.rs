//! Simulates an autoscaler that follows one forecast strategy, and measures the capacity it provides, its shortfall,
//! and the number of scaling changes.
//!
//! Invariant: all simulations use the default tolerance and a five-step scale-down window, regardless of the policy, so
//! that their results are comparable. An instance becomes available at the forecast's target time, as a real instance
//! would.

use super::super::quantity;

const TOLERANCE: f64 = 0.1;
const WINDOW: usize = 5;

/// A simulated autoscaler. Values are in instances at the target, and the means are exponentially weighted.
#[derive(Debug, Clone, Copy, Default)]
pub struct ShadowAutoscaler {
    have: f64,
    /// The last proposals, as a ring buffer.
    wishes: [f64; WINDOW],
    pub provided: f64,
    pub missed: f64,
    pub changes: f64,
}

/// The input of one simulation step.
#[derive(Debug, Clone, Copy)]
pub struct ShadowStep {
    pub number: usize,
    /// The demand when the forecast was made, and now.
    pub then: f64,
    pub now: f64,
    /// Capacity of instances at their target, relative to the target.
    pub room: f64,
    /// Weight of the earlier steps in the means.
    pub keep: f64,
}

impl ShadowAutoscaler {
    pub fn step(&mut self, step: &ShadowStep, foreseen: f64) {
        let before = self.have.max(1.0);
        self.wishes[step.number % WINDOW] =
            recommended_replicas(before, step.then).max(recommended_replicas(before, foreseen));
        let largest = self.wishes.iter().copied().fold(1.0, f64::max);
        let newest = self.wishes[step.number % WINDOW];
        self.have = if newest > before { newest } else { before.min(largest) };
        let changed = if (self.have - before).abs() > 0.5 { 1.0 } else { 0.0 };
        let missed = (step.now - self.have * step.room).max(0.0);
        for (mean, value) in
            [(&mut self.provided, self.have), (&mut self.missed, missed), (&mut self.changes, changed)]
        {
            *mean = *mean * step.keep + value * (1.0 - step.keep);
        }
    }
}

fn recommended_replicas(have: f64, need: f64) -> f64 {
    let holds = (have * (1.0 - TOLERANCE)..=have * (1.0 + TOLERANCE) + 1e-9).contains(&need);
    if holds { have } else { f64::from(quantity::ceil(need)) }
}
