//! Lists the backups in a directory or bucket, and determines which are no longer needed.
//!
//! Invariant: a file's header is authoritative, not its name. Only scheduled backups of the same cluster, and since
//! its last restore, are ever deleted.

use std::{
    io::{Read, Seek},
    time::Duration,
};

use skein_master_backup::{BackupError, Header, file, retention};
use skein_master_state::invariant;
use skein_security::ClusterKey;

/// How far the clocks of successive leaders may differ.
const CLOCK_TOLERANCE: Duration = Duration::from_mins(10);

/// An election increments the term, whereas a restore continues from a value that grows by 50,000 per second. A larger
/// difference between two terms therefore means that a restore separates them.
const MAX_ELECTIONS: u64 = 1 << 20;

/// A backup in a directory or bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup {
    /// Its file name in the directory or under the prefix.
    pub file: String,
    pub bytes: u64,
    pub header: Header,
}

impl StoredBackup {
    /// Whether this is an earlier scheduled backup of the cluster that would write `current` now. A rehearsed rebuild
    /// has the original's ID, but neither may prune the other's backups. A backup from the future was taken while a
    /// clock was wrong, so it neither is the latest nor displaces others.
    pub(super) fn counts_for(&self, current: &Header) -> bool {
        let Header { scheduled, cluster, term, created_at, .. } = self.header;
        scheduled
            && cluster == current.cluster
            && term.abs_diff(current.term) < MAX_ELECTIONS
            && created_at.since(current.created_at) <= CLOCK_TOLERANCE
    }
}

pub(super) fn newest_first(mut found: Vec<StoredBackup>) -> Vec<StoredBackup> {
    found.sort_by(|a, b| b.header.created_at.cmp(&a.header.created_at).then_with(|| a.file.cmp(&b.file)));
    found
}

/// Returns the scheduled backups of this cluster that are no longer needed.
pub(super) fn expired(mut stored: Vec<StoredBackup>, latest: &Header) -> Vec<StoredBackup> {
    stored.retain(|one| one.counts_for(latest));
    let expired = retention::expired(stored.iter().map(|one| one.header.created_at));
    stored.retain(|one| expired.contains(&one.header.created_at));
    stored
}

/// Reads a whole backup, and returns the number of invariants that its state violates.
pub(super) fn verify(input: impl Read + Seek, key: Option<&ClusterKey>) -> Result<usize, BackupError> {
    let (_, state) = file::read(input, key)?;
    Ok(invariant::check(&state).len())
}
