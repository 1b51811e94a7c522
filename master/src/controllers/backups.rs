//! Takes scheduled backups while this master is the leader, and periodically verifies that the latest one can be
//! restored.
//!
//! Invariant: the schedule is derived from the latest stored backup, so a new leader catches up on a missed one.
//!
//! See `backup.rs` for how backups are written and deleted.

use std::{error::Error, time::Duration};

use skein_master_consensus::store::Store;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::backup::{BackupManager, BackupPlan};

/// Maximum sleep between checks, because the system clock may jump while this task waits.
const LOOK_EVERY: Duration = Duration::from_mins(1);
/// Delay before a failed backup is retried.
const RETRY_AFTER: Duration = Duration::from_mins(10);

/// Runs until `stop`.
pub async fn run(store: Store, backups: BackupManager, stop: CancellationToken) {
    let Some(plan) = backups.plan().cloned() else {
        stop.run_until_cancelled(Box::pin(backups.watch_peers())).await;
        return;
    };
    stop.run_until_cancelled(Box::pin(run_schedule(&store, &backups, &plan))).await;
}

async fn run_schedule(store: &Store, backups: &BackupManager, plan: &BackupPlan) {
    backups.load_history(plan).await;
    // A restored state is old until its recovery finishes. A backup of it would pass for the latest one, and could
    // expire the backup that the user tries next.
    if store.changed().wait_for(|_| store.snapshot().recovery().is_none()).await.is_err() {
        return;
    }
    loop {
        let now = store.now();
        let mut wait = plan.due(backups.last(), now).since(now).min(LOOK_EVERY);
        if wait.is_zero()
            && let Err(error) = backups.save(plan).await
        {
            tracing::error!(error = &error as &dyn Error, "backup failed; retrying in 10 minutes");
            wait = RETRY_AFTER;
        }
        if backups.is_restore_test_due()
            && let Err(error) = backups.test_restore(plan).await
        {
            tracing::error!(error = &error as &dyn Error, "the latest backup cannot be restored");
        }
        sleep(wait).await;
    }
}
