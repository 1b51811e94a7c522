//! The `.proto` files that code is generated from. The build script of `skein-proto` also uses this file.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Skein's own API, and the protocols of other projects.
pub const FOLDERS: [&str; 2] = ["skein/v1", "external"];
/// The file in `generated` that holds the [`checksum`] of its sources.
pub const CHECKSUM_FILE: &str = "sources.sum";

/// The `.proto` files in a directory, sorted.
pub fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    Ok(files)
}

/// FNV-1a of all sources under `root`, whichever line endings they were checked out with.
pub fn checksum(root: &Path) -> io::Result<String> {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for folder in FOLDERS {
        for file in files(&root.join(folder))? {
            for byte in fs::read(file)?.into_iter().filter(|byte| *byte != b'\r') {
                hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
            }
        }
    }
    Ok(format!("{hash:016x}"))
}
