//! Decides when a keep-alive connection in `tcp` mode continues with another endpoint.
//!
//! A proxy or a client with a pool opens no new connections, so a new endpoint would get none of its requests. Only
//! connections in use count, because a pool keeps many idle ones.
//!
//! Invariant: a move leaves the two endpoints closer to their shares, so no connection moves back and forth.

use std::{sync::Arc, time::Duration};

use skein_common::random::SplitMix64;

use super::{
    algorithms::EndpointRequest,
    endpoint_load::{EndpointLoad, RequestPhase},
    endpoint_set::{EndpointLease, EndpointSet},
};

/// An endpoint gives a connection away if it has more than this percentage of another one's load.
const CROWDED_PERCENT: u128 = 125;

impl EndpointLoad {
    /// A connection that waits for a slow response is in use too.
    fn connections_in_use(&self, now: Duration) -> u128 {
        let [previous, current] = self.active.with(now, |counts| *counts);
        previous.max(current).max(self.in_phase(RequestPhase::Unanswered)).into()
    }
}

impl EndpointSet {
    /// Counts the lease's connection as in use; call it once per [`SPREAD_PERIOD`](super::SPREAD_PERIOD), between two requests. If the
    /// connection should move, returns the [`EndpointLease::mark`] of its next endpoint.
    pub fn spread(
        &self,
        lease: &EndpointLease,
        request: &EndpointRequest<'_>,
        random: &mut SplitMix64,
    ) -> Option<u64> {
        let (own, now) = (lease.load(), request.now);
        own.active.with(now, |counts| counts[1] += 1);
        let other = self.alternative(own, request, random)?;
        let (here, there) = (own.connections_in_use(now), other.load.connections_in_use(now));
        if !own.is_out(now) {
            // The search is linear, and most connections have no reason to move.
            let member =
                (here > 1).then(|| self.members.iter().find(|one| Arc::ptr_eq(&one.load, own)))??;
            // With the configured weights, a canary gets no connection that is more than its share. With those of slow
            // start, a new endpoint gets its first one immediately, and the others gradually.
            let is_fairer = (here - 1) * u128::from(other.endpoint.weight)
                >= (there + 1) * u128::from(member.endpoint.weight);
            let is_crowded = here * u128::from(self.weight(other, now)) * 100
                > there * u128::from(self.weight(member, now)) * CROWDED_PERCENT;
            (is_fairer && is_crowded).then_some(())?;
        }
        // The next connection's decision must already see this move.
        own.active.with(now, |counts| *counts = counts.map(|count| count.saturating_sub(1)));
        other.load.active.with(now, |counts| *counts = counts.map(|count| count + 1));
        Some(other.seed)
    }
}
