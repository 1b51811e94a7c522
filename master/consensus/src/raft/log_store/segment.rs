//! The layout of log files. A segment consists of a header sector followed by records.
//!
//! Invariant: a segment file is zero-filled to its full size before its first record is written. An fdatasync therefore
//! never has to commit metadata, and a shorter file always indicates corruption. Every record ends with a nonzero byte,
//! so a sector that never reached the disk is detectable.
//!
//! See `recovery.rs` for the valid sequences of records and `writer.rs` for when they are written.
//!
//! ```text
//! header, 512 bytes:  "SKEINLOG" | version u32 | checkpoint length u32 | CRC32C u32 | checkpoint
//! record, 8-aligned:  "SR" | kind u8 | flags u8 | length u32 | group u32 | CRC32C of these u32
//!                     | CRC32C of the rest u32 | payload | 0xA5
//! ```

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Instant,
};

use serde::{Deserialize, Serialize};

use crate::raft::codec::{LogPosition, StoredVote};

pub const MAGIC: [u8; 8] = *b"SKEINLOG";
pub const VERSION: u32 = 1;
/// The offset of the first record, and the unit in which a disk writes.
pub const SECTOR: u64 = 512;
const RECORD_MAGIC: [u8; 2] = *b"SR";
pub const RECORD_HEADER: usize = 20;
const END: u8 = 0xA5;
const ALIGN: usize = 8;
/// Chunk size for zero-filling a segment.
const PART: usize = 1 << 18;
/// The pause after each chunk, as a multiple of the time that the chunk took to write.
const PAUSE: u32 = 4;
/// The last record that one fdatasync covers.
const LAST_OF_GROUP: u8 = 1;

/// The kinds of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    Entry = 1,
    Vote = 2,
    /// Entries after a position (`Option<LogPosition>`) are invalid.
    Truncate = 3,
    /// Entries up to a position are no longer needed.
    Purge = 4,
    Committed = 5,
}

impl RecordKind {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Entry, Self::Vote, Self::Truncate, Self::Purge, Self::Committed]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

/// Everything from earlier segments that is still needed, so that those can be deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    pub segment: u64,
    pub capacity: u64,
    /// The offset at which the previous segment's records ended.
    pub previous_end: u64,
    pub vote: Option<StoredVote>,
    pub committed: Option<LogPosition>,
    pub purged: Option<LogPosition>,
    pub last: Option<LogPosition>,
}

impl Checkpoint {
    /// The header sector.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let body = skein_msgpack::to_vec(self).map_err(io::Error::other)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let mut sector = Vec::with_capacity(usize::try_from(SECTOR).unwrap_or(512));
        sector.extend_from_slice(&MAGIC);
        sector.extend_from_slice(&VERSION.to_le_bytes());
        sector.extend_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&sector), &body);
        sector.extend_from_slice(&crc.to_le_bytes());
        sector.extend_from_slice(&body);
        if sector.len() as u64 > SECTOR {
            return Err(io::Error::other("the segment's checkpoint exceeds a sector"));
        }
        sector.resize(usize::try_from(SECTOR).unwrap_or(512), 0);
        Ok(sector)
    }

    /// Decodes a header sector. The error describes why it is invalid.
    pub fn decode(sector: &[u8]) -> Result<Self, String> {
        if sector.len() < 20 || sector[..8] != MAGIC {
            return Err("the file is not a Skein log segment".to_owned());
        }
        let version = read_u32(sector, 8);
        if version != VERSION {
            return Err(format!("this build does not support segment format version {version}"));
        }
        let length = read_u32(sector, 12) as usize;
        let Some(body) = sector.get(20..20 + length) else {
            return Err("the segment header is corrupt".to_owned());
        };
        let crc = crc32c::crc32c_append(crc32c::crc32c(&sector[..16]), body);
        if crc != read_u32(sector, 16) {
            return Err("the segment header's checksum does not match".to_owned());
        }
        skein_msgpack::from_slice(body)
            .map_err(|error| format!("failed to decode the segment header: {error}"))
    }
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).and_then(|four| four.try_into().ok()).map_or(0, u32::from_le_bytes)
}

/// The size of a record with this payload.
#[must_use]
pub const fn record_size(payload: usize) -> usize {
    (RECORD_HEADER + payload + 1).next_multiple_of(ALIGN)
}

/// Records that are written together.
#[derive(Debug, Default)]
pub struct RecordGroup {
    bytes: Vec<u8>,
    /// Start, kind and payload length of the last record, whose header is not yet filled in,
    /// and of the one before.
    open: Option<(usize, RecordKind, usize)>,
    before: Option<(usize, RecordKind, usize)>,
    number: u32,
}

impl RecordGroup {
    pub fn restart(&mut self, number: u32) {
        self.bytes.clear();
        // Release most of the memory that a burst has needed.
        self.bytes.shrink_to(1 << 20);
        self.open = None;
        self.before = None;
        self.number = number;
    }

    #[must_use]
    pub const fn len(&self) -> usize {
        self.bytes.len()
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Adds a record. Returns its offset in the group and the length of its payload.
    pub fn push<T: Serialize>(&mut self, kind: RecordKind, payload: &T) -> io::Result<(usize, usize)> {
        self.before = self.open;
        self.close(0);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; RECORD_HEADER]);
        if let Err(error) = skein_msgpack::append(&mut self.bytes, payload) {
            self.bytes.truncate(start);
            return Err(io::Error::other(error));
        }
        let length = self.bytes.len() - start - RECORD_HEADER;
        self.bytes.push(END);
        self.bytes.resize(start + record_size(length), 0);
        self.open = Some((start, kind, length));
        Ok((start, length))
    }

    /// Removes the last record, which was added at `start`.
    pub fn take_back(&mut self, start: usize) {
        self.open = self.before.take();
        self.bytes.truncate(start);
    }

    /// Returns the bytes to write. `synced` indicates that an fdatasync follows.
    pub fn finish(&mut self, synced: bool) -> &[u8] {
        self.close(if synced { LAST_OF_GROUP } else { 0 });
        &self.bytes
    }

    fn close(&mut self, flags: u8) {
        let Some((start, kind, length)) = self.open.take() else { return };
        let length = u32::try_from(length).unwrap_or(u32::MAX);
        let record = &mut self.bytes[start..];
        record[..2].copy_from_slice(&RECORD_MAGIC);
        record[2] = kind as u8;
        record[3] = flags;
        record[4..8].copy_from_slice(&length.to_le_bytes());
        record[8..12].copy_from_slice(&self.number.to_le_bytes());
        let crc = crc32c::crc32c(&record[..12]);
        record[12..16].copy_from_slice(&crc.to_le_bytes());
        let crc = crc32c::crc32c(&record[RECORD_HEADER..=RECORD_HEADER + length as usize]);
        record[16..20].copy_from_slice(&crc.to_le_bytes());
    }
}

/// A record as stored in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentRecord<'a> {
    pub kind: RecordKind,
    pub last_of_group: bool,
    pub group: u32,
    pub payload: &'a [u8],
}

impl<'a> SegmentRecord<'a> {
    /// Parses the record that starts here; `None` if it is not complete.
    #[must_use]
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let header = bytes.get(..RECORD_HEADER)?;
        let length = Self::claimed_payload(bytes)?;
        let kind = RecordKind::from_byte(header[2])?;
        let body = bytes.get(RECORD_HEADER..RECORD_HEADER.checked_add(length)?.checked_add(1)?)?;
        let (end, payload) = body.split_last()?;
        if *end != END || read_u32(header, 16) != crc32c::crc32c(body) {
            return None;
        }
        Some(Self {
            kind,
            last_of_group: header[3] & LAST_OF_GROUP != 0,
            group: read_u32(header, 8),
            payload,
        })
    }

    /// The payload's length, if the header that starts here is complete.
    fn claimed_payload(bytes: &[u8]) -> Option<usize> {
        let header = bytes.get(..RECORD_HEADER)?;
        let whole = header[..2] == RECORD_MAGIC && read_u32(header, 12) == crc32c::crc32c(&header[..12]);
        whole.then(|| read_u32(header, 4) as usize)
    }

    /// The size of a record whose header is complete. Its payload may be incomplete.
    #[must_use]
    pub fn claimed_size(bytes: &[u8]) -> Option<usize> {
        Self::claimed_payload(bytes).map(record_size)
    }

    #[must_use]
    pub const fn size(&self) -> usize {
        record_size(self.payload.len())
    }
}

/// Path of a segment.
#[must_use]
pub fn path_of(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:020}.log"))
}

/// Number of the segment at a path; `None` for other files.
#[must_use]
pub fn number_of(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?.strip_suffix(".log")?;
    (name.len() == 20).then(|| name.parse().ok())?
}

/// Syncs a directory, so that changes to its entries are durable.
pub fn sync_directory(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// A file filled with zeros that will become a segment.
#[derive(Debug)]
pub struct PreallocatedSegment {
    pub file: File,
    pub path: PathBuf,
    pub capacity: u64,
}

/// Fills the file with zeros, so that a later fdatasync of a record commits no metadata. Writing 4 KiB took 182 µs,
/// compared with 361 µs where the space was only reserved, and 1,130 µs at the end of a growing file (ext4, a busy
/// machine, best of three medians). If the disk is full, the file is removed.
///
/// Until `is_urgent` is set, writing is throttled in favor of the log. Unpark the thread when setting it.
pub fn prepare(
    folder: &Path,
    number: u64,
    capacity: u64,
    is_urgent: &AtomicBool,
) -> io::Result<PreallocatedSegment> {
    let path = folder.join(format!("{number:020}.new"));
    let file = OpenOptions::new().create(true).truncate(true).read(true).write(true).open(&path)?;
    match fill(&file, capacity, is_urgent) {
        Ok(()) => Ok(PreallocatedSegment { file, path, capacity }),
        Err(error) => {
            let _ = std::fs::remove_file(path);
            Err(error)
        }
    }
}

/// An fdatasync of the log waits for all pending writes on the disk. Each chunk is therefore written and synced
/// separately, followed by a pause.
fn fill(file: &File, capacity: u64, is_urgent: &AtomicBool) -> io::Result<()> {
    let zeros = vec![0; PART];
    let mut at = 0;
    while at < capacity {
        let began = Instant::now();
        let part = usize::try_from(capacity - at).unwrap_or(PART).min(PART);
        file.write_all_at(&zeros[..part], at)?;
        at += part as u64;
        if at < capacity && !is_urgent.load(Ordering::Relaxed) {
            file.sync_data()?;
            thread::park_timeout(began.elapsed() * PAUSE);
        }
    }
    file.sync_all()
}

impl PreallocatedSegment {
    /// Writes the header and renames the file to its final name, durably.
    pub fn activate(self, folder: &Path, checkpoint: &Checkpoint) -> io::Result<(File, PathBuf)> {
        self.file.write_all_at(&checkpoint.encode()?, 0)?;
        self.file.sync_data()?;
        let path = path_of(folder, checkpoint.segment);
        std::fs::rename(&self.path, &path)?;
        sync_directory(folder)?;
        Ok((self.file, path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_only_the_last_is_flagged() {
        let mut group = RecordGroup::default();
        group.restart(7);
        for number in 0..3_u64 {
            group.push(RecordKind::Committed, &number).unwrap();
        }
        let bytes = group.finish(true).to_vec();
        let mut at = 0;
        for number in 0..3_u64 {
            let record = SegmentRecord::parse(&bytes[at..]).unwrap();
            assert_eq!((record.group, record.last_of_group), (7, number == 2));
            assert_eq!(skein_msgpack::from_slice::<u64>(record.payload).unwrap(), number);
            at += record.size();
        }
        assert_eq!(at, bytes.len());
    }

    #[test]
    fn every_bit_flip_in_a_record_is_detected() {
        let mut group = RecordGroup::default();
        group.restart(1);
        group.push(RecordKind::Vote, &StoredVote { term: 3, member: 9, committed: true }).unwrap();
        let bytes = group.finish(true).to_vec();
        let used = RECORD_HEADER + SegmentRecord::parse(&bytes).unwrap().payload.len() + 1;
        for bit in 0..used * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentRecord::parse(&damaged), None, "bit {bit}");
        }
    }

    #[test]
    fn checkpoint_round_trips_and_detects_corruption() {
        let checkpoint = Checkpoint {
            segment: 4,
            capacity: 1 << 24,
            previous_end: u64::MAX,
            vote: Some(StoredVote { term: u64::MAX, member: u64::MAX, committed: true }),
            committed: Some(LogPosition { term: u64::MAX, index: u64::MAX }),
            purged: Some(LogPosition { term: u64::MAX, index: u64::MAX }),
            last: Some(LogPosition { term: u64::MAX, index: u64::MAX }),
        };
        let sector = checkpoint.encode().unwrap();
        assert_eq!(sector.len(), 512);
        assert_eq!(Checkpoint::decode(&sector), Ok(checkpoint));
        let mut damaged = sector;
        damaged[40] ^= 1;
        assert!(Checkpoint::decode(&damaged).is_err());
    }
}
