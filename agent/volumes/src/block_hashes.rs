//! Finds the blocks in which a file differs from a copy, without reading that copy or the file's holes.
//!
//! Invariant: the hashes describe the copy, provided that the caller writes every block that it is given.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
};

use rustix::{
    fs::{Advice, SeekFrom, fadvise, seek},
    io::Errno,
};

/// The unit of reading. It fits in a core's cache, and is a multiple of every block size.
const CHUNK: usize = 256 << 10;
/// Stands for a whole block of zeros, which is what a new copy consists of.
const ZEROS: BlockHash = 0;
/// Stands for a block that matches nothing.
const UNKNOWN: BlockHash = 1;

/// 128 bits of BLAKE3. A weaker hash would let a user of the application craft a change that is not copied.
type BlockHash = u128;

#[derive(Debug, Default)]
pub(crate) struct BlockHashes<const BLOCK: usize>(Vec<BlockHash>);

impl<const BLOCK: usize> BlockHashes<BLOCK> {
    /// Passes `write` each changed block among the file's first `size` bytes, with its offset, and `advance` the progress
    /// in bytes. It ends early if the file has shrunk.
    pub(crate) fn update(
        &mut self,
        file: &File,
        size: u64,
        mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
        advance: impl Fn(u64),
    ) -> io::Result<()> {
        let is_sparse = file.metadata()?.blocks() * 512 < size;
        // This only affects the speed.
        let _ = fadvise(file, 0, None, Advice::Sequential);
        let mut buffer = vec![0; usize::try_from(size).unwrap_or(CHUNK).min(CHUNK)];
        for offset in (0..size).step_by(CHUNK) {
            let length = usize::try_from(size - offset).unwrap_or(CHUNK).min(CHUNK);
            let (chunk, first) = (&mut buffer[..length], Self::index(offset));
            advance(length as u64);
            if is_sparse && is_hole(file, offset, length) {
                if self.0.iter().skip(first).take(CHUNK / BLOCK).all(|hash| *hash == ZEROS) {
                    continue;
                }
                chunk.fill(0);
            } else {
                match file.read_exact_at(chunk, offset) {
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                    read => read?,
                }
            }
            for (index, block) in (first..).zip(chunk.chunks(BLOCK)) {
                if self.replace(index, block) {
                    write(index as u64 * BLOCK as u64, block)?;
                }
            }
        }
        Ok(())
    }

    /// Follows a copy that was cut off at this size.
    pub(crate) fn truncate(&mut self, size: u64) {
        let whole = Self::index(size);
        self.0.truncate(whole + 1);
        if let Some(last) = self.0.get_mut(whole) {
            *last = if size.is_multiple_of(BLOCK as u64) { ZEROS } else { UNKNOWN };
        }
    }

    fn index(offset: u64) -> usize {
        usize::try_from(offset / BLOCK as u64).unwrap_or(usize::MAX)
    }

    /// Returns whether the block has changed.
    fn replace(&mut self, index: usize, block: &[u8]) -> bool {
        let known = self.0.get(index).copied().unwrap_or(ZEROS);
        // The copy may have other bytes after a short block.
        let hash = if block == &[0; BLOCK][..block.len()] && (known == ZEROS || block.len() == BLOCK) {
            ZEROS
        } else {
            let mut hash = [0; size_of::<BlockHash>()];
            blake3::Hasher::new().update(block).finalize_xof().fill(&mut hash);
            BlockHash::from_le_bytes(hash)
        };
        if hash != known {
            self.0.resize(self.0.len().max(index + 1), ZEROS);
            self.0[index] = hash;
        }
        hash != known
    }
}

fn is_hole(file: &File, offset: u64, length: usize) -> bool {
    match seek(file, SeekFrom::Data(offset)) {
        Ok(data) => data >= offset + length as u64,
        Err(error) => error == Errno::NXIO,
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// A move cuts its copy off, whereas a staging copy keeps the bytes after the end.
    #[test]
    fn a_copy_follows_writes_holes_and_changes_of_size() {
        const MOST: usize = 4 * CHUNK;
        for seed in 0..20 {
            let (mut random, is_cut_off) = (StdRng::seed_from_u64(seed), seed % 2 == 0);
            let (file, mut copy) = (tempfile::tempfile().unwrap(), vec![0; MOST]);
            let (mut hashes, mut previous) = (BlockHashes::<{ 64 << 10 }>::default(), 0);
            for _ in 0..15 {
                for _ in 0..random.random_range(1..4) {
                    let (at, byte) = (random.random_range(0..MOST), random.random_range(0..2));
                    let bytes = vec![byte; random.random_range(0..=CHUNK.min(MOST - at))];
                    match random.random() {
                        true => file.set_len(at as u64).unwrap(),
                        false => file.write_all_at(&bytes, at as u64).unwrap(),
                    }
                }
                let mut content = vec![0; usize::try_from(file.metadata().unwrap().len()).unwrap()];
                file.read_exact_at(&mut content, 0).unwrap();
                let size = content.len() as u64;
                if is_cut_off && size < std::mem::replace(&mut previous, size) {
                    copy[content.len()..].fill(0);
                    hashes.truncate(size);
                }
                let write = |offset, block: &[u8]| {
                    copy[usize::try_from(offset).unwrap()..][..block.len()].copy_from_slice(block);
                    Ok(())
                };
                hashes.update(&file, size, write, drop).unwrap();
                assert!(copy.starts_with(&content), "seed {seed}");
                hashes.update(&file, size, |offset, _| panic!("seed {seed}: {offset} again"), drop).unwrap();
            }
        }
    }
}
