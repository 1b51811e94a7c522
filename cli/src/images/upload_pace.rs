//! Adapts an upload to its link: how many chunks are in flight, and whether they are compressed.
//!
//! Invariant: a fast link gets no compression, which would be slower than the link. A very slow one gets one chunk at a
//! time, because chunks that share it could time out.

use std::{io::Write as _, time::Duration};

use flate2::{Compression, write::DeflateEncoder};

/// A master's HTTP/2 window for a connection has room for this many calls.
const MAX_IN_FLIGHT: u32 = 4;
/// With slower chunks, round trips are a small part of the time.
const SLOW_CHUNK: Duration = Duration::from_secs(3);
/// In bytes per second: less than half of what one core compresses.
const SLOW_LINK: f64 = 10e6;
/// The time of a smaller chunk says little about the link.
const MIN_MEASURED_BYTES: usize = 256 << 10;
/// Only uncompressed chunks measure the link, so one is sent after this many compressed ones.
const MEASURE_AFTER: u32 = 31;
const SAMPLE_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct UploadPace {
    in_flight: u32,
    limit: u32,
    /// How many more chunks are compressed.
    to_compress: u32,
}

/// How a chunk was sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct SentChunk {
    pub is_compressed: bool,
    bytes: usize,
    in_flight: u32,
}

/// The containerd image store exports compressed layers.
fn is_compressible(data: &[u8]) -> bool {
    let sample = &data[data.len().saturating_sub(SAMPLE_BYTES) / 2..][..data.len().min(SAMPLE_BYTES)];
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    let compressed = encoder.write_all(sample).and_then(|()| encoder.finish());
    compressed.is_ok_and(|compressed| compressed.len() * 10 < sample.len() * 9)
}

impl UploadPace {
    pub const fn new() -> Self {
        Self { in_flight: 1, limit: MAX_IN_FLIGHT, to_compress: 0 }
    }

    pub const fn in_flight(&self) -> usize {
        self.in_flight as usize
    }

    pub fn start(&mut self, data: &[u8]) -> SentChunk {
        let is_compressed = self.to_compress > 0 && is_compressible(data);
        self.to_compress -= u32::from(is_compressed);
        SentChunk { is_compressed, bytes: data.len(), in_flight: self.in_flight }
    }

    pub fn finish(&mut self, chunk: SentChunk, elapsed: Duration) {
        if elapsed > SLOW_CHUNK {
            self.in_flight = (self.in_flight - 1).max(1);
        } else if chunk.bytes >= MIN_MEASURED_BYTES {
            self.in_flight = (self.in_flight + 1).min(self.limit);
        }
        if !chunk.is_compressed && chunk.bytes >= MIN_MEASURED_BYTES {
            let is_slow = chunk.bytes as f64 * f64::from(chunk.in_flight) < SLOW_LINK * elapsed.as_secs_f64();
            self.to_compress = if is_slow { MEASURE_AFTER } else { 0 };
        }
    }

    /// An agent ignores a chunk that has waited too long for its predecessor.
    pub fn chunk_was_ignored(&mut self) {
        self.limit = (self.limit - 1).max(1);
        self.in_flight = self.in_flight.min(self.limit);
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// Returns how many of 64 chunks were compressed, and how many are in flight at the end.
    fn upload(pace: &mut UploadPace, data: &[u8], millis_per_chunk: u64) -> (usize, usize) {
        let mut compressed = 0;
        for _ in 0..64 {
            let chunk = pace.start(data);
            compressed += usize::from(chunk.is_compressed);
            pace.finish(chunk, Duration::from_millis(millis_per_chunk) * chunk.in_flight);
        }
        (compressed, pace.in_flight())
    }

    #[test]
    fn the_link_and_the_content_decide_the_pace() {
        let (text, mut random) = (vec![b'a'; MIN_MEASURED_BYTES], vec![0; MIN_MEASURED_BYTES]);
        StdRng::seed_from_u64(1).fill(&mut random[..]);
        assert_eq!(upload(&mut UploadPace::new(), &text, 2), (0, 4));
        assert_eq!(upload(&mut UploadPace::new(), &random, 100), (0, 4));
        let mut pace = UploadPace::new();
        assert_eq!(upload(&mut pace, &text, 100), (62, 4));
        assert_eq!(upload(&mut pace, &text, 10_000), (62, 1));
        assert_eq!(upload(&mut pace, &text, 2), (0, 4));
        (0..5).for_each(|_| pace.chunk_was_ignored());
        assert_eq!(upload(&mut pace, &text, 2), (0, 1));
    }
}
