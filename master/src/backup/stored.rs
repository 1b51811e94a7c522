//! Lists the backups in a directory or bucket, and determines which are no longer needed.
//!
//! Invariant: a file's header is authoritative, not its name. Only scheduled backups of the same cluster are ever
//! deleted.

use std::{
    io::{Read, Seek},
    time::Duration,
};

use skein_common::{ClusterId, Timestamp};
use skein_master_backup::{BackupError, Header, file, retention};
use skein_master_state::invariant;
use skein_security::ClusterKey;

/// How far the clocks of successive leaders may differ.
const CLOCK_TOLERANCE: Duration = Duration::from_mins(10);

/// A backup in a directory or bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup {
    /// Its file name in the directory or under the prefix.
    pub file: String,
    pub bytes: u64,
    pub header: Header,
}

impl StoredBackup {
    /// Whether this is a scheduled backup of `cluster`.
    #[must_use]
    pub fn is_scheduled_for(&self, cluster: Option<ClusterId>) -> bool {
        self.header.scheduled && self.header.cluster == cluster
    }

    /// A backup from the future was taken while a clock was wrong, so it neither is the latest nor displaces others.
    pub(super) fn counts_for(&self, cluster: Option<ClusterId>, now: Timestamp) -> bool {
        self.is_scheduled_for(cluster) && self.header.created_at.since(now) <= CLOCK_TOLERANCE
    }
}

pub(super) fn newest_first(mut found: Vec<StoredBackup>) -> Vec<StoredBackup> {
    found.sort_by(|a, b| b.header.created_at.cmp(&a.header.created_at).then_with(|| a.file.cmp(&b.file)));
    found
}

/// Returns the scheduled backups of this cluster that are no longer needed.
pub(super) fn expired(
    mut stored: Vec<StoredBackup>,
    cluster: Option<ClusterId>,
    now: Timestamp,
) -> Vec<StoredBackup> {
    stored.retain(|one| one.counts_for(cluster, now));
    let expired = retention::expired(stored.iter().map(|one| one.header.created_at));
    stored.retain(|one| expired.contains(&one.header.created_at));
    stored
}

/// Reads a whole backup, and returns the number of invariants that its state violates.
pub(super) fn verify(input: impl Read + Seek, key: Option<&ClusterKey>) -> Result<usize, BackupError> {
    let (_, state) = file::read(input, key)?;
    Ok(invariant::check(&state).len())
}
