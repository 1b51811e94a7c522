//! Resets cluster time once the clock that moved it ahead has been corrected.
//!
//! See `ClusterState::has_skipped` for the evidence that this requires.

use std::{error::Error, time::Duration};

use skein_common::Timestamp;
use skein_master_consensus::store::Store;
use skein_master_state::{
    Command, CommandKind,
    command::{Actor, RecoveryCommand},
};
use tokio::time::sleep;

const CHECK_EVERY: Duration = Duration::from_secs(2);

fn corrected_time(store: &Store) -> Option<Timestamp> {
    Some(store.wall_time()).filter(|wall| store.snapshot().has_skipped(*wall))
}

/// Also keeps the time of an idle cluster current.
pub(super) async fn until_due(store: &Store) {
    loop {
        sleep(CHECK_EVERY).await;
        if corrected_time(store).is_some() {
            return;
        }
        if store.snapshot().needs_time(store.now()) {
            commit(store, CommandKind::Observe { reports: Vec::new() }).await;
        }
    }
}

/// A command that is still in flight can move the time ahead again. That is a new gap, so another reset follows.
pub(super) async fn propose(store: &Store) {
    let Some(to) = corrected_time(store) else { return };
    tracing::warn!(from = %store.now(), %to, "the clock was corrected; resetting cluster time");
    commit(store, CommandKind::Recovery(RecoveryCommand::ResetTime { to })).await;
}

async fn commit(store: &Store, kind: CommandKind) {
    if let Err(error) = store.propose(Command::by(Actor::Controller("clock".to_owned()), kind)).await {
        tracing::warn!(error = &error as &dyn Error, "cluster time not committed; retrying");
    }
}
