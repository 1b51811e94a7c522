//! The durable log: implements openraft's storage traits on top of Skein's own segment files.
//!
//! Invariant: a vote is durable before `save_vote` returns. An entry is readable when `append` returns, and is reported
//! as flushed only after the fdatasync that covers it. One thread writes votes and entries to disk in a single order
//! (`writer.rs`). Only one process can use a directory at a time.

use std::{
    fmt::Debug,
    fs::{File, OpenOptions},
    io,
    ops::{Bound, RangeBounds},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread,
};

use openraft::{
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::{
    index::{CACHE_BYTES, EntryLocation, LogIndex},
    segment::{RECORD_HEADER, SegmentRecord},
    writer::{LogWriter, WriterRequest},
};
use super::{
    Entry, LogId, TypeConfig, Vote,
    codec::{LogPosition, StoredEntry, StoredVote},
    committed_conflict::CommittedLog,
    fatal::FatalHandler,
};
use crate::meter::Meter;

mod index;
mod recovery;
mod segment;
#[cfg(test)]
mod tests;
mod writer;

pub use recovery::{OpenLogError, require_segments};
pub use segment::sync_directory;

/// Approximate maximum size of one replication message.
const REPLY_BYTES: usize = 2 << 20;

/// Sizes of the log; tests use small ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogOptions {
    pub segment_bytes: u64,
    pub cache_bytes: usize,
}

impl Default for LogOptions {
    /// 16 MiB is small enough to be filled with zeros quickly, and large enough that a new segment (two syncs and a
    /// rename) is rarely needed.
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, cache_bytes: CACHE_BYTES }
    }
}

/// This member's log. Dropping it stops the writer and releases the directory.
pub struct LogStore {
    requests: mpsc::Sender<WriterRequest>,
    index: Arc<Mutex<LogIndex>>,
    syncs: Arc<Meter>,
}

/// Resolves when the writer has stopped and released the directory.
pub type WriterClosed = oneshot::Receiver<()>;

impl LogStore {
    /// Opens the log in `folder`; blocking. Fails if the log is corrupt or the directory is in use.
    pub fn open(
        folder: &Path,
        options: LogOptions,
        fatal: FatalHandler,
    ) -> Result<(Self, WriterClosed), OpenLogError> {
        let io_error = |source| OpenLogError::Io { folder: folder.to_owned(), source };
        std::fs::create_dir_all(folder).map_err(io_error)?;
        let lock = lock(folder)?;
        let recovered = recovery::recover(folder, options.segment_bytes, options.cache_bytes)?;
        let index = Arc::new(Mutex::new(recovered.index));
        let syncs = Arc::new(Meter::default());
        let writer = LogWriter::new(
            folder.to_owned(),
            options.segment_bytes,
            (index.clone(), syncs.clone()),
            (recovered.current, recovered.state),
            fatal,
            lock,
        );
        let (requests, received) = mpsc::channel();
        let (ended, closed) = oneshot::channel();
        thread::Builder::new()
            .name("raft-log".to_owned())
            .spawn(move || {
                writer.run(&received);
                let _ = ended.send(());
            })
            .map_err(io_error)?;
        Ok((Self { requests, index, syncs }, closed))
    }

    #[must_use]
    pub fn reader(&self) -> LogReader {
        LogReader { index: self.index.clone() }
    }

    /// How long the disk takes to make a group of records durable.
    #[must_use]
    pub fn syncs(&self) -> Arc<Meter> {
        self.syncs.clone()
    }

    fn send(&self, request: WriterRequest) -> io::Result<()> {
        self.requests.send(request).map_err(|_| io::Error::other("the log writer has stopped"))
    }
}

/// Locks a log directory until the returned file is dropped. Fails if a master is using it.
pub fn lock(folder: &Path) -> Result<File, OpenLogError> {
    let io_error = |source| OpenLogError::Io { folder: folder.to_owned(), source };
    let path: PathBuf = folder.join("LOCK");
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path).map_err(io_error)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(OpenLogError::InUse { folder: folder.to_owned() }),
        Err(std::fs::TryLockError::Error(source)) => Err(io_error(source)),
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let index = self.index.lock();
        Ok(LogState { last_purged_log_id: index.purged, last_log_id: index.last() })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (saved, answer) = oneshot::channel();
        self.send(WriterRequest::Vote { vote: *vote, saved })?;
        answer.await.map_err(|_| io::Error::other("the log writer has stopped"))?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.index.lock().committed = committed;
        self.send(WriterRequest::Committed(committed))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.index.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.index.lock().append(&entries)?;
        self.send(WriterRequest::Append { entries, flushed })
    }

    async fn truncate_after(&mut self, keep: Option<LogId>) -> Result<(), io::Error> {
        {
            let mut index = self.index.lock();
            if index.next() <= keep.map_or(0, |keep| keep.index + 1) {
                return Ok(());
            }
            index.truncate_after(keep.map(|keep| keep.index));
        }
        self.send(WriterRequest::TruncateAfter(keep))
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.index.lock().purge(upto);
        self.send(WriterRequest::Purge(upto))
    }
}

/// Reads the log concurrently with its writer.
#[derive(Clone)]
pub struct LogReader {
    index: Arc<Mutex<LogIndex>>,
}

impl LogReader {
    /// The term of the saved vote and one past the last index, read atomically.
    #[must_use]
    pub fn term_and_next_index(&self) -> (u64, u64) {
        let index = self.index.lock();
        (index.vote.map_or(0, |vote| vote.leader_id.term), index.next())
    }

    #[must_use]
    pub fn last_position(&self) -> LogPosition {
        self.index.lock().last().map(Into::into).unwrap_or_default()
    }

    /// Whether `leader`, whose log contains `positions`, lacks an entry that this log records as committed.
    pub fn conflicts_with(&self, leader: StoredVote, positions: impl Iterator<Item = LogPosition>) -> bool {
        let index = self.index.lock();
        let (Some(vote), Some(last)) = (index.vote, index.committed.max(index.purged)) else { return false };
        CommittedLog { vote: vote.into(), last: last.into(), term_at: |at| index.term_at(at) }
            .conflicts_with(leader, positions)
    }

    /// The size of the entries from this index on. Entries that are still being written are not included.
    #[must_use]
    pub fn bytes_from(&self, start: u64) -> u64 {
        self.index.lock().bytes_from(start)
    }

    /// The first index of the most recent entries whose total size is within this limit. At least one entry is
    /// included.
    #[must_use]
    pub fn newest_within(&self, bytes: u64) -> u64 {
        self.index.lock().newest_within(bytes)
    }

    async fn read(&self, start: u64, end: u64, limits: Option<usize>) -> io::Result<Vec<Entry>> {
        let found = self.index.lock().find(start..end.max(start), usize::MAX)?;
        let found = match limits {
            Some(bytes) => within(found, bytes),
            None => found,
        };
        if found.iter().all(|found| matches!(found, EntryLocation::Cached(_))) {
            return found.into_iter().map(load).collect();
        }
        tokio::task::spawn_blocking(move || found.into_iter().map(load).collect())
            .await
            .map_err(io::Error::other)?
    }
}

/// Returns the first entries of `found` that together have about this size; at least one.
fn within(mut found: Vec<EntryLocation>, bytes: usize) -> Vec<EntryLocation> {
    let mut size = 0;
    let fitting = found.iter().position(|found| {
        size += match found {
            EntryLocation::Cached(entry) => match &entry.payload {
                openraft::EntryPayload::Normal(proposal) => proposal.bytes().len(),
                openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => 64,
            },
            EntryLocation::InFile { payload, .. } => *payload,
        };
        size > bytes
    });
    found.truncate(fitting.unwrap_or(found.len()).max(1));
    found
}

fn load(found: EntryLocation) -> io::Result<Entry> {
    match found {
        EntryLocation::Cached(entry) => Ok(entry),
        EntryLocation::InFile { segment, offset, payload, position } => {
            let mut bytes = vec![0; segment::record_size(payload)];
            segment.file.read_exact_at(&mut bytes, offset)?;
            let damaged = |what: &str| {
                let path = segment.path.display();
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("entry {} in {path} at offset {offset}: {what}", position.index),
                )
            };
            let record =
                SegmentRecord::parse(&bytes).ok_or_else(|| damaged("the checksum does not match"))?;
            debug_assert_eq!(record.payload.len() + RECORD_HEADER, payload + RECORD_HEADER);
            let stored: StoredEntry =
                skein_msgpack::from_slice(record.payload).map_err(|error| damaged(&error.to_string()))?;
            if (stored.term, stored.index) != (position.term, position.index) {
                return Err(damaged("a different entry is stored there"));
            }
            stored.restore().map_err(|error| damaged(&error.to_string()))
        }
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start, end, None).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, Some(REPLY_BYTES)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.index.lock().vote)
    }
}
