//! Limits the size of this master's log in bytes. openraft snapshots and purges by entry count only, but entries range
//! from a hundred bytes to 16 MiB.
//!
//! Invariant: only entries covered by a snapshot are purged. The most recent entries are kept, so that a master that
//! was briefly offline can catch up from the log.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::raft::{Raft, RaftTiming, log_store::LogReader, snapshot::SnapshotDirectory};

/// Time between two checks.
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) struct LogCompactor {
    pub raft: Raft,
    pub log: LogReader,
    pub snapshots: SnapshotDirectory,
    pub migrated_at: Arc<AtomicU64>,
    pub timing: RaftTiming,
}

/// The sizes that determine whether a snapshot is due.
#[derive(Debug, Clone, Copy, Default)]
struct CompactionSizes {
    /// Size of the entries that the latest snapshot does not cover.
    since_snapshot: u64,
    /// Size of the latest snapshot.
    snapshot_bytes: u64,
}

impl CompactionSizes {
    /// A snapshot costs as much as the state, so a large state is written less often.
    fn needs_snapshot(self, most: u64) -> bool {
        self.since_snapshot > most.max(self.snapshot_bytes)
    }
}

impl LogCompactor {
    /// Runs until `stop`, or until consensus has shut down.
    pub async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.watch()).await;
    }

    async fn watch(&self) {
        let mut ticks = interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.compact_if_needed().await.is_some() {
            ticks.tick().await;
        }
    }

    /// Returns `None` when consensus has stopped.
    async fn compact_if_needed(&self) -> Option<()> {
        let (snapshot, purged) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.snapshot.map(|id| id.index), metrics.purged.map(|id| id.index))
        };
        let since_snapshot = self.log.bytes_from(snapshot.map_or(0, |index| index + 1));
        let is_large = since_snapshot > self.timing.snapshot_bytes
            && CompactionSizes { since_snapshot, snapshot_bytes: self.snapshots.newest_bytes() }
                .needs_snapshot(self.timing.snapshot_bytes);
        // Without a snapshot, every start would replay the log under the rules of earlier releases.
        if is_large || snapshot.unwrap_or(0) < self.migrated_at.load(Ordering::Relaxed) {
            // openraft ignores this if a snapshot is already being taken.
            self.raft.trigger().snapshot().await.ok()?;
        }
        let first_kept = self.log.newest_within(self.timing.keep_bytes);
        let upto = first_kept.checked_sub(1).zip(snapshot).map(|(before, snapshot)| before.min(snapshot));
        if let Some(upto) = upto.filter(|upto| purged.is_none_or(|purged| purged < *upto)) {
            tracing::debug!(upto, "compacting the log because of its size");
            self.raft.trigger().purge_log(upto).await.ok()?;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_is_written_less_often() {
        for (since_snapshot, snapshot_bytes, expected) in
            [(64, 0, false), (65, 0, true), (65, 500, false), (501, 500, true)]
        {
            assert_eq!(CompactionSizes { since_snapshot, snapshot_bytes }.needs_snapshot(64), expected);
        }
    }
}
