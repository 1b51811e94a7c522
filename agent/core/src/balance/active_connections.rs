//! Counts the connections in `tcp` mode that have used one endpoint recently. See `spread` for the decision.

use std::time::Duration;

use parking_lot::Mutex;

/// A connection counts once in each period of this length in which it has a response.
pub const SPREAD_PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct ActiveConnections(Mutex<PeriodCounts>);

#[derive(Debug, Default)]
struct PeriodCounts {
    period: u64,
    /// In the previous period, and so far in this one.
    counts: [u32; 2],
}

impl ActiveConnections {
    pub(super) fn with<T>(&self, now: Duration, change: impl FnOnce(&mut [u32; 2]) -> T) -> T {
        let (mut known, period) = (self.0.lock(), now.as_secs() / SPREAD_PERIOD.as_secs());
        if period > known.period {
            let previous = if period == known.period + 1 { known.counts[1] } else { 0 };
            *known = PeriodCounts { period, counts: [previous, 0] };
        }
        change(&mut known.counts)
    }
}
