//! Decides whether to add instances for requests that queue although CPU usage is low, as at single-threaded servers that
//! wait for I/O.
//!
//! Invariant: many waiting requests alone are no evidence, because a concurrent server has them too. They must also fail,
//! or take much longer than they did without a queue. A slow database looks the same, so each step is a trial: the next
//! one needs a higher throughput, and a step that has not raised it is reversed.

use std::time::Duration;

use skein_common::Timestamp;

use super::load_window::MeasuredDemand;

/// Faster responses do not justify more instances.
const SLOW_MS: f64 = 1_000.0;
/// After this long, the load window no longer includes the time before a change.
const SETTLED_AFTER: Duration = Duration::from_secs(30);
/// A trial says nothing about the load after this long.
const TRIAL_VALID_FOR: Duration = Duration::from_secs(3_600);
/// A smaller gain in responses per second is noise.
const LEAST_GAIN: f64 = 0.1;

#[derive(Debug, Default)]
pub struct QueueDetector {
    /// The median latency when each request last had an instance to itself, or a lower one since.
    unqueued_ms: Option<f64>,
    queued_since: Option<Timestamp>,
    trial: Option<GrowthTrial>,
}

/// A doubling of the ready instances, and the situation before it.
#[derive(Debug, Clone, Copy)]
struct GrowthTrial {
    at: Timestamp,
    replicas: u32,
    ready: u32,
    throughput: f64,
    /// The most instances that have been ready since, and when that was reached.
    peak: (u32, Timestamp),
}

impl QueueDetector {
    /// The most instances that the waiting requests justify. Call this in every pass.
    pub fn limit(&mut self, demand: &MeasuredDemand, current: u32, ready: u32, now: Timestamp) -> u32 {
        let is_settled = |since: Timestamp| now.since(since) >= SETTLED_AFTER;
        self.queued_since = self.shows_queue(demand, ready).then(|| self.queued_since.unwrap_or(now));
        let Some(queued_since) = self.queued_since.filter(|since| is_settled(*since)) else { return current };
        let next = GrowthTrial {
            at: now,
            replicas: current,
            ready,
            throughput: demand.throughput,
            peak: (ready, now),
        };
        let trial = self.trial.get_or_insert(next);
        let is_same_queue = queued_since <= trial.at;
        if now.since(trial.at) >= TRIAL_VALID_FOR || (!is_same_queue && ready < trial.peak.0) {
            *trial = next;
        } else if ready > trial.peak.0 {
            trial.peak = (ready, now);
        } else if trial.peak.0 > trial.ready && is_settled(trial.peak.1) {
            if !trial.has_helped(demand.throughput) {
                // If the queue has ended in between, the added instances may have ended it.
                return if is_same_queue { current.min(trial.replicas) } else { current };
            }
            *trial = next;
        }
        current.max(ready.min(trial.ready).saturating_mul(2))
    }

    fn shows_queue(&mut self, demand: &MeasuredDemand, ready: u32) -> bool {
        let is_crowded = ready > 0 && demand.awaited > f64::from(ready);
        let mut is_slow = false;
        if let Some(median) = demand.median_ms {
            let unqueued = self.unqueued_ms.filter(|_| is_crowded).map_or(median, |known| known.min(median));
            self.unqueued_ms = Some(unqueued);
            is_slow = median >= SLOW_MS.max(2.0 * unqueued) || has_unordered_queue(demand, ready, unqueued);
        }
        is_crowded && (is_slow || demand.outcomes.shows_overload())
    }
}

/// A server that takes waiting requests in any order serves many of them immediately, so its median latency hardly
/// rises. The mean does, but long polling also raises that. It therefore counts only if the instances respond at the rate
/// of servers that handle one request at a time, and if the queue is short.
fn has_unordered_queue(demand: &MeasuredDemand, ready: u32, unqueued_ms: f64) -> bool {
    let in_progress = demand.throughput * unqueued_ms / 1_000.0;
    let mean_ms = demand.awaited / demand.throughput * 1_000.0;
    (0.7..=1.3).contains(&(in_progress / f64::from(ready)))
        && (2.0..=10.0).contains(&(mean_ms / unqueued_ms))
        && mean_ms >= SLOW_MS
}

impl GrowthTrial {
    /// Whether each added instance contributes at least half as much as each earlier one did.
    fn has_helped(&self, throughput: f64) -> bool {
        let added = f64::from(self.peak.0 - self.ready) / f64::from(self.ready);
        throughput - self.throughput >= (self.throughput * added / 2.0).max(LEAST_GAIN)
    }
}

#[cfg(test)]
mod tests {
    use super::{MeasuredDemand, QueueDetector};

    #[test]
    fn an_unordered_queue_is_detected_although_its_median_stays_low() {
        for (case, throughput, awaited, median_ms, expected) in [
            ("unordered queue", 1.2, 3.0, 800.0, true),
            ("concurrent", 12.0, 30.0, 800.0, false),
            ("fast", 12.0, 3.0, 80.0, false),
            ("some long polling", 200.0, 300.0, 5.0, false),
            ("no responses", 0.0, 3.0, 800.0, false),
        ] {
            let median_ms = Some(median_ms);
            let demand = MeasuredDemand { throughput, awaited, median_ms, ..MeasuredDemand::default() };
            assert_eq!(QueueDetector::default().shows_queue(&demand, 1), expected, "{case}");
        }
    }
}
