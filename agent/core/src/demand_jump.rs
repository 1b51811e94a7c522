//! Detects sudden rises in the demand for an autoscaled service, which the leader should learn of before the next
//! heartbeat.
//!
//! Invariant: steady demand is no jump, however high it is, so it causes no extra messages.

use std::time::Duration;

/// The weight of a new value in the average. A tenfold step counts as a jump for about ten values.
const SMOOTHING: f64 = 1.0 / 16.0;
/// Smaller rises are noise, such as a health check.
const FEW_REQUESTS: f64 = 3.0;
const FEW_MILLICORES: u64 = 20;

/// Watches the requests to one port.
#[derive(Debug, Default)]
pub struct RequestWatch {
    total: u64,
    /// The averages of the new and the unanswered requests.
    usual: [f64; 2],
}

impl RequestWatch {
    /// Whether the new or the unanswered requests have doubled. Call this at a fixed interval.
    pub fn has_jumped(&mut self, total: u64, unanswered: u32) -> bool {
        // The total falls when an instance is removed.
        let new = total.saturating_sub(std::mem::replace(&mut self.total, total));
        let values = [u32::try_from(new).unwrap_or(u32::MAX), unanswered].map(f64::from);
        let mut has_jumped = false;
        for (usual, value) in self.usual.iter_mut().zip(values) {
            has_jumped |= value > usual.mul_add(2.0, FEW_REQUESTS);
            *usual += (value - *usual) * SMOOTHING;
        }
        has_jumped
    }
}

/// Watches the CPU time of one container.
#[derive(Debug, Default)]
pub struct CpuWatch {
    total: Option<Duration>,
    /// The usage in the last two intervals, in millicores.
    recent: [u64; 2],
}

impl CpuWatch {
    pub fn record(&mut self, total: Duration, elapsed: Duration) {
        let used = total.saturating_sub(self.total.replace(total).unwrap_or(total));
        let millis = used.as_micros() / elapsed.as_millis().max(1);
        self.recent = [self.recent[1], u64::try_from(millis).unwrap_or(u64::MAX)];
    }

    /// The usage that both intervals have reached, if it is half as much again as `usual_millis`.
    #[must_use]
    pub fn jump_from(&self, usual_millis: u64) -> Option<u64> {
        let reached = self.recent[0].min(self.recent[1]);
        (reached.saturating_sub(usual_millis) > FEW_MILLICORES.max(usual_millis / 2)).then_some(reached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_in_requests_is_a_jump_until_it_has_become_usual() {
        let (mut watch, mut total) = (RequestWatch::default(), 0);
        for (new, unanswered, expected) in [(2, 1, false), (20, 1, true), (30, 2, false), (30, 20, true)] {
            let jumps = [(); 50].map(|()| {
                total += new;
                watch.has_jumped(total, unanswered)
            });
            assert_eq!((jumps[0], jumps[12..].contains(&true)), (expected, false), "{new} {unanswered}");
        }
    }

    #[test]
    fn cpu_must_rise_for_two_intervals() {
        let mut watch = CpuWatch::default();
        let jumps = [9_000, 9_900, 10_000, 10_800, 11_700, 11_840].map(|total| {
            watch.record(Duration::from_millis(total), Duration::from_secs(1));
            watch.jump_from(100)
        });
        assert_eq!(jumps, [None, None, None, None, Some(800), None]);
    }
}
