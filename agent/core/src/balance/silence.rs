//! Tracks for how long one endpoint has left its requests unanswered. See `hangs` for the decision.

use std::time::Duration;

use super::counters::EndpointProgress;

/// A client can cancel several requests within a shorter time, for example by leaving a page.
const SILENCE: Duration = Duration::from_secs(4);
/// Fewer requests can be given up by coincidence. The others must have answered as many.
pub(super) const REQUESTS: u64 = 3;

/// What the comparisons have seen of one endpoint.
#[derive(Debug, Default)]
pub(super) struct HangWatch {
    pub(super) seen: EndpointProgress,
    pub(super) silence: Option<Silence>,
}

/// A time in which an endpoint has had requests, and sent nothing.
#[derive(Debug)]
pub(super) struct Silence {
    since: Duration,
    /// Its requests that were given up.
    given_up: u64,
    /// What has become of the other endpoints' requests.
    pub(super) others: Outcomes,
    /// Its number of requests when it was last ejected.
    pub(super) ejected_at: Option<u64>,
}

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Outcomes {
    pub(super) answered: u64,
    pub(super) given_up: u64,
}

impl HangWatch {
    /// Returns what has become of the endpoint's requests since the last call.
    pub(super) fn observe(&mut self, seen: EndpointProgress, now: Duration) -> Outcomes {
        let before = std::mem::replace(&mut self.seen, seen);
        let new = Outcomes {
            answered: seen.answered.saturating_sub(before.answered),
            given_up: seen.given_up.saturating_sub(before.given_up),
        };
        if new.answered > 0 || seen.bytes_out > before.bytes_out {
            self.silence = None;
        }
        if seen.tries_since_response > 0 {
            let start = Silence { since: now, given_up: 0, others: Outcomes::default(), ejected_at: None };
            self.silence.get_or_insert(start).given_up += new.given_up;
        }
        new
    }

    /// Requests from before its last response do not count, because it was working then.
    pub(super) fn is_suspect(&self, now: Duration) -> bool {
        self.silence.as_ref().is_some_and(|silence| {
            now.saturating_sub(silence.since) >= SILENCE
                && silence.given_up.min(self.seen.tries_since_response) >= REQUESTS
        })
    }
}
