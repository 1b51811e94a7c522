//! Reads the log at startup, and rejects corruption that a crash cannot explain.
//!
//! Invariant: only a torn write is repaired: corruption at the end of the last group of the last segment, where part of
//! the group evidently never reached the disk. Such a group was never acknowledged. Any other corruption (a flipped
//! bit, a truncated file, a missing segment) stops the member before it votes, because it may have lost acknowledged
//! entries. The other masters still have them.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use super::{
    index::{LogIndex, RecordPosition, Segment},
    segment::{self, Checkpoint, RECORD_HEADER, RecordGroup, RecordKind, SECTOR, SegmentRecord},
    writer::ActiveSegment,
};
use crate::raft::codec::{DecodeError, LogPosition, StoredEntry, StoredVote};

/// Why a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenLogError {
    #[error("cannot read or write the Raft log in {}", folder.display())]
    Io { folder: PathBuf, source: io::Error },
    #[error("{} is in use by another process", folder.display())]
    InUse { folder: PathBuf },
    #[error(
        "the Raft log is corrupt: {} at offset {offset}: {what}. This master refuses to start, because it \
         may have lost acknowledged writes. {}",
        file.display(),
        crate::raft::fatal::REJOIN
    )]
    Corrupt { file: PathBuf, offset: u64, what: String },
}

/// The log as read from the disk.
pub struct RecoveredLog {
    pub index: LogIndex,
    pub current: ActiveSegment,
    pub state: Checkpoint,
}

/// The result of replaying the records.
struct LogReplay {
    state: Checkpoint,
    /// Index of `places[0]`.
    base: u64,
    places: VecDeque<RecordPosition>,
    segments: BTreeMap<u32, Segment>,
}

/// Where the records of a segment end.
struct RecordsEnd {
    offset: u64,
    /// Group of the last record, and whether that record closes it.
    group: u32,
    closed: bool,
}

struct SegmentFile {
    path: PathBuf,
    file: Arc<File>,
    bytes: Vec<u8>,
    header: Checkpoint,
}

/// Opens the log in `folder`, and creates an empty one if there is none.
pub fn recover(folder: &Path, segment_bytes: u64, cache_bytes: usize) -> Result<RecoveredLog, OpenLogError> {
    let io_error = |source| OpenLogError::Io { folder: folder.to_owned(), source };
    let numbers = list(folder).map_err(io_error)?;
    let Some((first, last)) = numbers.first().zip(numbers.last()) else {
        return create(folder, segment_bytes, cache_bytes).map_err(io_error);
    };
    let mut replay: Option<LogReplay> = None;
    let mut end = RecordsEnd { offset: SECTOR, group: 0, closed: true };
    let mut open = None;
    for number in *first..=*last {
        let segment = SegmentFile::read(folder, number)?;
        match &replay {
            None => replay = Some(LogReplay::start(&segment.header)),
            Some(replay) => replay.check_continues(&segment, end.offset)?,
        }
        let Some(replay) = &mut replay else { continue };
        end = replay.segment(&segment, number == *last)?;
        open = Some(segment);
    }
    let (Some(replay), Some(segment)) = (replay, open) else {
        return create(folder, segment_bytes, cache_bytes).map_err(io_error);
    };
    replay.finish(&segment, end, cache_bytes)
}

/// Fails if a log that is known to have existed has no segment, for example after a cleanup of `*.log` files.
pub fn require_segments(directory: &Path) -> Result<(), OpenLogError> {
    let io_error = |source| OpenLogError::Io { folder: directory.to_owned(), source };
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(io_error)?,
    };
    if entries.iter().any(|entry| segment::number_of(&entry.path()).is_some()) {
        return Ok(());
    }
    let what = "all segments are missing".to_owned();
    Err(OpenLogError::Corrupt { file: directory.to_owned(), offset: 0, what })
}

/// Returns the numbers of the segments in ascending order, and deletes preallocated files that were never activated.
fn list(folder: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "new") {
            std::fs::remove_file(&path)?;
        }
        numbers.extend(segment::number_of(&path));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn create(folder: &Path, segment_bytes: u64, cache_bytes: usize) -> io::Result<RecoveredLog> {
    let state = Checkpoint { segment: 1, capacity: segment_bytes, ..Checkpoint::default() };
    let (file, path) =
        segment::prepare(folder, 1, segment_bytes, &AtomicBool::new(true))?.activate(folder, &state)?;
    let file = Arc::new(file);
    let mut index = LogIndex::new(0, VecDeque::new(), cache_bytes);
    index.segments.insert(1, Segment { file: file.clone(), path, highest: None });
    let current = ActiveSegment { number: 1, file, capacity: segment_bytes, end: SECTOR, group: 1 };
    Ok(RecoveredLog { index, current, state })
}

impl SegmentFile {
    fn read(folder: &Path, number: u64) -> Result<Self, OpenLogError> {
        let path = segment::path_of(folder, number);
        let corrupt = |what: String| OpenLogError::Corrupt { file: path.clone(), offset: 0, what };
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(corrupt("the segment is missing from the sequence".to_owned()));
            }
            Err(source) => return Err(OpenLogError::Io { folder: folder.to_owned(), source }),
        };
        let bytes =
            std::fs::read(&path).map_err(|source| OpenLogError::Io { folder: folder.to_owned(), source })?;
        let header = Checkpoint::decode(&bytes).map_err(&corrupt)?;
        if header.segment != number {
            return Err(corrupt(format!("the header identifies the file as segment {}", header.segment)));
        }
        if header.capacity != bytes.len() as u64 {
            let what =
                format!("the segment is {} bytes long, but {} were allocated", bytes.len(), header.capacity);
            return Err(OpenLogError::Corrupt { file: path, offset: bytes.len() as u64, what });
        }
        Ok(Self { path, file: Arc::new(file), bytes, header })
    }

    fn at(&self, offset: u64) -> &[u8] {
        usize::try_from(offset).ok().and_then(|offset| self.bytes.get(offset..)).unwrap_or_default()
    }

    fn corrupt(&self, offset: u64, what: impl Into<String>) -> OpenLogError {
        OpenLogError::Corrupt { file: self.path.clone(), offset, what: what.into() }
    }

    /// Checks the bytes after the last valid record. `Ok` means that the log may end here.
    fn check_tail(&self, end: &RecordsEnd, is_last: bool) -> Result<(), OpenLogError> {
        let rest = self.at(end.offset);
        if is_blank(rest) {
            return Ok(());
        }
        let damaged = || self.corrupt(end.offset, "a record's checksum does not match");
        // A completed segment was fully synced before the next one was created.
        if !is_last || self.has_later_group(end) || !self.lacks_a_sector(end.offset) {
            return Err(damaged());
        }
        Ok(())
    }

    /// Whether a later group follows, which can only have been written after the bytes at `end` were synced.
    fn has_later_group(&self, end: &RecordsEnd) -> bool {
        let damaged_group = if end.closed { end.group.wrapping_add(1) } else { end.group };
        let mut offset = end.offset;
        while let Some(position) = self.at(offset).windows(2).step_by(8).position(|pair| pair == b"SR") {
            offset += position as u64 * 8;
            match SegmentRecord::parse(self.at(offset)) {
                Some(record) if record.group > damaged_group => return true,
                Some(record) => offset += record.size() as u64,
                None => offset += 8,
            }
        }
        false
    }

    /// Whether the part of the record at `offset` that lies in one sector is all zeros. No complete record has such a
    /// part, because it starts with its magic and its last eight bytes contain its end byte. If its header is
    /// incomplete, only the header is checked, because the length in it is meaningless.
    fn lacks_a_sector(&self, offset: u64) -> bool {
        let rest = self.at(offset);
        let size = SegmentRecord::claimed_size(rest).unwrap_or(RECORD_HEADER).min(rest.len());
        let to_boundary = usize::try_from(SECTOR - offset % SECTOR).unwrap_or(512).min(size);
        let (head, tail) = rest[..size].split_at(to_boundary);
        std::iter::once(head).chain(tail.chunks(512)).any(is_blank)
    }
}

impl LogReplay {
    fn start(header: &Checkpoint) -> Self {
        Self {
            base: header.last.map_or(0, |last| last.index + 1),
            state: header.clone(),
            places: VecDeque::new(),
            segments: BTreeMap::new(),
        }
    }

    fn check_continues(&self, segment: &SegmentFile, previous_end: u64) -> Result<(), OpenLogError> {
        let expected = Checkpoint {
            segment: segment.header.segment,
            capacity: segment.header.capacity,
            previous_end,
            ..self.state.clone()
        };
        if expected == segment.header {
            Ok(())
        } else {
            Err(segment.corrupt(0, "the segment does not follow the previous one, whose end is missing"))
        }
    }

    fn next(&self) -> u64 {
        self.base + self.places.len() as u64
    }

    /// Replays one segment's records.
    fn segment(&mut self, segment: &SegmentFile, is_last: bool) -> Result<RecordsEnd, OpenLogError> {
        let number = u32::try_from(segment.header.segment).unwrap_or(u32::MAX);
        let handle = Segment { file: segment.file.clone(), path: segment.path.clone(), highest: None };
        self.segments.insert(number, handle);
        let mut end = RecordsEnd { offset: SECTOR, group: 0, closed: true };
        while let Some(record) = SegmentRecord::parse(segment.at(end.offset)) {
            self.record(number, end.offset, &record).map_err(|what| segment.corrupt(end.offset, what))?;
            end = RecordsEnd {
                offset: end.offset + record.size() as u64,
                group: record.group,
                closed: record.last_of_group,
            };
        }
        segment.check_tail(&end, is_last)?;
        Ok(end)
    }

    fn record(&mut self, segment: u32, offset: u64, record: &SegmentRecord<'_>) -> Result<(), String> {
        fn read<T: serde::de::DeserializeOwned>(record: &SegmentRecord<'_>) -> Result<T, String> {
            skein_msgpack::from_slice(record.payload)
                .map_err(DecodeError::from)
                .map_err(|error| format!("{error}: a newer version may have written it"))
        }
        match record.kind {
            RecordKind::Entry => {
                let entry: StoredEntry = read(record)?;
                self.entry(
                    segment,
                    offset,
                    record.payload.len(),
                    LogPosition { term: entry.term, index: entry.index },
                )
            }
            RecordKind::Vote => read::<StoredVote>(record).map(|vote| self.state.vote = Some(vote)),
            RecordKind::Committed => read(record).map(|committed| self.state.committed = Some(committed)),
            RecordKind::Truncate => read(record).map(|keep| self.truncate(keep)),
            RecordKind::Purge => read(record).map(|upto| self.purge(upto)),
        }
    }

    fn entry(&mut self, segment: u32, offset: u64, payload: usize, at: LogPosition) -> Result<(), String> {
        if self.places.is_empty() && self.state.last.is_none() {
            self.base = at.index;
        }
        if at.index != self.next() {
            return Err(format!("entry {} follows entry {}", at.index, self.next().wrapping_sub(1)));
        }
        self.places.push_back(RecordPosition {
            term: at.term,
            segment,
            offset: u32::try_from(offset).map_err(|_| "the offset exceeds 32 bits")?,
            payload: u32::try_from(payload).map_err(|_| "the length exceeds 32 bits")?,
        });
        if let Some(segment) = self.segments.get_mut(&segment) {
            segment.highest = segment.highest.max(Some(at.index));
        }
        self.state.last = Some(at);
        Ok(())
    }

    fn truncate(&mut self, keep: Option<LogPosition>) {
        let next = keep.map_or(0, |position| position.index + 1);
        while self.next() > next && self.places.pop_back().is_some() {}
        if self.places.is_empty() {
            self.base = self.base.min(next);
        }
        self.state.last = keep.or(self.state.purged);
    }

    fn purge(&mut self, upto: LogPosition) {
        while self.base <= upto.index && self.places.pop_front().is_some() {
            self.base += 1;
        }
        self.base = self.base.max(upto.index + 1);
        self.state.purged = Some(upto);
        if self.state.last.is_none_or(|last| last.index < upto.index) {
            self.state.last = Some(upto);
        }
    }

    fn finish(
        self,
        segment: &SegmentFile,
        end: RecordsEnd,
        cache_bytes: usize,
    ) -> Result<RecoveredLog, OpenLogError> {
        let purged = self.state.purged;
        let known_from = purged.map_or(self.base, |purged| purged.index + 1);
        let oldest_is_first = segment.header.segment == 1 || self.segments.contains_key(&1);
        if self.base != known_from || (purged.is_none() && !oldest_is_first) {
            return Err(segment.corrupt(
                0,
                format!(
                    "entries {known_from} to {} are missing: their segments are gone",
                    self.base.wrapping_sub(1)
                ),
            ));
        }
        let end = seal(segment, &end, self.state.last)
            .map_err(|source| OpenLogError::Io { folder: segment.path.clone(), source })?;
        let mut index = LogIndex::new(self.base, self.places, cache_bytes);
        index.vote = self.state.vote.map(Into::into);
        index.committed = self.state.committed.map(Into::into);
        index.purged = purged.map(Into::into);
        index.segments = self.segments;
        let current = ActiveSegment {
            number: segment.header.segment,
            file: segment.file.clone(),
            capacity: segment.header.capacity,
            end: end.offset,
            group: end.group.wrapping_add(1).max(1),
        };
        Ok(RecoveredLog { index, current, state: self.state })
    }
}

/// Compares whole pages, because most of the last segment is usually blank.
fn is_blank(bytes: &[u8]) -> bool {
    static PAGE: [u8; 4096] = [0; _];
    bytes.chunks(PAGE.len()).all(|chunk| PAGE.starts_with(chunk))
}

/// Erases a torn tail and closes an open group, so that new records cannot be mistaken for part of the lost group.
fn seal(segment: &SegmentFile, end: &RecordsEnd, last: Option<LogPosition>) -> io::Result<RecordsEnd> {
    let rest = segment.at(end.offset);
    if !is_blank(rest)
        && let Some(torn) = rest.iter().rposition(|byte| *byte != 0)
    {
        tracing::warn!(
            file = %segment.path.display(),
            offset = end.offset,
            bytes = torn + 1,
            "truncated a torn write at the end of the Raft log; it was never acknowledged"
        );
        segment.file.write_all_at(&vec![0; torn + 1], end.offset)?;
        segment.file.sync_data()?;
    }
    if end.closed {
        return Ok(RecordsEnd { ..*end });
    }
    let mut group = RecordGroup::default();
    group.restart(end.group);
    // This record restates the current end of the log, so it is a no-op.
    group.push(RecordKind::Truncate, &last)?;
    let bytes = group.finish(true);
    if end.offset + bytes.len() as u64 > segment.header.capacity {
        // Another record does not fit, so the next one starts a new segment.
        return Ok(RecordsEnd { closed: true, ..*end });
    }
    segment.file.write_all_at(bytes, end.offset)?;
    segment.file.sync_data()?;
    Ok(RecordsEnd { offset: end.offset + bytes.len() as u64, group: end.group, closed: true })
}
