//! Measures the round-trip time to another master.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// After this long without a response, the round-trip time is unknown.
pub(super) const MAX_AGE: Duration = Duration::from_secs(10);

/// A moving average in which each sample has a weight of 1/8, as in TCP. All clones share it.
#[derive(Debug, Clone, Default)]
pub struct RoundTrip(Arc<Mutex<Option<(Duration, Instant)>>>);

impl RoundTrip {
    pub fn record(&self, took: Duration) {
        let average = self.average().map_or(took, |average| (average * 7 + took) / 8);
        *self.0.lock() = Some((average, Instant::now()));
    }

    pub fn average(&self) -> Option<Duration> {
        let (average, at) = (*self.0.lock())?;
        (at.elapsed() < MAX_AGE).then_some(average)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn round_trip_average_is_smoothed_and_expires() {
        let trip = RoundTrip::default();
        trip.record(Duration::from_millis(10));
        trip.record(Duration::from_millis(90));
        assert_eq!(trip.average(), Some(Duration::from_millis(20)));
        tokio::time::advance(MAX_AGE).await;
        assert_eq!(trip.average(), None);
    }
}
