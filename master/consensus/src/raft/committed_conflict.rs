//! Recognizes a leader whose log contradicts entries that this master knows to be committed.
//!
//! Raft rules this out, unless a voter has forgotten what it acknowledged, as after the rollback of a disk snapshot.
//! openraft would follow such a leader and discard what may be the only copy of acknowledged writes.

use super::codec::{LogPosition, StoredVote};

/// What this master knows for certain.
pub struct CommittedLog<F> {
    pub vote: StoredVote,
    /// The last committed entry.
    pub last: LogPosition,
    /// The term of the entry at an index, unless it has been purged.
    pub term_at: F,
}

impl<F: Fn(u64) -> Option<u64>> CommittedLog<F> {
    /// Whether `leader`, whose log contains `positions`, lacks a committed entry.
    pub fn conflicts_with(
        &self,
        leader: StoredVote,
        mut positions: impl Iterator<Item = LogPosition>,
    ) -> bool {
        if !leader.committed || leader.term < self.vote.term {
            // Such a message is rejected anyway.
            return false;
        }
        // Two leaders of one term write different entries at equal positions.
        let is_second_leader = leader.term == self.last.term
            && leader.term == self.vote.term
            && leader.member != self.vote.member;
        is_second_leader || positions.any(|position| self.excludes(position))
    }

    fn excludes(&self, LogPosition { term, index }: LogPosition) -> bool {
        // Terms never decrease along a log.
        (index >= self.last.index && term < self.last.term)
            || (index <= self.last.index
                && (term > self.last.term || (self.term_at)(index).is_some_and(|own| own != term)))
    }
}

/// Why this master stops, and how to continue.
pub const EXPLANATION: &str = "the leader lacks changes that this master knows to be committed: another master \
    was started from an old copy or snapshot of its data. This master's data is intact. To keep it and discard the \
    other masters' changes since then, stop all masters and run `skein-master recover` here. To discard it instead, \
    move everything except cluster.key out of the data directory, and restart this master without `new` and \
    `initial-masters`. See docs/recover/lost-masters.md";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_leader_without_a_committed_entry_conflicts() {
        let vote = |term, member| StoredVote { term, member, committed: true };
        // Entries up to 4 are purged, and those after 10 are not committed.
        let term_at = |index| (5..=12).contains(&index).then_some(if index < 8 { 1 } else { 3 });
        let log = CommittedLog { vote: vote(3, 1), last: LogPosition { term: 3, index: 10 }, term_at };
        for (case, leader, (term, index), conflicts) in [
            ("a repeated entry", vote(3, 1), (3, 9), false),
            ("a purged entry", vote(4, 2), (1, 2), false),
            ("replaces an uncommitted entry", vote(4, 2), (4, 11), false),
            ("a deposed leader", vote(2, 2), (2, 9), false),
            ("replaces the last committed entry", vote(4, 2), (4, 10), true),
            ("replaces a purged entry", vote(4, 2), (4, 2), true),
            ("revives an overwritten entry", vote(4, 2), (2, 8), true),
            ("a longer log of an older term", vote(4, 2), (2, 20), true),
            ("a second leader of the term", vote(3, 2), (3, 9), true),
        ] {
            assert_eq!(
                log.conflicts_with(leader, [LogPosition { term, index }].into_iter()),
                conflicts,
                "{case}"
            );
        }
    }
}
