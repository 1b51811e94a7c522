//! The tags that stacks follow, and what has become of each new digest.
//!
//! Invariant: a rejected digest outlives its services, so that `down` and `up` do not retry it.
//!
//! See `volume_tasks::updates` in `master/planner` for the transitions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skein_common::{OperationId, Timestamp};

/// One tag of one stack. Storing one without a lookup or an update deletes it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FollowedTag {
    pub stack: String,
    pub tag: String,
    pub checked_at: Option<Timestamp>,
    /// The result of the last lookup that succeeded, as `NAME:TAG@DIGEST`.
    pub latest: String,
    /// That result, and what the services ran at the time. Any other image may be newer than `latest`.
    pub known: BTreeSet<String>,
    /// The number of lookups that have failed since, and the last cause.
    pub failures: u32,
    pub error: String,
    /// Latest first.
    pub updates: Vec<ImageUpdate>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ImageUpdate {
    pub reference: String,
    pub state: UpdateState,
    pub reason: String,
    pub log: Vec<String>,
    pub first_seen_at: Timestamp,
    pub changed_at: Timestamp,
    /// These three belong to the last attempt.
    pub operation: Option<OperationId>,
    pub deployment: Option<u64>,
    /// Selects the backups from just before the deployment.
    pub backup_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum UpdateState {
    #[default]
    Waiting,
    /// An attempt could not start, or has failed for a reason other than the image.
    Postponed,
    Updating,
    Applied,
    Rejected,
    /// It has failed in production, and may have migrated data.
    Paused,
}

impl FollowedTag {
    /// The update that needs a user, or else that to the tag's digest.
    #[must_use]
    pub fn current(&self) -> Option<&ImageUpdate> {
        let paused = self.updates.iter().find(|one| one.state == UpdateState::Paused);
        paused.or_else(|| self.updates.iter().find(|one| one.reference == self.latest))
    }
}

impl UpdateState {
    #[must_use]
    pub const fn is_pending(self) -> bool {
        matches!(self, Self::Waiting | Self::Postponed)
    }
}
