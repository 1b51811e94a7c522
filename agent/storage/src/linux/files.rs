//! Files and directories that are either complete or absent after a power loss.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde::{Serialize, de::DeserializeOwned};

const SECTOR: usize = 512;

pub fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

pub fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    replace(path, &serde_json::to_vec(value)?)
}

/// Also works on a full file system, which must not prevent a failover. There it relies on the disk writing a sector
/// completely or not at all.
pub fn write_sector(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let mut bytes = serde_json::to_vec(value)?;
    bytes.resize(bytes.len().max(SECTOR), b' ');
    match replace(path, &bytes) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull && bytes.len() == SECTOR => {
            let mut file = File::options().write(true).open(path)?;
            file.write_all(&bytes)?;
            file.sync_data()
        }
        result => result,
    }
}

fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(&temporary, path)
}

pub fn remove_directory(path: &str) -> io::Result<()> {
    if Path::new(path).try_exists()? { fs::remove_dir_all(path) } else { Ok(()) }
}

pub fn recreate_directory(path: &str) -> io::Result<()> {
    remove_directory(path)?;
    // The image in it contains every file of the volume, whatever its permissions.
    DirBuilder::new().mode(0o700).create(path)
}

/// Fails if `target` already has files.
pub fn commit_directory(staging: &str, target: &str) -> io::Result<()> {
    for file in fs::read_dir(staging)? {
        File::open(file?.path())?.sync_all()?;
    }
    File::open(staging)?.sync_all()?;
    rename(Path::new(staging), Path::new(target))
}

pub fn commit_file(staging: &str, target: &str) -> io::Result<()> {
    File::open(staging)?.sync_all()?;
    rename(Path::new(staging), Path::new(target))
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}
