//! The only thread that writes the log.
//!
//! Invariant: votes and entries reach the disk in the order in which they were submitted, and nothing is acknowledged
//! before the fdatasync that covers it. Requests that arrive during an fdatasync form the next group (group commit
//! without a timer). Nothing is acknowledged after a failed write or sync.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    index::{LogIndex, RecordPosition, Segment},
    segment::{self, Checkpoint, PreallocatedSegment, RecordGroup, RecordKind, SECTOR},
};
use crate::{
    meter::Meter,
    raft::{
        Entry, LogId, TypeConfig, Vote,
        codec::{LogPosition, StoredEntry, StoredVote},
        fatal::FatalHandler,
        term_of,
    },
};

/// A group is flushed as soon as it reaches this size, so that each fdatasync stays short.
const GROUP_BYTES: usize = 8 << 20;
/// A new `committed` position alone is not worth an fdatasync. It is written separately only if no other request
/// follows within this time.
const COMMITTED_DELAY: Duration = Duration::from_millis(50);

/// The requests to the writer.
pub enum WriterRequest {
    Append { entries: Vec<Entry>, flushed: IOFlushed<TypeConfig> },
    Vote { vote: Vote, saved: oneshot::Sender<io::Result<()>> },
    Committed(Option<LogId>),
    TruncateAfter(Option<LogId>),
    Purge(LogId),
}

/// A request that waits for the fdatasync.
enum SyncWaiter {
    Append(IOFlushed<TypeConfig>),
    Vote(Vote, oneshot::Sender<io::Result<()>>),
}

/// The segment being written.
pub struct ActiveSegment {
    pub number: u64,
    pub file: Arc<File>,
    pub capacity: u64,
    pub end: u64,
    /// The number of the next group; never zero.
    pub group: u32,
}

pub struct LogWriter {
    pub folder: PathBuf,
    pub segment_bytes: u64,
    pub index: Arc<Mutex<LogIndex>>,
    syncs: Arc<Meter>,
    pub current: ActiveSegment,
    /// The state after the records written so far. The header of a new segment repeats it.
    pub state: Checkpoint,
    pub fatal: FatalHandler,
    /// Holds the directory lock until this thread exits.
    _lock: File,
    group: RecordGroup,
    waiting: Vec<SyncWaiter>,
    places: Vec<(u64, RecordPosition)>,
    unsaved_committed: Option<LogPosition>,
    obsolete: bool,
    next: Option<SegmentPreallocation>,
}

/// A thread that prepares the next segment.
struct SegmentPreallocation {
    thread: thread::JoinHandle<io::Result<PreallocatedSegment>>,
    is_urgent: Arc<AtomicBool>,
}

impl SegmentPreallocation {
    fn begin(folder: PathBuf, number: u64, capacity: u64) -> io::Result<Self> {
        let is_urgent = Arc::new(AtomicBool::new(false));
        let urgent = is_urgent.clone();
        let thread = thread::Builder::new()
            .name("log-prepare".to_owned())
            .spawn(move || segment::prepare(&folder, number, capacity, &urgent))?;
        Ok(Self { thread, is_urgent })
    }

    /// Waits for the segment, which is now filled without throttling.
    fn finish(self) -> io::Result<PreallocatedSegment> {
        self.is_urgent.store(true, Ordering::Relaxed);
        self.thread.thread().unpark();
        self.thread.join().unwrap_or_else(|_| Err(io::Error::other("preparing a segment panicked")))
    }
}

impl LogWriter {
    pub fn new(
        folder: PathBuf,
        segment_bytes: u64,
        (index, syncs): (Arc<Mutex<LogIndex>>, Arc<Meter>),
        (current, state): (ActiveSegment, Checkpoint),
        fatal: FatalHandler,
        lock: File,
    ) -> Self {
        let mut group = RecordGroup::default();
        group.restart(current.group);
        Self {
            folder,
            segment_bytes,
            index,
            syncs,
            current,
            state,
            fatal,
            _lock: lock,
            group,
            waiting: Vec::new(),
            places: Vec::new(),
            unsaved_committed: None,
            obsolete: false,
            next: None,
        }
    }

    /// Handles requests until all senders are gone.
    pub fn run(mut self, requests: &mpsc::Receiver<WriterRequest>) {
        while let Some(first) = self.wait(requests) {
            let result = self.one_group(first, requests);
            if let Err(error) = result {
                return self.fail(&error, requests);
            }
        }
        if self.unsaved_committed.is_some() {
            // Best effort: it only speeds up the next startup.
            let _ = self.write_committed_alone();
        }
        drop(self.next.take().map(SegmentPreallocation::finish));
    }

    fn wait(&mut self, requests: &mpsc::Receiver<WriterRequest>) -> Option<WriterRequest> {
        if self.unsaved_committed.is_none() {
            return requests.recv().ok();
        }
        match requests.recv_timeout(COMMITTED_DELAY) {
            Ok(request) => Some(request),
            Err(mpsc::RecvTimeoutError::Disconnected) => None,
            Err(mpsc::RecvTimeoutError::Timeout) => match self.write_committed_alone() {
                Ok(()) => requests.recv().ok(),
                Err(error) => {
                    self.fail(&error, requests);
                    None
                }
            },
        }
    }

    fn one_group(
        &mut self,
        first: WriterRequest,
        requests: &mpsc::Receiver<WriterRequest>,
    ) -> io::Result<()> {
        let mut next = Some(first);
        while let Some(request) = next {
            self.take(request)?;
            next = if self.group.len() < GROUP_BYTES { requests.try_recv().ok() } else { None };
        }
        if self.group.is_empty() {
            return Ok(());
        }
        self.add_committed()?;
        self.flush()?;
        if std::mem::take(&mut self.obsolete) {
            self.delete_obsolete()?;
        }
        self.prepare_next();
        Ok(())
    }

    /// Adds a request to the group.
    fn take(&mut self, request: WriterRequest) -> io::Result<()> {
        match request {
            WriterRequest::Append { entries, flushed } => {
                for entry in &entries {
                    self.add_entry(entry)?;
                }
                self.waiting.push(SyncWaiter::Append(flushed));
            }
            WriterRequest::Vote { vote, saved } => {
                let ballot = StoredVote::from(vote);
                self.add(RecordKind::Vote, &ballot)?;
                self.state.vote = Some(ballot);
                self.waiting.push(SyncWaiter::Vote(vote, saved));
            }
            WriterRequest::Committed(committed) => self.unsaved_committed = committed.map(Into::into),
            WriterRequest::TruncateAfter(keep) => {
                let keep = keep.map(LogPosition::from);
                self.add(RecordKind::Truncate, &keep)?;
                self.state.last = keep.or(self.state.purged);
            }
            WriterRequest::Purge(upto) => {
                let upto = LogPosition::from(upto);
                self.add(RecordKind::Purge, &upto)?;
                self.state.purged = Some(upto);
                if self.state.last.is_none_or(|last| last.index < upto.index) {
                    self.state.last = Some(upto);
                }
                self.obsolete = true;
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: &Entry) -> io::Result<()> {
        let stored = StoredEntry::from(entry);
        let (offset, payload) = self.add(RecordKind::Entry, &stored)?;
        let place = RecordPosition {
            term: term_of(&entry.log_id),
            segment: narrow(self.current.number)?,
            offset: narrow(self.current.end + offset as u64)?,
            payload: narrow(payload as u64)?,
        };
        self.places.push((entry.log_id.index, place));
        self.state.last = Some(entry.log_id.into());
        Ok(())
    }

    /// Adds a record to the group. If the segment is full, the record goes into the next one.
    fn add<T: serde::Serialize>(&mut self, kind: RecordKind, payload: &T) -> io::Result<(usize, usize)> {
        let before = self.group.len();
        let place = self.group.push(kind, payload)?;
        if self.current.end + self.group.len() as u64 <= self.current.capacity {
            return Ok(place);
        }
        // Remove the record again, complete this segment, and put the record at the start of the next one.
        let needed = (self.group.len() - before) as u64;
        self.group.take_back(place.0);
        self.flush()?;
        self.rotate(needed)?;
        self.group.push(kind, payload)
    }

    fn add_committed(&mut self) -> io::Result<()> {
        if let Some(committed) = self.unsaved_committed.take() {
            self.add(RecordKind::Committed, &committed)?;
            self.state.committed = Some(committed);
        }
        Ok(())
    }

    /// Writes the position without a sync. If a power cut loses it, stale reads are only a little older.
    fn write_committed_alone(&mut self) -> io::Result<()> {
        self.add_committed()?;
        let bytes = self.group.finish(false);
        self.current.file.write_all_at(bytes, self.current.end)?;
        self.current.end += bytes.len() as u64;
        // Keep the group's number, because it grows only with an fdatasync.
        self.group.restart(self.current.group);
        Ok(())
    }

    /// Writes and syncs the group, then notifies all waiting requests.
    fn flush(&mut self) -> io::Result<()> {
        if self.group.is_empty() {
            return Ok(());
        }
        let bytes = self.group.finish(true);
        let began = Instant::now();
        self.current.file.write_all_at(bytes, self.current.end)?;
        self.current.end += bytes.len() as u64;
        self.current.file.sync_data()?;
        self.syncs.record(began.elapsed());
        self.current.group = self.current.group.wrapping_add(1).max(1);
        self.group.restart(self.current.group);
        {
            let mut index = self.index.lock();
            for (number, place) in self.places.drain(..) {
                index.written(number, place);
            }
            for waiter in &self.waiting {
                if let SyncWaiter::Vote(vote, _) = waiter {
                    index.vote = Some(*vote);
                }
            }
            index.evict();
        }
        for waiter in self.waiting.drain(..) {
            match waiter {
                SyncWaiter::Append(flushed) => flushed.io_completed(Ok(())),
                SyncWaiter::Vote(_, saved) => drop(saved.send(Ok(()))),
            }
        }
        Ok(())
    }

    fn rotate(&mut self, needed: u64) -> io::Result<()> {
        // The last record may have been written without a sync, but a completed segment must be fully synced.
        self.current.file.sync_data()?;
        let number = self.current.number + 1;
        let room = SECTOR + needed;
        let now = AtomicBool::new(true);
        let prepared = match self.next.take().map(SegmentPreallocation::finish) {
            Some(Ok(prepared)) => prepared,
            // The cause of the earlier failure (a full disk) may have been resolved.
            Some(Err(_)) | None => {
                segment::prepare(&self.folder, number, self.segment_bytes.max(room), &now)?
            }
        };
        let prepared = if prepared.capacity < room {
            segment::prepare(&self.folder, number, room.next_multiple_of(SECTOR), &now)?
        } else {
            prepared
        };
        let capacity = prepared.capacity;
        let header =
            Checkpoint { segment: number, capacity, previous_end: self.current.end, ..self.state.clone() };
        let (file, path) = prepared.activate(&self.folder, &header)?;
        let file = Arc::new(file);
        self.index
            .lock()
            .segments
            .insert(narrow(number)?, Segment { file: file.clone(), path, highest: None });
        self.current = ActiveSegment { number, file, capacity, end: SECTOR, group: 1 };
        self.group.restart(1);
        Ok(())
    }

    /// When a quarter of this segment is used, fills the next one with zeros in the background.
    fn prepare_next(&mut self) {
        if self.next.is_some() || self.current.end < self.current.capacity / 4 {
            return;
        }
        // If no thread could be started, the next rotation prepares the segment itself.
        self.next =
            SegmentPreallocation::begin(self.folder.clone(), self.current.number + 1, self.segment_bytes)
                .ok();
    }

    fn delete_obsolete(&self) -> io::Result<()> {
        let obsolete = self.index.lock().take_obsolete(narrow(self.current.number)?);
        if obsolete.is_empty() {
            return Ok(());
        }
        for segment in &obsolete {
            std::fs::remove_file(&segment.path)?;
        }
        segment::sync_directory(&self.folder)
    }

    /// Terminates the process. In tests, where the process keeps running, rejects all further requests.
    fn fail(&mut self, error: &io::Error, requests: &mpsc::Receiver<WriterRequest>) {
        self.fatal.call(&format!(
            "failed to write the Raft log in {}: {error}; no further writes will be acknowledged, and the \
             log will be checked on restart",
            self.folder.display()
        ));
        for waiter in self.waiting.drain(..) {
            refuse(waiter, error);
        }
        while let Ok(request) = requests.recv() {
            match request {
                WriterRequest::Append { flushed, .. } => refuse(SyncWaiter::Append(flushed), error),
                WriterRequest::Vote { vote, saved } => refuse(SyncWaiter::Vote(vote, saved), error),
                WriterRequest::Committed(_) | WriterRequest::TruncateAfter(_) | WriterRequest::Purge(_) => {}
            }
        }
    }
}

fn refuse(waiter: SyncWaiter, error: &io::Error) {
    let error = io::Error::new(error.kind(), error.to_string());
    match waiter {
        SyncWaiter::Append(flushed) => flushed.io_completed(Err(error)),
        SyncWaiter::Vote(_, saved) => drop(saved.send(Err(error))),
    }
}

fn narrow(value: u64) -> io::Result<u32> {
    u32::try_from(value).map_err(|_| io::Error::other("a segment number or offset exceeds 32 bits"))
}
