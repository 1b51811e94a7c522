//! Outlier ejection: the balancer temporarily stops using an endpoint that fails.
//!
//! An endpoint that breaks a connection or does not accept one receives no requests for a second. If it fails again
//! after that, or reaches the policy's limit of consecutive failures, it is ejected for the duration set in the policy,
//! and each further ejection lasts longer. An endpoint that fails the balancer's active health checks is ejected in the
//! same way until it passes them again.
//!
//! Invariant: at most half of a service's endpoints are ejected. If most of them fail, the cause is probably elsewhere.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use skein_common::{
    load::{Out, OutCause},
    service::Ejection,
};

use super::{
    counters::Ending,
    endpoint_load::{Load, millis},
    endpoint_set::{Endpoint, EndpointSet, Lease, Member},
};

/// The cooldown of an endpoint that broke or did not accept a connection. nginx waits ten seconds after the first
/// failure (`max_fails=1`). A killed process is therefore rarely tried before the leader removes it.
const REST: Duration = Duration::from_secs(1);
/// An endpoint's earlier ejections are forgotten after it has been in use for this many times the length of the last one.
const FORGIVEN_AFTER: u64 = 10;

/// The failures of one endpoint.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The cause of the last failure, as [`cause_code`].
    last_cause: AtomicU8,
    in_row: AtomicU32,
    /// Consecutive health checks whose result differs from `fails_checks`.
    checks_in_row: AtomicU32,
    fails_checks: AtomicBool,
    ejections: AtomicU32,
    /// In milliseconds since the balancer started; zero = it was never ejected.
    ejected_until_ms: AtomicU64,
    /// End of the cooldown; zero = the endpoint has responded since, or never had one.
    rests_until_ms: AtomicU64,
}

/// The action to take after a request, provided that enough other endpoints remain in rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reaction {
    None,
    Rest,
    Eject,
}

impl Failures {
    /// Why the endpoint is out of rotation, and for how long.
    pub(super) fn out(&self, now: Duration) -> Option<Out> {
        if self.fails_checks.load(Relaxed) {
            return Some(Out { cause: OutCause::Check, remaining: Duration::ZERO });
        }
        let until = self.ejected_until_ms.load(Relaxed).max(self.rests_until_ms.load(Relaxed));
        let remaining = until.saturating_sub(millis(now));
        let cause = cause_of(self.last_cause.load(Relaxed));
        (remaining > 0).then(|| Out { cause, remaining: Duration::from_millis(remaining) })
    }

    pub(super) fn is_out(&self, now: Duration) -> bool {
        self.fails_checks.load(Relaxed)
            || self.is_ejected(now)
            || self.rests_until_ms.load(Relaxed) > millis(now)
    }

    fn is_ejected(&self, now: Duration) -> bool {
        self.ejected_until_ms.load(Relaxed) > millis(now)
    }

    pub(super) fn succeeded(&self) {
        // Read first: if every request wrote this word, all threads would wait for its cache line.
        if self.in_row.load(Relaxed) > 0 {
            self.in_row.store(0, Relaxed);
            self.rests_until_ms.store(0, Relaxed);
        }
    }

    pub(super) fn failed(&self, ending: Ending, now: Duration, rule: Ejection) -> Reaction {
        self.last_cause.store(cause_code(ending), Relaxed);
        let row = self.in_row.fetch_add(1, Relaxed).saturating_add(1);
        let rested = self.rests_until_ms.load(Relaxed);
        let is_again = rested > 0 && rested <= millis(now);
        match ending {
            _ if rule.failures == 0 => Reaction::None,
            _ if row >= rule.failures => Reaction::Eject,
            Ending::Unreachable | Ending::Broken if is_again => Reaction::Eject,
            Ending::Unreachable | Ending::Broken => Reaction::Rest,
            _ => Reaction::None,
        }
    }

    fn rest(&self, now: Duration) {
        self.rests_until_ms.store(millis(now + REST), Relaxed);
    }

    /// The n-th ejection lasts n times the policy's time.
    fn eject(&self, now: Duration, rule: Ejection) {
        let (now_ms, back_ms) = (millis(now), self.ejected_until_ms.load(Relaxed));
        let before = self.ejections.load(Relaxed);
        let good_for = u64::from(before).saturating_mul(millis(rule.time)).saturating_mul(FORGIVEN_AFTER);
        let count = if now_ms.saturating_sub(back_ms) > good_for { 1 } else { before.saturating_add(1) };
        self.ejections.store(count, Relaxed);
        self.in_row.store(0, Relaxed);
        self.rests_until_ms.store(0, Relaxed);
        self.ejected_until_ms.store(now_ms.saturating_add(millis(rule.time.saturating_mul(count))), Relaxed);
    }

    /// Counts the result of a health check. Returns whether `fall` consecutive failures or `rise` consecutive successes
    /// have been reached, so that the state should change.
    fn check(&self, is_well: bool, (fall, rise): (u32, u32)) -> bool {
        let fails = self.fails_checks.load(Relaxed);
        if is_well != fails {
            self.checks_in_row.store(0, Relaxed);
            return false;
        }
        let row = self.checks_in_row.fetch_add(1, Relaxed).saturating_add(1);
        row >= if fails { rise } else { fall }
    }

    fn set_fails_checks(&self, fails: bool) {
        self.checks_in_row.store(0, Relaxed);
        self.fails_checks.store(fails, Relaxed);
    }

    /// Returns the endpoint to rotation immediately.
    fn readmit(&self) {
        self.set_fails_checks(false);
        self.ejected_until_ms.store(0, Relaxed);
        self.rests_until_ms.store(0, Relaxed);
    }
}

impl EndpointSet {
    /// Records the result of a request, and ejects the endpoint if it fails too often. Returns whether this call
    /// ejected it.
    pub fn note(&self, lease: &Lease, ending: Ending, took: Duration, now: Duration, rule: Ejection) -> bool {
        let load = lease.load();
        let reaction = load.note(ending, took, now, rule);
        if reaction == Reaction::None {
            return false;
        }
        // Serialized, or two concurrent ejections could together exceed the limit.
        let _turn = self.credit();
        if load.failures.is_ejected(now) || !self.can_spare(load, now) {
            return false;
        }
        let is_ejected = reaction == Reaction::Eject;
        if is_ejected {
            load.meter.ejected();
            load.failures.eject(now, rule);
        } else {
            load.failures.rest(now);
        }
        is_ejected
    }

    /// Records the result of a health check. `rows`: how many consecutive failures eject an endpoint, and how many
    /// successes readmit it. Returns the endpoint if this result ejected or readmitted it.
    pub fn checked(&self, index: usize, is_well: bool, rows: (u32, u32), now: Duration) -> Option<Endpoint> {
        let member = self.members.get(index)?;
        let failures = &member.load.failures;
        if !failures.check(is_well, rows) {
            return None;
        }
        let _turn = self.credit();
        if !is_well && !failures.is_out(now) && !self.can_spare(&member.load, now) {
            return None;
        }
        failures.set_fails_checks(!is_well);
        Some(member.endpoint)
    }

    /// Whether this endpoint can be ejected without exceeding half of all endpoints.
    fn can_spare(&self, load: &Arc<Load>, now: Duration) -> bool {
        let others = self.members.iter().filter(|member| !Arc::ptr_eq(&member.load, load));
        (others.filter(|member| member.load.is_out(now)).count() + 1) * 2 <= self.members.len()
    }

    /// Readmits endpoints that failed health checks, after checks have been disabled for the service.
    pub fn end_checks(&self) {
        self.members.iter().for_each(|member| member.load.failures.set_fails_checks(false));
    }

    /// The number of endpoints that are out of rotation.
    #[must_use]
    pub fn out(&self, now: Duration) -> usize {
        self.members.iter().filter(|member| member.load.is_out(now)).count()
    }

    /// After endpoints are removed, more than half of the rest may be ejected. This readmits the excess.
    pub(super) fn readmit_beyond_half(&self, now: Duration) {
        let out: Vec<&Member> = self.members.iter().filter(|member| member.load.is_out(now)).collect();
        for member in out.iter().skip(self.members.len() / 2) {
            member.load.failures.readmit();
        }
    }
}

const fn cause_code(ending: Ending) -> u8 {
    match ending {
        Ending::Unreachable => 1,
        Ending::Late => 2,
        Ending::Broken => 3,
        Ending::Answered(_) | Ending::Reached | Ending::Connected | Ending::Abandoned => 0,
    }
}

const fn cause_of(code: u8) -> OutCause {
    match code {
        1 => OutCause::Unreachable,
        2 => OutCause::Late,
        3 => OutCause::Broken,
        _ => OutCause::ServerErrors,
    }
}
