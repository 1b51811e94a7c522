//! Recognizes unserved demand in the balancers' counts. It needs no CPU reading, no ready instance and no earlier calm.
//!
//! Invariant: many open requests alone are no shortage, because a concurrent server has them too. Nor is a single batch
//! of requests, because only those count that arrive after the service has fallen behind.
//!
//! See `unserved` for the instances that a shortage adds.

use std::time::Duration;

use skein_common::Timestamp;

use super::{
    load_window::{MeasuredDemand, RequestFlow, WINDOW},
    quantity::float,
};

/// A shorter wait, in seconds, justifies no more instances.
pub const SLOW: f64 = 1.0;
/// Responses that take this many seconds are long polls or exports. Clients would not wait as long in a queue.
const LONG: f64 = 20.0;
/// Fewer responses do not show a capacity.
pub const FEW_RESPONSES: f64 = 2.5;
/// Rates that differ by a smaller factor count as equal.
pub const MARGIN: f64 = 1.2;
/// How long a backlog must grow if the demand has risen: two early reports.
const CONFIRM_RISE: Duration = Duration::from_millis(900);
/// The same while no request has ended, because the server may simply be slow.
const CONFIRM_SILENCE: Duration = Duration::from_millis(2_900);
/// How long any other shortage must last, because it may be a pause of the server or its database.
const CONFIRM_OTHER: Duration = Duration::from_secs(5);
/// The responses of this time show the current state of a queue.
pub const LATEST: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// More requests arrive than are answered. The others pile up, time out or are refused.
    Backlog,
    /// All requests are answered, but late. Clients that wait for each response cannot cause a backlog.
    Queue,
}

/// A constant number of open requests: each response is followed by a request, as from a full connection pool.
#[derive(Debug, Clone, Copy, Default)]
pub struct Plateau {
    pub open: u64,
    pub since: Timestamp,
}

#[derive(Debug, Default)]
pub struct ShortageDetector {
    plateau: Plateau,
    behind_since: Option<Timestamp>,
    last_behind: Option<Timestamp>,
    /// A whole window has passed without a backlog. A slow server always looks behind.
    is_steady: bool,
    /// The demand before the service fell behind.
    pub earlier: MeasuredDemand,
    /// A latency in seconds that more instances do not shorten. Knowing it only avoids a useless trial.
    pub own_latency: Option<f64>,
}

impl ShortageDetector {
    /// Call this in every pass. If the service is behind, returns the time from which its requests show a shortage.
    pub fn observe(&mut self, demand: &MeasuredDemand, ready: u32, now: Timestamp) -> Option<Timestamp> {
        if demand.unanswered != self.plateau.open {
            self.plateau = Plateau { open: demand.unanswered, since: now };
        }
        let open = float(demand.unanswered).max(demand.awaited);
        let is_crowded = open > f64::from(ready) * MARGIN;
        if (is_crowded && open >= demand.throughput * SLOW) || demand.outcomes.shows_overload() {
            if self.behind_since.is_none() {
                self.earlier = *demand;
            }
            self.last_behind = Some(now);
            // After a rise, the responses of any server lag by its latency.
            let known = self.own_latency.filter(|_| demand.fast_latency.is_zero());
            let lag = known.map_or(demand.fast_latency, Duration::from_secs_f64);
            return Some(*self.behind_since.get_or_insert(now) + lag);
        }
        (self.behind_since, self.is_steady) = (None, false);
        if self.is_calm(now) && demand.throughput > 0.0 {
            self.own_latency = Some(demand.awaited / demand.throughput);
        }
        None
    }

    /// Whether the service has kept up for the whole load window.
    pub fn is_calm(&self, now: Timestamp) -> bool {
        self.last_behind.is_none_or(|at| now.since(at) > WINDOW)
    }

    pub fn has_just_fallen_behind(&self, now: Timestamp) -> bool {
        self.behind_since.is_some_and(|since| now.since(since) < WINDOW)
    }

    /// The current plateau and its latest requests, if those have waited in a queue after the demand has risen.
    pub fn full_pool(
        &self,
        flow_since: &dyn Fn(Timestamp) -> RequestFlow,
        now: Timestamp,
    ) -> Option<(Plateau, RequestFlow)> {
        let own_latency = self.own_latency.filter(|_| self.has_just_fallen_behind(now))?;
        let flow = flow_since(self.plateau.since.max(now - LATEST));
        (flow.length >= CONFIRM_RISE
            && flow.count(flow.responses) > FEW_RESPONSES
            && flow.responses > self.earlier.throughput * MARGIN
            && flow.latency() >= (SLOW / 2.0).max(2.0 * own_latency))
        .then_some((self.plateau, flow))
    }

    pub fn classify(&mut self, demand: &MeasuredDemand, flow: &RequestFlow, ready: u32) -> Option<Shortage> {
        let has_risen = flow.arrivals > self.earlier.throughput * MARGIN * MARGIN;
        // Two standard deviations of a random count.
        let noise = 2.0 * flow.count(flow.arrivals).sqrt();
        if flow.arrivals > flow.responses * MARGIN && flow.count(flow.arrivals - flow.responses) > noise {
            if std::mem::take(&mut self.is_steady) {
                // Measure again from here, because the responses may only lag.
                self.behind_since = None;
                return None;
            }
            let has_outcome = demand.throughput > 0.0 || demand.outcomes.shows_overload();
            let needed = match (has_risen, has_outcome) {
                (true, true) => CONFIRM_RISE,
                (true, false) => CONFIRM_SILENCE,
                (false, _) => CONFIRM_OTHER,
            };
            return (flow.length >= needed).then_some(Shortage::Backlog);
        }
        self.is_steady |= flow.responses > 0.0 && flow.length.mul_f64(MARGIN) >= WINDOW;
        let is_draining = flow.count(flow.responses - flow.arrivals) > noise / 4.0;
        // A few long polls raise the mean, but not the median.
        let is_typical = demand.median_ms.is_some_and(|ms| (SLOW / 2.0..LONG).contains(&(ms / 1_000.0)));
        let is_slow = flow.latency() >= SLOW.max(2.0 * self.own_latency.unwrap_or_default());
        (is_slow
            && is_typical
            && !is_draining
            && flow.awaited > f64::from(ready) * MARGIN
            && flow.length >= CONFIRM_OTHER)
            .then_some(Shortage::Queue)
    }
}
