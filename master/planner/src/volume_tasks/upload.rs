//! Decides when the backups in the cluster, and the cluster's state, are copied to the outside location.
//!
//! Invariant: no backup waits for an upload, so a location that is down stops nothing else.

use std::time::Duration;

use skein_common::NodeId;
use skein_master_state::{
    ClusterState,
    storage::volume_tasks::{TaskStep, VolumeWork},
};

use super::{VolumePlanner, replication::adds_data};

const RETRY_AFTER: Duration = Duration::from_mins(10);
const AT_LEAST_EVERY: Duration = Duration::from_hours(24);

/// The state of an open recovery or a rehearsal would pass for the original's latest one.
#[must_use]
pub fn may_upload(state: &ClusterState) -> bool {
    state.settings().config.volume_backups.uploads()
        && state.recovery().is_none()
        && !state.may_share_backups()
}

impl VolumePlanner {
    /// The node of the last upload. After a failure it is the next one, because a node may be outdated or cut off.
    #[must_use]
    pub fn uploader(&self) -> Option<NodeId> {
        let nodes = self.possible_holders().filter(|_| may_upload(&self.state));
        let last = self.latest_finished(|task| task.work == VolumeWork::Upload);
        nodes.map(|node| node.id).min_by_key(|id| {
            last.map(
                |last| if last.step == TaskStep::Succeeded { *id != last.node } else { *id <= last.node },
            )
        })
    }

    pub(super) fn due_upload(&self) -> Option<(VolumeWork, NodeId)> {
        let is_due = self.latest_finished(|task| task.work == VolumeWork::Upload).is_none_or(|last| {
            let has_news = self.latest_finished(adds_data).is_some_and(|one| last.created_at < one.deadline);
            match last.step {
                TaskStep::Succeeded => has_news || last.deadline + AT_LEAST_EVERY <= self.now,
                _ => last.deadline + RETRY_AFTER <= self.now,
            }
        });
        Some((VolumeWork::Upload, self.uploader().filter(|_| is_due)?))
    }

    /// Uploads and prunes take turns, because frequent backups keep both due.
    pub(super) fn has_just_uploaded(&self) -> bool {
        self.latest_finished(|task| task.work.is_maintenance())
            .is_some_and(|last| last.work == VolumeWork::Upload)
    }
}
