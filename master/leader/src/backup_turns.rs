//! Numbers the tasks that change the backup repository in the cluster, so that its holders can reject late requests.
//!
//! Invariant: the pair of term and turn never decreases, even across the epochs of one term.

use crate::epoch::LeaderEpoch;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    /// Only adds files, so consecutive tasks share a turn.
    Write,
    Exclusive,
}

#[derive(Debug, Clone)]
pub struct BackupTurns {
    term: u64,
    latest: u64,
    /// The access of the tasks that have the latest turn.
    access: Access,
}

impl BackupTurns {
    /// The epoch's number is the upper half of each turn, because released agents compare only the term and the turn.
    #[must_use]
    pub fn new(epoch: LeaderEpoch) -> Self {
        Self { term: epoch.term, latest: u64::from(epoch.number) << 32, access: Access::Exclusive }
    }

    /// Returns the term and the turn of a new task. Turn 0 allows only reads.
    pub const fn take(&mut self, access: Access) -> (u64, u64) {
        match (self.access, access) {
            (_, Access::Read) => return (self.term, 0),
            (Access::Write, Access::Write) => {}
            _ => (self.latest, self.access) = (self.latest + 1, access),
        }
        (self.term, self.latest)
    }
}

#[cfg(test)]
mod tests {
    use super::{Access::*, *};

    #[test]
    fn only_writers_of_one_epoch_share_a_turn() {
        let epoch = LeaderEpoch::default().next(7);
        let mut turns = BackupTurns::new(epoch);
        let taken = [Write, Read, Write, Exclusive, Exclusive, Write].map(|access| turns.take(access));
        assert_eq!(taken, [1, 0, 1, 2, 3, 4].map(|turn| (7, turn)));
        let after_stall = BackupTurns::new(epoch.next(7)).take(Write);
        let after_election = BackupTurns::new(epoch.next(7).next(8)).take(Write);
        assert!(taken[5] < after_stall && after_stall < after_election);
    }
}
