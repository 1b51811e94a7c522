//! The file format of a block: an index, followed by pages that are compressed and checksummed separately.
//!
//! Invariant: all series of a metric are in one page, so a query reads a small part of each file. Corruption is reported
//! as `InvalidData`. An incompatible format needs new file extensions, because masters delete what they cannot read.

use std::{
    io::{self, Read, Seek, Write as _},
    mem,
    time::Duration,
};

use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use prost::Message;
use skein_common::Timestamp;
use skein_master_metrics::frames::{Frame, StoredSeries};
use skein_os::durable_file::FileFormat;

const FORMAT: FileFormat = FileFormat { mark: *b"SKEINMTR", version: 1 };
/// A page takes no further metric once it has this size, before compression.
const PAGE_BYTES: usize = 16 << 10;

#[derive(Clone, PartialEq, Message)]
struct Index {
    #[prost(message, repeated, tag = "1")]
    pages: Vec<IndexEntry>,
}

#[derive(Clone, PartialEq, Message)]
struct IndexEntry {
    #[prost(string, repeated, tag = "1")]
    metrics: Vec<String>,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

/// One series. A page is a sequence of length-delimited rows.
#[derive(Clone, PartialEq, Message)]
struct Row {
    #[prost(string, tag = "1")]
    name: String,
    /// Names and values alternate.
    #[prost(string, repeated, tag = "2")]
    labels: Vec<String>,
    /// Milliseconds since the previous frame, or since 1970.
    #[prost(uint64, repeated, tag = "3")]
    intervals: Vec<u64>,
    #[prost(double, repeated, tag = "4")]
    means: Vec<f64>,
    /// Empty if they equal the means.
    #[prost(double, repeated, tag = "5")]
    peaks: Vec<f64>,
    /// Milliseconds from the first to the last sample of each summary. Version 0.4 neither writes nor reads them.
    #[prost(uint64, repeated, tag = "6")]
    spans: Vec<u64>,
}

impl From<StoredSeries> for Row {
    fn from(StoredSeries { name, labels, frames }: StoredSeries) -> Self {
        let mut previous = 0;
        let interval = |frame: &Frame| {
            frame.at.unix_ms().saturating_sub(mem::replace(&mut previous, frame.at.unix_ms()))
        };
        let (means, peaks): (Vec<_>, Vec<_>) = frames.iter().map(|frame| (frame.mean, frame.peak)).unzip();
        Self {
            name,
            labels: labels.iter().flat_map(|(name, value)| [name.to_owned(), value.to_owned()]).collect(),
            intervals: frames.iter().map(interval).collect(),
            peaks: if peaks == means { Vec::new() } else { peaks },
            means,
            spans: frames.iter().map_while(|frame| frame.span?.as_millis().try_into().ok()).collect(),
        }
    }
}

impl From<Row> for StoredSeries {
    fn from(Row { name, labels, intervals, means, peaks, spans }: Row) -> Self {
        let mut spans = spans.into_iter().map(Duration::from_millis);
        let (mut at, mut peaks, mut labels) = (Timestamp::default(), peaks.into_iter(), labels.into_iter());
        let frames = intervals.into_iter().zip(means).map(|(interval, mean)| {
            at = at + Duration::from_millis(interval);
            Frame { at, span: spans.next(), mean, peak: peaks.next().unwrap_or(mean) }
        });
        Self {
            name,
            labels: std::iter::from_fn(|| labels.next().zip(labels.next())).collect(),
            frames: frames.collect(),
        }
    }
}

/// Encodes series that are grouped by name. Only one page at a time is uncompressed in memory.
pub(super) fn encode(series: impl Iterator<Item = StoredSeries>) -> io::Result<Vec<u8>> {
    let (mut index, mut pages, mut series) = (Index::default(), Vec::new(), series.peekable());
    let mut compressor = DeflateEncoder::new(Vec::new(), Compression::fast());
    while series.peek().is_some() {
        let (mut metrics, mut rows) = (Vec::new(), Vec::new());
        while let Some(one) =
            series.next_if(|next| rows.len() < PAGE_BYTES || metrics.last() == Some(&next.name))
        {
            if metrics.last() != Some(&one.name) {
                metrics.push(one.name.clone());
            }
            Row::from(one).encode_length_delimited(&mut rows)?;
        }
        compressor.write_all(&rows)?;
        let page = FORMAT.encode(&compressor.reset(Vec::new())?);
        index.pages.push(IndexEntry { metrics, bytes: page.len() as u64 });
        pages.extend(page);
    }
    let index = FORMAT.encode(&index.encode_to_vec());
    Ok([&(index.len() as u64).to_le_bytes()[..], &index, &pages].concat())
}

fn corrupt(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn read_bytes(file: &mut impl Read, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_section(file: &mut impl Read, length: u64) -> io::Result<Vec<u8>> {
    Ok(FORMAT.decode(&read_bytes(file, length)?).map_err(corrupt)?.to_vec())
}

fn read_index(file: &mut impl Read) -> io::Result<Index> {
    let length = u64::from_le_bytes(read_bytes(file, 8)?.as_slice().try_into().map_err(corrupt)?);
    Index::decode(read_section(file, length)?.as_slice()).map_err(corrupt)
}

/// Verifies all checksums.
pub(super) fn verify(mut file: &[u8]) -> io::Result<()> {
    read_index(&mut file)?.pages.iter().try_for_each(|page| read_section(&mut file, page.bytes).map(drop))
}

/// Reads the series of the wanted metrics.
pub(super) fn decode(
    mut file: impl Read + Seek,
    wanted: &dyn Fn(&str) -> bool,
) -> io::Result<Vec<StoredSeries>> {
    let mut found = Vec::new();
    for page in read_index(&mut file)?.pages {
        if !page.metrics.iter().any(|name| wanted(name)) {
            file.seek_relative(page.bytes.try_into().map_err(corrupt)?)?;
            continue;
        }
        let mut rows = Vec::new();
        DeflateDecoder::new(read_section(&mut file, page.bytes)?.as_slice())
            .read_to_end(&mut rows)
            .map_err(corrupt)?;
        let mut rest = rows.as_slice();
        while !rest.is_empty() {
            let row = Row::decode_length_delimited(&mut rest).map_err(corrupt)?;
            found.extend(wanted(&row.name).then(|| StoredSeries::from(row)));
        }
    }
    Ok(found)
}
