//! Detects requests that queue at instances with little CPU usage, such as single-threaded servers that wait for I/O.
//!
//! Invariant: many waiting requests alone are no evidence, because a concurrent server has them too. They must also fail,
//! or take much longer than they did without a queue.

use super::load_window::MeasuredDemand;

/// Faster responses do not justify more instances.
const SLOW_MS: f64 = 1_000.0;

#[derive(Debug, Default)]
pub struct QueueDetector {
    /// The median latency when each request last had an instance to itself, or a lower one since.
    unqueued_ms: Option<f64>,
}

impl QueueDetector {
    /// Call this in every pass.
    pub fn shows_queue(&mut self, demand: &MeasuredDemand, ready: u32) -> bool {
        let is_crowded = ready > 0 && demand.awaited > f64::from(ready);
        let mut is_slow = false;
        if let Some(median) = demand.median_ms {
            let unqueued = self.unqueued_ms.filter(|_| is_crowded).map_or(median, |known| known.min(median));
            self.unqueued_ms = Some(unqueued);
            is_slow = median >= SLOW_MS.max(2.0 * unqueued);
        }
        is_crowded && (is_slow || demand.outcomes.shows_overload())
    }
}
