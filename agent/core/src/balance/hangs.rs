//! Ejects an endpoint that leaves requests unanswered while the others respond.
//!
//! Clients usually give up before the balancer's timeout, and a single abandoned request says nothing about its
//! endpoint. Only a comparison tells a hang from impatient clients or a slow database, which affect all endpoints alike.
//!
//! Invariant: a request that is still open is no evidence against its endpoint, because it may be a long poll.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use skein_common::service::EjectionPolicy;

use super::{
    counters::AttemptResult,
    endpoint_failures::millis,
    endpoint_load::RequestPhase,
    endpoint_set::{EndpointSet, ResolvedEndpoint},
    silence::{Outcomes, REQUESTS, Silence},
};

/// The least time between two comparisons. Requests trigger them, so an idle port costs nothing.
const PERIOD: Duration = Duration::from_millis(500);
/// The others must have answered this many requests for each one that they have not. In steady traffic, the silence has
/// then lasted this many times their latency.
const ANSWERED_PER_MISSED: u64 = 4;

impl EndpointSet {
    /// Ejects the hung endpoints, and returns them. Call this before each request.
    pub fn eject_hung(&self, now: Duration, rule: EjectionPolicy) -> Vec<ResolvedEndpoint> {
        let due = self.compare_at_ms.load(Relaxed);
        if millis(now) < due
            || rule.failures == 0
            || self.members.len() < 2
            || self.compare_at_ms.compare_exchange(due, millis(now + PERIOD), Relaxed, Relaxed).is_err()
        {
            return Vec::new();
        }
        let (mut responding, mut open, mut silent) = (Outcomes::default(), 0, Vec::new());
        for member in &self.members {
            let mut watch = member.load.hang.lock();
            let new = watch.observe(member.load.meter.progress(), now);
            if watch.silence.is_some() {
                silent.push((member, new.given_up));
            }
            if !watch.is_suspect(now) {
                responding.answered += new.answered;
                responding.given_up += new.given_up;
                open += u64::from(member.load.in_phase(RequestPhase::Unanswered));
            }
        }
        let mut ejected = Vec::new();
        for (member, given_up) in silent {
            let watch = &mut *member.load.hang.lock();
            let (is_suspect, tries) = (watch.is_suspect(now), watch.seen.tries);
            let Some(Silence { others, ejected_at, .. }) = &mut watch.silence else { continue };
            others.answered += responding.answered;
            others.given_up += responding.given_up.saturating_sub(if is_suspect { 0 } else { given_up });
            let others_respond = others.answered >= REQUESTS
                && others.answered > ANSWERED_PER_MISSED * (others.given_up + open);
            // After an ejection, one more request is enough.
            let is_proven = ejected_at.is_none_or(|before| tries > before && given_up > 0);
            if is_suspect && others_respond && is_proven && self.eject(&member.load, now, rule) {
                member.load.failures.set_cause(AttemptResult::Late);
                *ejected_at = Some(tries);
                ejected.push(member.endpoint);
            }
        }
        ejected
    }
}
