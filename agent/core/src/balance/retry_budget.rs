//! Limits the retries of a service, so that retries do not keep an overloaded service down.
//!
//! Invariant: over time, at most a fifth of all requests are retried, plus a few per second so that a low-traffic
//! service can also retry (Finagle's retry budget).

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use super::endpoint_failures::millis;

/// The price of a retry; each first attempt earns [`EARNED`].
const PRICE: u64 = 5;
const EARNED: u64 = 1;
/// The largest budget that can be saved.
const SAVED_MAX: u64 = 100 * PRICE;
/// At most one free retry in this many milliseconds.
const FREE_EVERY_MS: u64 = 300;

#[derive(Debug, Default)]
pub struct RetryBudget {
    saved: AtomicU64,
    free_again_ms: AtomicU64,
}

impl RetryBudget {
    /// Records a first attempt.
    pub fn earn(&self) {
        if self.saved.load(Relaxed) < SAVED_MAX {
            self.saved.fetch_add(EARNED, Relaxed);
        }
    }

    /// Pays for one retry. Returns false if the budget is used up.
    #[must_use]
    pub fn spend(&self, now: Duration) -> bool {
        self.saved.fetch_update(Relaxed, Relaxed, |saved| saved.checked_sub(PRICE)).is_ok()
            || self
                .free_again_ms
                .fetch_update(Relaxed, Relaxed, |again| {
                    (millis(now) >= again).then(|| millis(now).saturating_add(FREE_EVERY_MS))
                })
                .is_ok()
    }
}
