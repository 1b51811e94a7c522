//! Takes backups on a schedule and after changes. The leader also verifies periodically that the latest one can be
//! restored.
//!
//! Invariant: the schedule is derived from the latest stored backup, so a new leader catches up on a missed one.
//!
//! See `backup.rs` for how backups are written and deleted.

use std::{error::Error, time::Duration};

use skein_master_backup::changes::ChangeWatch;
use skein_master_consensus::store::Store;
use skein_master_state::ClusterState;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::backup::{BackupManager, BackupPlan};

/// Maximum sleep between checks, because the system clock may jump while this task waits.
const LOOK_EVERY: Duration = Duration::from_mins(1);
/// Interval between checks for changes, which read only the local state.
const CHANGE_POLL: Duration = Duration::from_secs(10);
const CATCH_UP_POLL: Duration = Duration::from_secs(1);
/// Delay before a failed backup is retried.
const RETRY_AFTER: Duration = Duration::from_mins(10);

/// Runs while this master is the leader.
pub async fn run(store: Store, backups: BackupManager, stop: CancellationToken) {
    match backups.plan().filter(|plan| !plan.is_local) {
        Some(plan) => stop.run_until_cancelled(Box::pin(run_schedule(&store, &backups, plan))).await,
        None => stop.run_until_cancelled(Box::pin(backups.watch_peers())).await,
    };
}

/// Runs on every master, whatever its role.
pub async fn run_local(store: Store, backups: BackupManager, stop: CancellationToken) {
    let Some(plan) = backups.plan().filter(|plan| plan.is_local) else { return };
    let schedule = async {
        // The cluster's ID identifies the earlier backups.
        until_current(&store).await;
        run_schedule(&store, &backups, plan).await;
    };
    stop.run_until_cancelled(Box::pin(schedule)).await;
}

/// The state is old while a master joins or is cut off, and after a restore until the recovery finishes. A backup of it
/// would pass for the latest one, and could expire the backup that the user needs.
async fn until_current(store: &Store) {
    let is_complete = |state: &ClusterState| state.cluster_id().is_some() && state.recovery().is_none();
    while store.linearize().await.is_err() || !is_complete(&store.snapshot()) {
        sleep(CATCH_UP_POLL).await;
    }
}

async fn run_schedule(store: &Store, backups: &BackupManager, plan: &BackupPlan) {
    backups.load_history(plan).await;
    let (mut changes, started) = (ChangeWatch::default(), Instant::now());
    loop {
        until_current(store).await;
        let (state, now, elapsed) = (store.snapshot(), store.now(), started.elapsed());
        let mut wait = plan.due(backups.last(), now).since(now).min(LOOK_EVERY);
        let mut has_failed = false;
        if wait.is_zero() || changes.is_backup_due(&state, elapsed) {
            match backups.save(plan).await {
                Ok(()) => changes.record_backup(&state, elapsed),
                Err(error) => {
                    tracing::error!(error = &error as &dyn Error, "backup failed; retrying in 10 minutes");
                    (wait, has_failed) = (RETRY_AFTER, true);
                }
            }
        }
        drop(state);
        let is_leader = store.leadership().borrow().is_self;
        if is_leader
            && backups.is_restore_test_due()
            && let Err(error) = backups.test_restore(plan).await
        {
            tracing::error!(error = &error as &dyn Error, "the latest backup cannot be restored");
        }
        let change = async {
            while has_failed || !changes.is_backup_due(&store.snapshot(), started.elapsed()) {
                sleep(CHANGE_POLL).await;
            }
        };
        let _ = timeout(wait, change).await;
    }
}
