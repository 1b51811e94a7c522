//! The clock used for the agent's decisions.
//!
//! Invariant: it is monotonic while the agent runs, even if the system clock is changed, because the wall clock is read
//! only once, at startup. Timestamps from the checkpoint are clamped where they are read.

use std::time::Duration;

use skein_common::Timestamp;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub struct Clock {
    began: Timestamp,
    began_at: Instant,
}

impl Clock {
    #[must_use]
    pub fn start() -> Self {
        Self { began: skein_os::clock::now(), began_at: Instant::now() }
    }

    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.began + self.began_at.elapsed()
    }

    /// Returns the instant at which this clock reaches `at`.
    #[must_use]
    pub fn instant(&self, at: Timestamp) -> Instant {
        // The clock has millisecond resolution, and a timer must not fire early.
        self.began_at + at.since(self.began) + Duration::from_millis(1)
    }
}
