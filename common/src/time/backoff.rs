//! Exponential backoff: how long to wait before a retry.

use std::time::Duration;

/// A delay that doubles with each consecutive failure, from `initial` up to `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    pub initial: Duration,
    pub max: Duration,
}

impl Backoff {
    /// The delay after this many consecutive failures; zero without a failure.
    #[must_use]
    pub fn after(self, failures: u32) -> Duration {
        let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
        let factor = 1u32.checked_shl(doublings).unwrap_or(u32::MAX);
        self.initial.saturating_mul(factor).min(self.max)
    }

    /// The delay that follows `previous`, which is zero before the first failure.
    #[must_use]
    pub fn next(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.initial).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_maximum() {
        let backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(60) };
        for (failures, seconds) in [(0, 0), (1, 1), (2, 2), (6, 32), (7, 60), (1000, 60)] {
            assert_eq!(backoff.after(failures), Duration::from_secs(seconds), "{failures} failures");
            assert_eq!(backoff.next(backoff.after(failures)), backoff.after(failures + 1));
        }
    }
}
