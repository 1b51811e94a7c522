//! The leader demotes a member that has lost its data to a learner, and promotes learners that have caught up to
//! voters.
//!
//! Invariant: a member that has lost entries that it acknowledged does not vote until it has all of them again. A
//! member is not demoted unless the other voters have a quorum. A new leader resumes where the previous one stopped,
//! because the membership alone records which members are learners.
//!
//! See `raft/voting_without_data.rs` for how a member detects that it has no data.

use std::{collections::BTreeSet, time::Duration};

use openraft::{ChangeMembers, async_runtime::watch::WatchReceiver as _};

use super::{Store, StoreInner, membership::MembershipError};

/// Time between two checks of the members.
const LOOK_EVERY: Duration = Duration::from_millis(250);

impl Store {
    /// Runs until the store is stopped.
    pub(super) async fn reconcile_voters(self) {
        let looking = async {
            loop {
                tokio::time::sleep(LOOK_EVERY).await;
                if self.0.leadership.borrow().is_self
                    && let Err(error) = self.0.adjust_votes().await
                {
                    tracing::debug!(
                        error = &error as &dyn std::error::Error,
                        "cannot change the set of voters"
                    );
                }
            }
        };
        self.0.stop.run_until_cancelled(looking).await;
    }
}

impl StoreInner {
    async fn adjust_votes(&self) -> Result<(), MembershipError> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let members = metrics.membership_config.clone();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        for (id, node) in members.nodes().filter(|(id, _)| **id != metrics.id) {
            let Ok(peer) = self.peers.get(*id, node) else { continue };
            let master = &node.name;
            // With two voters, the leader has everything that was committed, so the other one can simply receive the
            // data again.
            if voters.contains(id) && peer.reported_data_loss() && voters.len() > 2 {
                let rest = voters.iter().copied().filter(|voter| voter != id).collect();
                self.check_quorum(master, &members, &rest).await?;
                self.change_membership(ChangeMembers::RemoveVoters([*id].into()), true).await?;
                tracing::warn!(
                    master,
                    "this master has lost its data; it is a learner until it has caught up"
                );
            } else if !voters.contains(id) && self.has_caught_up(*id, node, &metrics) {
                self.change_membership(ChangeMembers::AddVoterIds([*id].into()), true).await?;
                tracing::info!(master, "this master has caught up and is now a voter");
            }
        }
        Ok(())
    }
}
