//! Temporary data directories for masters and agents that run in a test's process. `master/tests` also uses this file.

use std::{env, io};

use rustix::fs::statvfs;
use tempfile::TempDir;

const MEMORY: &str = "/dev/shm";
/// A container has only 64 MB of shared memory, and masters reject writes on a nearly full disk.
const MIN_FREE_BYTES: u64 = 2 << 30;

/// Prefers memory: on a busy disk, one fsync can take longer than the periods that tests observe.
pub fn create() -> io::Result<TempDir> {
    let has_capacity =
        statvfs(MEMORY).is_ok_and(|memory| memory.f_bavail * memory.f_frsize >= MIN_FREE_BYTES);
    let parent = if has_capacity { MEMORY.into() } else { env::temp_dir() };
    tempfile::Builder::new().prefix("skein-it-").tempdir_in(parent)
}
