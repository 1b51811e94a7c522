//! The change feed: the changes made by recent commands, for watches.
//!
//! Invariant: a reader receives every batch after its start position exactly once and in order, or learns where to
//! resume. Nothing is skipped silently. The ring buffer is bounded, and a slow reader is disconnected rather than
//! buffered for. Readers share the batches and hold only a position.
//!
//! See `master/src/grpc` for filters and wire messages.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use skein_common::Revision;
use skein_master_state::StateChange;
use tokio::sync::watch;

/// Maximum number of batches. At a thousand commands per second, a reader can lag by half a minute.
const MAX_BATCHES: usize = 32_768;
/// Approximate memory limit of the batches.
const MAX_BYTES: usize = 16 << 20;
/// Approximate size of one change, in addition to its command.
const CHANGE_WEIGHT: usize = 256;
/// Maximum number of batches per read.
const READ_BATCHES: usize = 256;

/// What one command changed.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeBatch {
    pub revision: Revision,
    pub changes: Vec<StateChange>,
}

/// The history after the requested revision has been compacted. Read the state, then watch from its revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("changes up to revision {oldest} are no longer retained")]
pub struct Compacted {
    /// The oldest revision from which changes can be followed.
    pub oldest: Revision,
}

/// Why a feed was closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FeedEnd {
    #[error("the reader was too slow; it can resume after revision {resume}")]
    Lagged {
        /// The last revision that the reader has received. Resume there; `Compacted` is returned if it is gone.
        resume: Revision,
    },
    /// The state was replaced, so the changes that the reader has received may be wrong. It must read the state again.
    #[error("this master's state was replaced")]
    Replaced,
    #[error("this master is stopping")]
    Closed,
}

#[derive(Debug)]
struct KeptBatch {
    /// A copy of the batch's revision, so that a search does not have to dereference the batches.
    revision: Revision,
    weight: usize,
    batch: Arc<ChangeBatch>,
}

#[derive(Debug, Default)]
struct Ring {
    batches: VecDeque<KeptBatch>,
    bytes: usize,
    /// All changes after this revision are in `batches`.
    floor: Revision,
    /// How many times the state has been replaced.
    replaced: u64,
    limits: (usize, usize),
}

/// The write side of the feed, used by the state machine.
#[derive(Debug, Clone)]
pub struct FeedSource(Arc<Mutex<Ring>>);

impl Default for FeedSource {
    fn default() -> Self {
        Self::with_limits(MAX_BATCHES, MAX_BYTES)
    }
}

impl FeedSource {
    #[must_use]
    pub fn with_limits(batches: usize, bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(Ring { limits: (batches, bytes), ..Ring::default() })))
    }

    /// Adds batches, each with the size of its command.
    pub fn push(&self, batches: Vec<(ChangeBatch, usize)>) {
        let mut ring = self.0.lock();
        for (batch, command_bytes) in batches {
            let weight = command_bytes + CHANGE_WEIGHT * (batch.changes.len() + 1);
            ring.bytes += weight;
            ring.batches.push_back(KeptBatch { revision: batch.revision, weight, batch: Arc::new(batch) });
        }
        while ring.batches.len() > ring.limits.0 || ring.bytes > ring.limits.1 {
            let Some(oldest) = ring.batches.pop_front() else { break };
            ring.bytes -= oldest.weight;
            ring.floor = oldest.revision;
        }
    }

    /// The changes of the command at this revision; `None` when it changed nothing or is no longer kept.
    #[must_use]
    pub fn at(&self, revision: Revision) -> Option<Arc<ChangeBatch>> {
        let ring = self.0.lock();
        let position = ring.batches.binary_search_by_key(&revision, |kept| kept.revision).ok()?;
        Some(ring.batches[position].batch.clone())
    }

    /// Drops all batches, because the state at `floor` came from a snapshot.
    pub fn reset(&self, floor: Revision) {
        let mut ring = self.0.lock();
        ring.batches.clear();
        ring.bytes = 0;
        ring.floor = floor;
    }

    /// Drops all batches and closes all feeds, because the state at `floor` had diverged and was replaced.
    pub fn replace(&self, floor: Revision) {
        self.reset(floor);
        self.0.lock().replaced += 1;
    }

    /// Follows the changes after `after`, which is itself excluded.
    pub fn follow(
        &self,
        after: Revision,
        applied: watch::Receiver<Revision>,
    ) -> Result<ChangeFeed, Compacted> {
        let (floor, replaced) = {
            let ring = self.0.lock();
            (ring.floor, ring.replaced)
        };
        if after < floor {
            return Err(Compacted { oldest: floor });
        }
        Ok(ChangeFeed { ring: self.clone(), applied, seen: after, replaced })
    }
}

/// An ordered stream of changes.
#[derive(Debug)]
pub struct ChangeFeed {
    ring: FeedSource,
    applied: watch::Receiver<Revision>,
    seen: Revision,
    /// How many times the state had been replaced when the feed was opened.
    replaced: u64,
}

impl ChangeFeed {
    /// All changes up to this revision have been returned, so a reader can use it as a bookmark.
    #[must_use]
    pub const fn position(&self) -> Revision {
        self.seen
    }

    /// Returns the next batches, at least one. Cancel-safe.
    pub async fn next(&mut self) -> Result<Vec<Arc<ChangeBatch>>, FeedEnd> {
        loop {
            let applied = *self.applied.borrow_and_update();
            let batches = self.take(applied)?;
            if !batches.is_empty() {
                return Ok(batches);
            }
            self.applied.changed().await.map_err(|_| FeedEnd::Closed)?;
        }
    }

    fn take(&mut self, applied: Revision) -> Result<Vec<Arc<ChangeBatch>>, FeedEnd> {
        let ring = self.ring.0.lock();
        if self.replaced != ring.replaced {
            return Err(FeedEnd::Replaced);
        }
        if self.seen < ring.floor {
            return Err(FeedEnd::Lagged { resume: self.seen });
        }
        let start = ring.batches.partition_point(|kept| kept.revision <= self.seen);
        let batches: Vec<_> =
            ring.batches.range(start..).take(READ_BATCHES).map(|kept| kept.batch.clone()).collect();
        drop(ring);
        self.seen = match batches.last() {
            Some(batch) => batch.revision,
            // The ring is filled before `applied` advances, so no change up to there is missing.
            None => self.seen.max(applied),
        };
        Ok(batches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(revision: u64) -> (ChangeBatch, usize) {
        (ChangeBatch { revision: Revision(revision), changes: Vec::new() }, 10)
    }

    fn revisions(batches: &[Arc<ChangeBatch>]) -> Vec<u64> {
        batches.iter().map(|batch| batch.revision.0).collect()
    }

    #[tokio::test]
    async fn reader_resumes_after_its_revision() {
        let source = FeedSource::with_limits(3, usize::MAX);
        let (applied, receiver) = watch::channel(Revision(4));
        source.push(vec![batch(2), batch(4)]);
        let mut feed = source.follow(Revision(2), receiver.clone()).unwrap();
        assert_eq!(revisions(&feed.next().await.unwrap()), [4]);
        assert_eq!(
            (source.at(Revision(4)).map(|batch| batch.revision), source.at(Revision(3))),
            (Some(Revision(4)), None)
        );
        source.push(vec![batch(5)]);
        applied.send_replace(Revision(6));
        assert_eq!(revisions(&feed.next().await.unwrap()), [5]);
        // Revision 6 changed nothing. The next call moves the position past it.
        drop(applied);
        assert_eq!(feed.next().await, Err(FeedEnd::Closed));
        assert_eq!(feed.position(), Revision(6));
    }

    #[tokio::test]
    async fn lagging_reader_is_disconnected_with_a_resume_revision() {
        let source = FeedSource::with_limits(3, usize::MAX);
        let (_applied, receiver) = watch::channel(Revision(9));
        let mut slow = source.follow(Revision(0), receiver.clone()).unwrap();
        source.push((1..=9).map(batch).collect());
        assert_eq!(slow.next().await, Err(FeedEnd::Lagged { resume: Revision(0) }));
        let compacted = source.follow(Revision(5), receiver.clone()).unwrap_err();
        assert_eq!(compacted, Compacted { oldest: Revision(6) });
        let mut fresh = source.follow(compacted.oldest, receiver).unwrap();
        assert_eq!(revisions(&fresh.next().await.unwrap()), [7, 8, 9]);
    }

    #[tokio::test]
    async fn replacing_the_state_closes_existing_feeds() {
        let source = FeedSource::default();
        let (_applied, receiver) = watch::channel(Revision(9));
        let mut up_to_date = source.follow(Revision(9), receiver.clone()).unwrap();
        source.replace(Revision(9));
        assert_eq!(up_to_date.next().await, Err(FeedEnd::Replaced));
        let mut anew = source.follow(Revision(9), receiver).unwrap();
        source.push(vec![batch(10)]);
        assert_eq!(revisions(&anew.next().await.unwrap()), [10]);
    }

    #[tokio::test]
    async fn ring_is_bounded_by_bytes() {
        let source = FeedSource::with_limits(usize::MAX, 3 * (CHANGE_WEIGHT + 10));
        let (_applied, receiver) = watch::channel(Revision(9));
        source.push((1..=9).map(batch).collect());
        assert!(source.follow(Revision(5), receiver.clone()).is_err());
        assert!(source.follow(Revision(6), receiver.clone()).is_ok());
        source.reset(Revision(20));
        assert_eq!(source.follow(Revision(9), receiver).unwrap_err().oldest, Revision(20));
    }
}
