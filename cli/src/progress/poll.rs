//! Paces the loops that poll for a result until a timeout.

use std::time::Duration;

use tokio::time::{Instant, sleep};

pub struct Poller {
    interval: Duration,
    timeout: Duration,
    started: Instant,
}

impl Poller {
    pub fn start(interval: Duration, timeout: Duration) -> Self {
        Self { interval, timeout, started: Instant::now() }
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Waits for the next attempt, or returns false if the time is up. The last attempt is made at the timeout.
    pub async fn again(&self) -> bool {
        let left = self.timeout.saturating_sub(self.elapsed());
        if !left.is_zero() {
            sleep(self.interval.min(left)).await;
        }
        !left.is_zero()
    }
}
