//! Records the current metrics in the leader's history every 15 seconds.
//!
//! Invariant: the recorder only reads. A missed recording is not made up later.
//!
//! See `series` for the storage and `alerts` for rule evaluation.

use std::time::Duration;

use skein_master_consensus::{shared::ErasedArc, state_scans};
use skein_master_metrics::series::RECORD_EVERY;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use super::LeaderServices;

/// Delay of the first recording after the start of leadership. Agents usually find the new leader within this time.
const FIRST_AFTER: Duration = Duration::from_secs(2);
/// A large cluster takes longer. An earlier recording would lack most nodes, and delay their sessions.
const FIRST_AFTER_PER_NODE: Duration = Duration::from_millis(2);

/// Runs until `stop`.
pub async fn run(leader: ErasedArc<LeaderServices>, stop: CancellationToken) {
    let nodes = u32::try_from(leader.sessions.store.snapshot().node_count()).unwrap_or(u32::MAX);
    let first = (FIRST_AFTER_PER_NODE * nodes).clamp(FIRST_AFTER, RECORD_EVERY);
    let mut ticks = interval_at(Instant::now() + first, RECORD_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let leader = leader.clone();
        let instances = leader.sessions.store.snapshot().instance_count();
        let record = move || state_scans::in_background(instances, || leader.record_metrics());
        // This takes several milliseconds with a thousand services, so it runs on a blocking thread.
        let recorded = tokio::task::spawn_blocking(record).await;
        if recorded.is_err_and(|error| error.is_panic()) {
            tracing::error!("failed to record metrics");
        }
    }
}
