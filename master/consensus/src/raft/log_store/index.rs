//! The log index: the location of each entry, and a cache of the most recent entries.
//!
//! Invariant: `places` covers exactly the log, `base..base + len`, without gaps. `cache` is a suffix of the log and
//! always contains every entry that has not been written to a file yet.
//!
//! See `segment.rs` for the file layout and `writer.rs` for the write order.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    io,
    ops::Range,
    path::PathBuf,
    sync::Arc,
};

use openraft::EntryPayload;

use crate::raft::{Entry, LogId, Vote, codec::LogPosition, term_of};

/// Memory limit of the cached entries. Replication reads from the cache. A follower that is further behind is served
/// from the files, which the kernel caches.
pub const CACHE_BYTES: usize = 8 << 20;
/// Approximate size of an entry in addition to its command.
const ENTRY_OVERHEAD: usize = 160;

/// A record in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordPosition {
    pub term: u64,
    /// `0` = not written yet.
    pub segment: u32,
    pub offset: u32,
    pub payload: u32,
}

/// A segment file that can be read.
#[derive(Debug, Clone)]
pub struct Segment {
    pub file: Arc<File>,
    pub path: PathBuf,
    /// Highest index ever written into it.
    pub highest: Option<u64>,
}

/// The result of a lookup: a cached entry, or its location in a file.
#[derive(Debug)]
pub enum EntryLocation {
    Cached(Entry),
    InFile { segment: Segment, offset: u64, payload: usize, position: LogPosition },
}

#[derive(Debug, Default)]
pub struct LogIndex {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    /// Index of `places[0]`.
    base: u64,
    places: VecDeque<RecordPosition>,
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    cache_budget: usize,
    pub segments: BTreeMap<u32, Segment>,
}

fn weight(entry: &Entry) -> usize {
    ENTRY_OVERHEAD
        + match &entry.payload {
            EntryPayload::Blank => 0,
            EntryPayload::Normal(proposal) => proposal.bytes().len(),
            EntryPayload::Membership(_) => 1024,
        }
}

impl LogIndex {
    /// Creates the index of a log in which `places` starts at `base`.
    #[must_use]
    pub fn new(base: u64, places: VecDeque<RecordPosition>, cache_budget: usize) -> Self {
        Self { base, places, cache_budget, ..Self::default() }
    }

    /// One past the last index.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.base + self.places.len() as u64
    }

    fn slot(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.base)?).ok().filter(|slot| *slot < self.places.len())
    }

    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.slot(index).map(|slot| self.places[slot].term)
    }

    #[must_use]
    pub fn last(&self) -> Option<LogId> {
        match self.places.back() {
            Some(place) => Some(crate::raft::log_id(place.term, self.next() - 1)),
            None => self.purged,
        }
    }

    /// Adds entries after the last one. They are readable from now on.
    pub fn append(&mut self, entries: &[Entry]) -> io::Result<()> {
        for entry in entries {
            if self.places.is_empty() && self.purged.is_none() && self.base == 0 {
                // An empty log may start at any index, as the conformance suite does.
                self.base = entry.log_id.index;
            }
            if entry.log_id.index != self.next() {
                return Err(io::Error::other(format!(
                    "entry {} does not follow the log, which ends before {}",
                    entry.log_id.index,
                    self.next()
                )));
            }
            self.places.push_back(RecordPosition {
                term: term_of(&entry.log_id),
                segment: 0,
                offset: 0,
                payload: 0,
            });
            self.cache_bytes += weight(entry);
            self.cache.push_back(entry.clone());
        }
        Ok(())
    }

    /// Records where an entry was written, unless it has since been truncated.
    pub fn written(&mut self, index: u64, place: RecordPosition) {
        if let Some(slot) = self.slot(index)
            && self.places[slot].term == place.term
        {
            self.places[slot] = place;
        }
        if let Some(segment) = self.segments.get_mut(&place.segment) {
            segment.highest = segment.highest.max(Some(index));
        }
    }

    /// The size of the entries from `start` on in the files.
    #[must_use]
    pub fn bytes_from(&self, start: u64) -> u64 {
        let slot = usize::try_from(start.saturating_sub(self.base)).unwrap_or(usize::MAX);
        self.places.iter().skip(slot).map(|place| u64::from(place.payload)).sum()
    }

    /// The first index of the most recent entries whose total size is within this limit. The last entry is always
    /// included.
    #[must_use]
    pub fn newest_within(&self, most: u64) -> u64 {
        let mut bytes = 0;
        let fits = |place: &&RecordPosition| {
            bytes += u64::from(place.payload);
            bytes <= most
        };
        let kept = self.places.iter().rev().take_while(fits).count().max(1);
        self.next().saturating_sub(kept as u64)
    }

    /// Removes the oldest entries from the cache until it fits its budget. Entries that are not in a file yet stay.
    pub fn evict(&mut self) {
        while self.cache_bytes > self.cache_budget {
            let slot = self.places.len() - self.cache.len();
            if self.places.get(slot).is_none_or(|place| place.segment == 0) {
                return;
            }
            self.forget_oldest_cached();
        }
    }

    fn forget_oldest_cached(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cache_bytes -= weight(&entry);
        }
    }

    /// Removes every entry after `keep`.
    pub fn truncate_after(&mut self, keep: Option<u64>) {
        let next = keep.map_or(0, |index| index + 1);
        while self.next() > next.max(self.base) {
            self.places.pop_back();
            if let Some(entry) = self.cache.pop_back() {
                self.cache_bytes -= weight(&entry);
            }
        }
    }

    /// Removes the entries up to `upto`. The log may then be empty and start after it.
    pub fn purge(&mut self, upto: LogId) {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        while self.base <= upto.index && !self.places.is_empty() {
            if self.cache.len() == self.places.len() {
                self.forget_oldest_cached();
            }
            self.places.pop_front();
            self.base += 1;
        }
        self.base = self.base.max(upto.index + 1);
        self.purged = Some(upto);
    }

    /// Returns the part of `range` that the log contains, from memory or as file locations.
    pub fn find(&self, range: Range<u64>, max_entries: usize) -> io::Result<Vec<EntryLocation>> {
        let end = range.end.min(self.next());
        let cache_start = self.next() - self.cache.len() as u64;
        let mut found = Vec::new();
        for index in range.start.max(self.base)..end {
            if found.len() == max_entries {
                break;
            }
            found.push(match index.checked_sub(cache_start).and_then(|slot| usize::try_from(slot).ok()) {
                Some(slot) => EntryLocation::Cached(self.cache[slot].clone()),
                None => self.in_file(index)?,
            });
        }
        Ok(found)
    }

    fn in_file(&self, index: u64) -> io::Result<EntryLocation> {
        let place = self.slot(index).map(|slot| self.places[slot]);
        let segment = place.and_then(|place| Some((place, self.segments.get(&place.segment)?)));
        let Some((place, segment)) = segment else {
            return Err(io::Error::other(format!("log entry {index} is not in any segment")));
        };
        Ok(EntryLocation::InFile {
            segment: segment.clone(),
            offset: u64::from(place.offset),
            payload: place.payload as usize,
            position: LogPosition { term: place.term, index },
        })
    }

    /// Removes and returns the oldest segments that contain no needed entry, except the current one.
    pub fn take_obsolete(&mut self, current: u32) -> Vec<Segment> {
        let Some(purged) = self.purged else { return Vec::new() };
        let mut obsolete = Vec::new();
        while let Some((number, segment)) = self.segments.first_key_value() {
            if *number >= current || segment.highest.is_some_and(|highest| highest > purged.index) {
                break;
            }
            obsolete.extend(self.segments.pop_first().map(|(_, segment)| segment));
        }
        obsolete
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::raft::log_id;

    fn entries(term: u64, range: Range<u64>) -> Vec<Entry> {
        range.map(|index| Entry::new_blank(log_id(term, index))).collect()
    }

    fn filled() -> LogIndex {
        let mut index = LogIndex::new(0, VecDeque::new(), 3 * ENTRY_OVERHEAD);
        index.append(&entries(1, 0..10)).unwrap();
        index
    }

    fn found(index: &LogIndex, range: Range<u64>) -> Vec<u64> {
        let position = |found| match found {
            EntryLocation::Cached(entry) => entry.log_id.index,
            EntryLocation::InFile { position, .. } => position.index,
        };
        index.find(range, usize::MAX).unwrap().into_iter().map(position).collect()
    }

    #[test]
    fn only_written_entries_leave_the_cache() {
        let mut index = filled();
        index.evict();
        assert_eq!(index.cache.len(), 10);
        for number in 0..5 {
            index.written(number, RecordPosition { term: 1, segment: 1, offset: 512, payload: 8 });
        }
        index.evict();
        assert_eq!(index.cache.len(), 5);
    }

    #[test]
    fn late_write_does_not_overwrite_a_replaced_entry() {
        let mut index = filled();
        index.truncate_after(Some(4));
        index.append(&entries(2, 5..7)).unwrap();
        index.written(5, RecordPosition { term: 1, segment: 1, offset: 512, payload: 8 });
        assert_eq!(index.places[5].segment, 0);
        assert_eq!(index.last(), Some(log_id(2, 6)));
    }

    #[test]
    fn truncating_and_purging_what_is_absent_changes_nothing() {
        let mut index = filled();
        index.truncate_after(Some(20));
        assert_eq!(index.next(), 10);
        index.purge(log_id(1, 3));
        index.purge(log_id(1, 2));
        assert_eq!(found(&index, 0..100), (4..10).collect::<Vec<_>>());
        index.truncate_after(None);
        assert_eq!((index.next(), index.last()), (4, Some(log_id(1, 3))));
        index.purge(log_id(2, 50));
        assert_eq!((index.next(), index.last()), (51, Some(log_id(2, 50))));
    }

    #[test]
    fn byte_counts_match_written_payloads() {
        let mut index = filled();
        for (number, payload) in (0..10).zip([9, 9, 9, 9, 9, 100, 1, 2, 3, 4]) {
            index.written(number, RecordPosition { term: 1, segment: 1, offset: 512, payload });
        }
        index.purge(log_id(1, 1));
        assert_eq!([0, 2, 5, 9, 10, 99].map(|start| index.bytes_from(start)), [137, 137, 110, 4, 0, 0]);
        assert_eq!([0, 4, 10, 109, 110, 1_000].map(|most| index.newest_within(most)), [9, 9, 6, 6, 5, 2]);
    }

    #[test]
    fn append_with_a_gap_is_rejected() {
        assert!(filled().append(&entries(1, 11..12)).is_err());
    }
}
