//! The system clock.
//!
//! Invariant: it is used for timestamps that people read and machines compare. The clock can be adjusted, so no
//! decision depends on elapsed wall-clock time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use skein_common::Timestamp;
use tokio::time::Instant;

/// A wall clock that deviates from the expected time by more than this has been stepped; it has not just drifted.
pub const SET: Duration = Duration::from_secs(5);

/// Returns the time of the machine's clock.
#[must_use]
pub fn now() -> Timestamp {
    Timestamp::default() + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// A wall-clock timestamp, paired with a monotonic instant that measures the time elapsed since.
#[derive(Debug, Clone, Copy)]
pub struct ClockAnchor {
    pub at: Timestamp,
    since: Instant,
}

impl ClockAnchor {
    #[must_use]
    pub fn now() -> Self {
        Self { at: now(), since: Instant::now() }
    }

    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.since.elapsed()
    }

    /// Returns how far the wall clock has been stepped since then, in either direction; `None` if it has not.
    #[must_use]
    pub fn clock_set(&self) -> Option<Duration> {
        let (wall, expected) = (now(), self.at + self.elapsed());
        Some(wall.since(expected).max(expected.since(wall))).filter(|distance| *distance > SET)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_step_is_detected_in_both_directions() {
        let hour = Duration::from_hours(1);
        let beginning = ClockAnchor::now();
        assert_eq!(beginning.clock_set(), None);
        for at in [beginning.at + hour, beginning.at - hour] {
            let by = ClockAnchor { at, ..beginning }.clock_set().expect("it was set");
            assert!(by.abs_diff(hour) < SET, "{by:?}");
        }
    }
}
