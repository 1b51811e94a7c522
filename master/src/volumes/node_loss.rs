//! Restores a replica from its latest backup on another node after the node with its volumes is lost.
//!
//! Invariant: each failure is recorded, so that it is reported once and retried later.
//!
//! See `master/planner` for which replicas move and where.

use skein_common::NodeId;
use skein_master_planner::node_loss::LostReplica;
use skein_master_state::volume_backups::VolumeChange;
use skein_proto::convert::timestamp_from_wire;

use super::{LeaderVolumes, Replica, RestoreOrder, VolumeError, shortened};

impl LeaderVolumes {
    /// Moves the replica, or records why it waits for its node.
    pub async fn leave_lost_node(&self, replica: &Replica, lost: &LostReplica) -> Result<(), VolumeError> {
        let _turn = self.lock_replica(replica, lost.target.clone().ok())?;
        let node = match &lost.target {
            Ok(node) => *node,
            Err(reason) => {
                return self.record(replica, VolumeChange::NotMoved { reason: shortened(reason) }).await;
            }
        };
        let (service, slot) = replica.key();
        let before = self.store.snapshot().backups_of(service, slot).failed_restore;
        let moved = async {
            let order = self.order(replica, lost, node).await?;
            self.restore_locked(&order, &|_| {}).await.map(drop)
        };
        let moved = moved.await;
        let state = self.store.snapshot();
        let is_told = state.backups_of(service, slot).failed_restore != before;
        let waits = state.home(service, slot) == Some(lost.home);
        // After `Stopping`, the next leader resumes the move, so no failure is recorded.
        if let Err(error) = &moved
            && *error != VolumeError::Stopping
            && waits
            && !is_told
        {
            let reason = shortened(&error.to_string());
            self.record(replica, VolumeChange::NotMoved { reason }).await?;
        }
        moved
    }

    /// Builds the order for the latest backup in the repository. The backup recorded in the state may be missing there,
    /// for example after the repository's location has changed.
    async fn order(
        &self,
        replica: &Replica,
        lost: &LostReplica,
        node: NodeId,
    ) -> Result<RestoreOrder, VolumeError> {
        let name = || replica.name.clone();
        let found = self.list(&replica.service.spec.name, Some(replica.number()), Some(node)).await?;
        let newest = found.into_iter().next().ok_or_else(|| VolumeError::NoBackup { name: name() })?;
        let created = newest.created_at.and_then(|at| timestamp_from_wire("created_at", at).ok());
        let created = created.unwrap_or_default();
        let policy = replica.service.spec.backup.as_deref();
        if !policy.is_some_and(|policy| policy.allows_restore_from(lost.since, created)) {
            return Err(VolumeError::TooOld { name: name() });
        }
        let (backup, volumes) = (newest.id, newest.volumes);
        Ok(RestoreOrder { replica: replica.clone(), backup, volumes, node, lost: Some(lost.home) })
    }
}
