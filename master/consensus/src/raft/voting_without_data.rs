//! Decides whether a master without data may take part in consensus.
//!
//! A master with an empty data directory is either new or has lost its votes and the entries that it acknowledged. In
//! the second case its vote could elect a leader that lacks acknowledged writes. It cannot distinguish the two cases,
//! so the other masters decide.
//!
//! Invariant: a master without data neither grants votes nor acknowledges entries until one of these is true:
//! - Every initial master has reported that it has no data either, so the cluster is bootstrapping
//!   (`store/formation.rs`).
//! - A leader addresses it as a learner, so it has been demoted or has just been added.
//! - The caller and this master are the only voters, so the caller's log contains every committed entry.
//!
//! The same applies to a master whose data directory is a copy. Once it knows the most recent log of all other voters
//! (`store/copied_directory.rs`), it also votes for a candidate that has this log, and follows it until it has caught up.
//!
//! See `store/votes.rs` for demotion and promotion.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use super::codec::LogPosition;

/// Whether this master may participate in consensus. All clones share it. Once admitted, a master stays admitted.
#[derive(Debug, Clone)]
pub struct ConsensusAdmission(Arc<Flags>);

#[derive(Debug, Default)]
struct Flags {
    open: AtomicBool,
    claimed: AtomicBool,
    /// This master was started with the list of initial masters.
    forms: bool,
    /// A log that ends here or later has every entry that this master may have forgotten.
    required_log: OnceLock<LogPosition>,
    /// The latest term in which a candidate had the required log; 0 if there is none.
    endorsed_term: AtomicU64,
    /// The latest term whose leader has allowed this process to lack data; 0 if there is none.
    excused_term: AtomicU64,
}

impl ConsensusAdmission {
    /// Creates the admission of a master that was just started.
    #[must_use]
    pub fn new(has_data: bool, forms: bool) -> Self {
        Self(Arc::new(Flags { open: AtomicBool::new(has_data), forms, ..Flags::default() }))
    }

    /// Whether the other initial masters can stop waiting for this one. A master that was started without the list of
    /// initial masters does not vote at first; the first leader makes it a learner.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.is_open() || !self.0.forms
    }

    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.open.load(Ordering::Acquire)
    }

    pub fn open(&self) {
        self.0.open.store(true, Ordering::Release);
    }

    /// Only the first call counts, because this master has forgotten nothing that was written later.
    pub fn require_log(&self, last: LogPosition) {
        let _ = self.0.required_log.set(last);
    }

    fn is_current(&self, last: LogPosition) -> bool {
        self.0.required_log.get().is_some_and(|required| last >= *required)
    }

    /// Admits this master if its own log, which ends at `last`, is as recent as required.
    pub fn open_if_current(&self, last: LogPosition) {
        if self.is_current(last) {
            self.open();
        }
    }

    /// Lets this master take part in `term` if the candidate's log is as recent as required. Returns whether it is.
    #[must_use]
    pub fn endorse(&self, term: u64, last: LogPosition) -> bool {
        let is_current = self.is_current(last);
        if is_current {
            self.0.endorsed_term.store(term, Ordering::Release);
        }
        is_current
    }

    /// Whether this master may accept data from the leader of `term`.
    #[must_use]
    pub fn is_open_in(&self, term: u64) -> bool {
        self.is_open() || (term > 0 && term == self.0.endorsed_term.load(Ordering::Acquire))
    }

    /// Records that the leader of `term` does not rely on what this master acknowledged before it started.
    pub fn excuse_lost_entries(&self, term: u64) {
        self.0.excused_term.fetch_max(term, Ordering::AcqRel);
    }

    /// This holds for the rest of the term, because heartbeats and entries use separate connections: a heartbeat from
    /// before a demotion can arrive after the first message for the learner.
    #[must_use]
    pub fn may_lack_entries_in(&self, term: u64) -> bool {
        term <= self.0.excused_term.load(Ordering::Acquire)
    }

    /// Whether a candidate may get this master's vote, or a leader's entries may be acknowledged. `may_be_empty`: whether
    /// the caller allows this master to have no data.
    #[must_use]
    pub fn admits(&self, may_be_empty: Option<bool>) -> bool {
        if may_be_empty == Some(true) {
            self.open();
        } else if !self.is_open() && !self.0.claimed.swap(true, Ordering::AcqRel) {
            tracing::warn!(
                "this master is a voter but has no data that it can rely on: it will not participate until it has caught up \
                 with the leader, which requires a majority of the other masters to be running"
            );
        }
        self.is_open()
    }

    /// Records that a cluster which was formed from another list of initial masters counts this empty master as a
    /// member. It must then not bootstrap a second cluster.
    pub fn claim_for_other_formation(&self) {
        if self.0.forms && !self.is_open() && !self.0.claimed.swap(true, Ordering::AcqRel) {
            tracing::warn!(
                "this master has no data, but is a member of an existing cluster; to rejoin it, restart this \
                 master without `new` and `initial-masters`"
            );
        }
    }

    /// Whether this master has lost its data while a cluster still counts it as a voter.
    #[must_use]
    pub fn has_lost_data(&self) -> bool {
        !self.is_open() && self.0.claimed.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_master_does_not_vote_until_admitted() {
        let wiped = ConsensusAdmission::new(false, true);
        assert!(!wiped.has_lost_data(), "nobody has asked yet");
        for may_be_empty in [None, Some(false)] {
            assert!(!wiped.admits(may_be_empty));
        }
        assert!(!wiped.admits(Some(false)) && wiped.has_lost_data());
        // The master is a learner now.
        assert!(wiped.admits(Some(true)) && !wiped.has_lost_data());
        assert!(wiped.admits(Some(false)));
    }

    #[test]
    fn copied_master_supports_only_the_most_recent_log() {
        let at = |term, index| LogPosition { term, index };
        let copied = ConsensusAdmission::new(false, true);
        assert!(!copied.endorse(3, at(2, 10)), "some voters have not responded");
        copied.require_log(at(2, 10));
        assert!(!copied.endorse(3, at(2, 9)) && !copied.endorse(3, at(1, 20)) && !copied.is_open_in(3));
        assert!(copied.endorse(3, at(2, 10)) && copied.is_open_in(3) && !copied.is_open_in(2));
        copied.open_if_current(at(2, 9));
        assert!(!copied.is_open());
        copied.open_if_current(at(3, 11));
        assert!(copied.is_open());
    }

    #[test]
    fn master_with_data_is_always_admitted() {
        let admission = ConsensusAdmission::new(true, true);
        assert!(admission.admits(None) && admission.admits(Some(false)));
        assert!(!admission.has_lost_data());
    }

    #[test]
    fn master_without_initial_masters_does_not_block_bootstrap() {
        assert!(
            ConsensusAdmission::new(false, false).is_ready()
                && !ConsensusAdmission::new(false, true).is_ready()
        );
    }
}
