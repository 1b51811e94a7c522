//! Keeps a master that started empty from campaigning while it receives the log.
//!
//! The log replays old memberships. If this master's name once was the only voter, as the founder's was, openraft would
//! elect it on the next tick, and it would commit entries that contradict the cluster's.
//!
//! Invariant: elections are paused only while this master lacks a committed entry, when it could not rightly win one.

use futures_util::FutureExt as _;

use super::Store;
use crate::raft::TypeConfig;

impl Store {
    /// Must be called with the leader's commit index before its entries reach Raft.
    pub(super) fn pause_elections_if_empty(&self, committed: u64) {
        self.0.first_append.call_once(|| {
            if self.0.log.term_and_next_index().1 > 0 || self.changed().borrow().0 > 0 {
                return;
            }
            let (raft, stop) = (self.0.raft.clone(), self.0.stop.clone());
            raft.runtime_config().elect(false);
            let resume = async move {
                let has_all = move |metrics: &openraft::RaftMetrics<TypeConfig>| {
                    metrics.last_log_index >= Some(committed)
                };
                if raft.wait(None).metrics(has_all, "the first catch-up").await.is_ok() {
                    raft.runtime_config().elect(true);
                }
            };
            self.0.tasks.spawn(stop.run_until_cancelled_owned(resume).boxed());
        });
    }
}
