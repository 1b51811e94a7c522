//! Copies a volume to a new volume. The source node uploads the content to the backup repository, and the destination
//! node creates the new volume from it.
//!
//! Invariant: no existing volume is modified. The uploaded content is deleted when the copy finishes, whether or not it
//! succeeded. If that fails, or this master loses leadership, a later prune deletes it.
//!
//! The source node's agent, not this module, knows whether containers are using the volume.

use skein_common::NodeId;
use skein_proto::v1::{self, volume_task::Task};

use super::{
    LeaderVolumes, OnProgress, Replica, ReplicaVolumeGuard, VolumeError, backup::new_backup,
    repository::repository,
};

/// The source and destination of a volume copy.
#[derive(Debug, Clone)]
pub struct CopyOrder {
    /// The source node.
    pub from: NodeId,
    pub volume: String,
    /// The destination node.
    pub to: NodeId,
    pub new_volume: String,
    /// Copy even while a running container uses the volume.
    pub while_used: bool,
}

impl LeaderVolumes {
    /// Rejects a copy that cannot succeed, before anything is uploaded.
    pub async fn check_copy(&self, order: &CopyOrder) -> Result<(), VolumeError> {
        self.check()?;
        let state = self.store.snapshot();
        self.streams.check(order.from, &state.node_name(order.from))?;
        let (node, volume) = (state.node_name(order.to), order.new_volume.clone());
        let task = Task::ListVolumes(v1::ListNodeVolumes { name: volume.clone() });
        let task = v1::VolumeTask { repository: None, task: Some(task) };
        let found = self.streams.run(order.to, &node, task, &|_| {}).await?.volumes;
        let exists = found.iter().any(|one| one.name == volume);
        if exists { Err(VolumeError::Exists { node, volume }) } else { Ok(()) }
    }

    /// Performs the copy. `on_saved` receives the progress of reading the source, and `on_written` the progress of
    /// writing the new volume.
    pub async fn copy(
        &self,
        order: &CopyOrder,
        on_saved: OnProgress<'_>,
        on_written: OnProgress<'_>,
    ) -> Result<v1::VolumeCopied, VolumeError> {
        let saved = self.save_copy(order, on_saved).await?;
        let task = v1::RestoreVolumeCopy {
            backup_id: saved.id.clone(),
            source: order.volume.clone(),
            volume: order.new_volume.clone(),
        };
        let written = self.run_copy(order.to, Task::RestoreCopy(task), on_written).await;
        let not_deleted = self.delete_copy(order, &saved.id).await.err();
        match (written, not_deleted) {
            (Ok(_), not_deleted) => Ok(v1::VolumeCopied {
                volume: Some(v1::Volume {
                    name: order.new_volume.clone(),
                    node: self.store.snapshot().node_name(order.to),
                    size_bytes: Some(saved.size_bytes),
                    ..Default::default()
                }),
                not_deleted: not_deleted.map(|error| error.to_string()).unwrap_or_default(),
            }),
            (Err(error), None) => Err(error),
            (Err(error), Some(reason)) => {
                Err(VolumeError::CopyNotDeleted { error: Box::new(error), reason: Box::new(reason) })
            }
        }
    }

    async fn save_copy(
        &self,
        order: &CopyOrder,
        on_progress: OnProgress<'_>,
    ) -> Result<v1::VolumeBackup, VolumeError> {
        let _turns = self.turns(order)?;
        let task = v1::SaveVolumeCopy { volume: order.volume.clone(), while_used: order.while_used };
        let result = self.run_copy(order.from, Task::SaveCopy(task), on_progress).await?;
        new_backup(result, &self.store.snapshot().node_name(order.from))
    }

    /// Locks the replicas that use the volume, so that they are not restored while it is being read.
    fn turns(&self, order: &CopyOrder) -> Result<Vec<ReplicaVolumeGuard<'_>>, VolumeError> {
        let state = self.store.snapshot();
        let users = state.volume_users(order.from).remove(&order.volume).unwrap_or_default();
        let replicas = users.into_iter().filter_map(|(service, slot)| {
            let service = state.service(service)?;
            Some(Replica::new(&state, service, slot))
        });
        replicas.map(|replica| self.lock_replica(&replica, Some(order.from))).collect()
    }

    async fn delete_copy(&self, order: &CopyOrder, backup_id: &str) -> Result<(), VolumeError> {
        let task = || Task::DeleteCopy(v1::DeleteVolumeCopy { backup_id: backup_id.to_owned() });
        let mut deleted = self.run_copy(order.from, task(), &|_| {}).await;
        if deleted.is_err() && order.to != order.from {
            // Any node can delete it, and the source node may be lost or busy.
            deleted = self.run_copy(order.to, task(), &|_| {}).await;
        }
        deleted.map(drop).inspect_err(|error| {
            let error = error as &dyn std::error::Error;
            tracing::warn!(backup_id, error, "failed to delete the temporary data for a volume copy");
        })
    }

    async fn run_copy(
        &self,
        node: NodeId,
        task: Task,
        on_progress: OnProgress<'_>,
    ) -> Result<v1::VolumeTaskResult, VolumeError> {
        let state = self.store.snapshot();
        let repository = Some(repository(&state, &self.security)?);
        let _shared = self.repository.read().await;
        let task = v1::VolumeTask { repository, task: Some(task) };
        self.streams.run(node, &state.node_name(node), task, on_progress).await
    }
}
