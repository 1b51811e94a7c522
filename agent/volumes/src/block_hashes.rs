//! Finds the blocks in which a file differs from a copy, without reading that copy or the file's holes.
//!
//! Invariant: the hashes describe the copy, provided that the caller writes every block that it is given.

use std::{fs::File, io, mem, os::unix::fs::FileExt as _};

use rustix::fs::{Advice, fadvise};

use crate::holes::{is_sparse, next_data};

/// The unit of reading. It fits in a core's cache, and is a multiple of every block size.
const CHUNK: usize = 256 << 10;
/// Stands for a block that matches nothing.
const UNKNOWN: BlockHash = [0; 16];

/// 128 bits of BLAKE3. A weaker hash would let a user of the application craft a change that is not copied.
type BlockHash = [u8; 16];

/// The blocks with their offsets, in order. All others are zeros, which is what a new copy consists of.
#[derive(Debug, Default)]
pub(crate) struct BlockHashes<const BLOCK: usize>(Vec<(u64, BlockHash)>);

impl<const BLOCK: usize> BlockHashes<BLOCK> {
    /// Passes `write` each changed block among the file's first `size` bytes, with its offset, and `advance` the progress
    /// in bytes. It ends early if the file has shrunk. After an error, the copy must be discarded.
    pub(crate) fn update(
        &mut self,
        file: &File,
        size: u64,
        mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
        advance: impl Fn(u64),
    ) -> io::Result<()> {
        let is_sparse = is_sparse(file);
        // This only affects the speed.
        let _ = fadvise(file, 0, None, Advice::Sequential);
        let mut buffer = vec![0; usize::try_from(size).unwrap_or(CHUNK).min(CHUNK)];
        let (mut earlier, mut done) = (mem::take(&mut self.0).into_iter().peekable(), 0);
        while done < size {
            // Only a hole in both the file and the copy is skipped.
            let in_file = if is_sparse { next_data(file, done) } else { done };
            let data = in_file.min(earlier.peek().map_or(size, |(offset, _)| *offset));
            if data >= size {
                break;
            }
            let start = data - data % CHUNK as u64;
            let chunk = &mut buffer[..usize::try_from(size - start).unwrap_or(CHUNK).min(CHUNK)];
            match file.read_exact_at(chunk, start) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                read => read?,
            }
            for (offset, block) in (start..).step_by(BLOCK).zip(chunk.chunks(BLOCK)) {
                let known = earlier.next_if(|(at, _)| *at == offset).map(|(_, hash)| hash);
                // The copy may have other bytes after a short block.
                let is_zeros =
                    block == &[0; BLOCK][..block.len()] && (known.is_none() || block.len() == BLOCK);
                let hash = (!is_zeros).then(|| hash(block));
                if hash != known {
                    write(offset, block)?;
                }
                self.0.extend(hash.map(|hash| (offset, hash)));
            }
            let end = start + chunk.len() as u64;
            advance(end - mem::replace(&mut done, end));
        }
        advance(size - done);
        self.0.extend(earlier);
        self.0.shrink_to_fit();
        Ok(())
    }

    /// Follows a copy that was cut off at this size.
    pub(crate) fn truncate(&mut self, size: u64) {
        self.0.retain(|(offset, _)| *offset < size);
        if let Some((_, hash)) = self.0.last_mut().filter(|(offset, _)| *offset + BLOCK as u64 > size) {
            *hash = UNKNOWN;
        }
    }
}

fn hash(block: &[u8]) -> BlockHash {
    let mut hash = BlockHash::default();
    blake3::Hasher::new().update(block).finalize_xof().fill(&mut hash);
    hash
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn holes_take_neither_steps_nor_memory() {
        const SIZE: u64 = 200 << 30;
        let (file, steps) = (tempfile::tempfile().unwrap(), std::cell::Cell::new(0));
        file.write_all_at(b"end", SIZE - 3).unwrap();
        let mut hashes = BlockHashes::<{ 16 << 10 }>::default();
        hashes.update(&file, SIZE, |_, _| Ok(()), |_| steps.set(steps.get() + 1)).unwrap();
        assert!(steps.get() < 100 && hashes.0.len() == 1, "{steps:?}");
    }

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
