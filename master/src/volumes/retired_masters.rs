//! Removes the masters of retired nodes.
//!
//! Invariant: the removal precedes its record, and is idempotent. A leader that removes itself leaves the record to its
//! successor, which repeats the removal without effect.

use std::{error::Error, sync::Arc};

use skein_master_consensus::store::MembershipError;
use skein_master_leader::volumes::TICK;
use tokio::time::sleep;

use super::LeaderVolumes;

impl LeaderVolumes {
    /// Never returns.
    pub(super) async fn remove_retired_masters(self: &Arc<Self>) {
        loop {
            sleep(TICK).await;
            let due = self.planner().master_to_remove().map(|(id, name)| (id, name.to_owned()));
            let Some((id, master)) = due else { continue };
            let result = match self.store.remove_master(&master).await {
                Ok(()) => Ok(()),
                Err(MembershipError::Refused(reason)) => Err(reason),
                Err(error @ (MembershipError::NoLeader | MembershipError::Unknown(_))) => {
                    let error = &error as &dyn Error;
                    tracing::info!(master, error, "cannot remove a retired master; retrying");
                    continue;
                }
            };
            if let Err(error) = self.decide(|planner| Ok(planner.master_removed(id, result))).await {
                let error = &error as &dyn Error;
                tracing::info!(master, error, "cannot record the removal of a master; retrying");
            }
        }
    }
}
