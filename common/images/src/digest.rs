//! Reads and hashes a range of a file, one chunk at a time.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt as _};

use ring::digest::{Context, SHA256, digest};
use skein_common::image::{BlobDigest, CHUNK_BYTES};

/// Reads the first chunk of the range.
pub fn read_chunk(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let left = usize::try_from(range.end.saturating_sub(range.start)).unwrap_or(CHUNK_BYTES);
    let mut chunk = vec![0; left.min(CHUNK_BYTES)];
    file.read_exact_at(&mut chunk, range.start)?;
    Ok(chunk)
}

pub fn digest_of_bytes(bytes: &[u8]) -> io::Result<BlobDigest> {
    digest(&SHA256, bytes).as_ref().try_into().map(BlobDigest::from_hash).map_err(io::Error::other)
}

pub fn digest_of(file: &File, range: Range<u64>) -> io::Result<BlobDigest> {
    let mut hash = Context::new(&SHA256);
    for start in range.clone().step_by(CHUNK_BYTES) {
        hash.update(&read_chunk(file, start..range.end)?);
    }
    hash.finish().as_ref().try_into().map(BlobDigest::from_hash).map_err(io::Error::other)
}
