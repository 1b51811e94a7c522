//! Identifies a period of leadership, during which the leader's tasks run and keep their memory.
//!
//! A Raft term does not identify one. A leader that briefly misses its quorum, or that resets cluster time, stops its
//! tasks and starts new ones without an election.
//!
//! Invariant: a later period has a greater epoch. Counting in memory is enough for that, because only one process ever
//! leads in a term: a restarted master needs a new election.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderEpoch {
    pub term: u64,
    /// The number of earlier periods in this term.
    pub number: u32,
}

impl LeaderEpoch {
    /// The epoch of this process's next period, which is in `term`. The default precedes all periods.
    #[must_use]
    pub const fn next(self, term: u64) -> Self {
        Self { term, number: if term == self.term { self.number + 1 } else { 0 } }
    }

    /// A number that distinguishes the epoch in formats that have a field only for the term. It is not ordered.
    ///
    /// Even after a restore, a term has at most 48 bits. The remaining ones repeat after 65,536 periods of one term.
    #[must_use]
    pub fn tag(self) -> u64 {
        self.term | u64::from(self.number) << 48
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_period_has_a_greater_epoch_and_its_own_tag() {
        let (mut epoch, mut tags) = (LeaderEpoch::default(), BTreeSet::new());
        for term in [1, 1, 1, 2, 3, 3, 20_000 << 32, 20_000 << 32] {
            let next = epoch.next(term);
            assert!(next > epoch && tags.insert(next.tag()), "{next:?} after {epoch:?}");
            epoch = next;
        }
    }
}
