//! The content of an archived log: gzip-compressed text, which `zgrep` can read without Skein.
//!
//! The first line is the name of the node. Every other line has 13 digits of Unix milliseconds, `|` for stdout or `!`
//! for stderr, and the bytes that the container wrote. A line on stderr that starts with [`GAP`] stands for missing ones.

use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write};

use bytes::Bytes;
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use skein_common::Timestamp;

use super::search::{LineReader, Scan};
use crate::runtime::LogLine;

pub(super) const GAP: &str = "[skein] some lines were not archived: ";
const TIME_DIGITS: usize = 13;
const LATEST_MS: u64 = 9_999_999_999_999;
const BUFFER: usize = 32 << 10;
/// Twice the length at which the runtime splits lines. Only a corrupt file reaches it.
const MAX_RECORD: u64 = 128 << 10;
/// Higher levels take several times as long, while the removal of the container waits.
const LEVEL: u32 = 2;

pub(super) struct ArchiveWriter<W: Write> {
    output: BufWriter<GzEncoder<W>>,
    /// The times of the earliest and the latest line.
    pub(super) range: Option<(Timestamp, Timestamp)>,
}

impl<W: Write> ArchiveWriter<W> {
    pub(super) fn new(file: W, node: &str) -> io::Result<Self> {
        let mut output = BufWriter::with_capacity(BUFFER, GzEncoder::new(file, Compression::new(LEVEL)));
        writeln!(output, "{node}")?;
        Ok(Self { output, range: None })
    }

    pub(super) fn write(&mut self, LogLine { stderr, at, line }: &LogLine) -> io::Result<()> {
        let (first, last) = self.range.unwrap_or((*at, *at));
        self.range = Some((first.min(*at), last.max(*at)));
        let (time, stream) = (at.unix_ms().min(LATEST_MS), if *stderr { '!' } else { '|' });
        write!(self.output, "{time:0TIME_DIGITS$}{stream}")?;
        self.output.write_all(line)?;
        self.output.write_all(b"\n")
    }

    pub(super) fn finish(self) -> io::Result<W> {
        self.output.into_inner()?.finish()
    }
}

pub(super) struct ArchiveReader<R> {
    input: BufReader<GzDecoder<R>>,
    record: Vec<u8>,
    node: String,
    /// The latest gap in the searched times, and the number of matches after it.
    gap: Option<(String, u32)>,
}

fn corrupt() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the archived log is corrupt")
}

fn parse_record(record: &[u8]) -> Option<LogLine> {
    let (time, [stream, text @ ..]) = record.split_at_checked(TIME_DIGITS)? else { return None };
    let at = Timestamp::from_unix_ms(str::from_utf8(time).ok()?.parse().ok()?);
    Some(LogLine { stderr: *stream == b'!', at, line: Bytes::copy_from_slice(text) })
}

impl<R: Read> ArchiveReader<R> {
    pub(super) fn new(file: R) -> io::Result<Self> {
        let input = BufReader::with_capacity(BUFFER, GzDecoder::new(file));
        let mut this = Self { input, record: Vec::new(), node: String::new(), gap: None };
        this.node = String::from_utf8_lossy(this.next_record()?.ok_or_else(corrupt)?).into_owned();
        Ok(this)
    }

    /// Returns about one buffer of lines; none at the end of the file.
    pub(super) fn next_lines(&mut self) -> io::Result<Vec<LogLine>> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        while bytes < BUFFER
            && let Some(record) = self.next_record()?
        {
            bytes += record.len();
            lines.push(parse_record(record).ok_or_else(corrupt)?);
        }
        Ok(lines)
    }

    fn next_record(&mut self) -> io::Result<Option<&[u8]>> {
        self.record.clear();
        if self.input.by_ref().take(MAX_RECORD).read_until(b'\n', &mut self.record)? == 0 {
            return Ok(None);
        }
        self.record.strip_suffix(b"\n").map(Some).ok_or_else(corrupt)
    }
}

impl<R: Read> LineReader for ArchiveReader<R> {
    fn node(&self) -> &str {
        &self.node
    }

    /// Fails after the last match if the search might have found more in a gap.
    fn next_match(&mut self, scan: &mut Scan) -> io::Result<Option<LogLine>> {
        let mut gap = self.gap.take();
        while let Some(record) = self.next_record()?
            && scan.advance(record.len())
        {
            let text = record.get(TIME_DIGITS + 1..).ok_or_else(corrupt)?;
            let (is_gap, matches) = (text.starts_with(GAP.as_bytes()), scan.filter.pattern.matches(text));
            if !is_gap && !matches && gap.is_none() {
                continue;
            }
            let line = parse_record(record).ok_or_else(corrupt)?;
            if is_gap && line.stderr && line.at < scan.filter.times.end {
                gap = Some((String::from_utf8_lossy(&line.line[GAP.len()..]).into_owned(), 0));
            } else if line.at < scan.filter.times.start {
                gap = None;
            }
            if matches && scan.filter.times.contains(&line.at) {
                self.gap = gap.map(|(reason, later)| (reason, later.saturating_add(u32::from(!is_gap))));
                return Ok(Some(line));
            }
        }
        match gap.filter(|(_, later)| scan.filter.tail.is_none_or(|tail| *later < tail)) {
            Some((reason, _)) => Err(io::Error::other(format!("some lines were not archived: {reason}"))),
            None => Ok(None),
        }
    }
}
