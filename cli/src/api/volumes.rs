//! API calls for volumes and their backups.
//!
//! Invariant: a backup, restore or copy is retried only if it definitely did not start.

use std::time::SystemTime;

use skein_proto::v1;
use tonic::Streaming;

use super::{ApiClient, volumes};
use crate::{failure::Failure, masters::RetrySafety};

impl ApiClient {
    /// Returns the volumes on all nodes, and the nodes that did not respond.
    pub async fn volumes(&self) -> Result<v1::ListVolumesResponse, Failure> {
        // It may take longer than other reads, because the masters ask every node.
        call!(self, RetrySafety::Resumable, volumes.list_volumes(v1::ListVolumesRequest {}))
    }

    pub async fn remove_volume(&self, node: &str, name: &str) -> Result<(), Failure> {
        let request = v1::RemoveVolumeRequest { node: node.to_owned(), name: name.to_owned() };
        call!(self, RetrySafety::WhenNotDone, volumes.remove_volume(request)).map(drop)
    }

    pub async fn copy_volume(
        &self,
        request: v1::CopyVolumeRequest,
    ) -> Result<Streaming<v1::CopyVolumeResponse>, Failure> {
        call!(self, RetrySafety::WhenNotDone, volumes.copy_volume(request))
    }

    /// Backs up a replica, or all replicas of a service.
    pub async fn back_up_volumes(
        &self,
        target: &str,
    ) -> Result<Streaming<v1::CreateVolumeBackupResponse>, Failure> {
        let request = v1::CreateVolumeBackupRequest { target: target.to_owned() };
        call!(self, RetrySafety::WhenNotDone, volumes.create_volume_backup(request))
    }

    /// Returns the backups of a replica, of a service, or all if `target` is empty.
    pub async fn volume_backups(&self, target: &str) -> Result<Vec<v1::VolumeBackup>, Failure> {
        let request = v1::ListVolumeBackupsRequest { target: target.to_owned() };
        Ok(call!(self, RetrySafety::WhenNotDone, volumes.list_volume_backups(request))?.backups)
    }

    /// Restores a replica's latest backup as of `at`, or the backup whose ID starts with `backup`.
    pub async fn restore_volumes(
        &self,
        replica: &str,
        node: &str,
        at: Option<SystemTime>,
        backup: &str,
    ) -> Result<Streaming<v1::RestoreVolumeBackupResponse>, Failure> {
        let request = v1::RestoreVolumeBackupRequest {
            replica: replica.to_owned(),
            node: node.to_owned(),
            at: at.map(prost_types::Timestamp::from),
            backup_id: backup.to_owned(),
        };
        call!(self, RetrySafety::WhenNotDone, volumes.restore_volume_backup(request))
    }

    /// Lets a replica run again after a failed restore.
    pub async fn release_volumes(&self, replica: &str) -> Result<(), Failure> {
        let request = v1::ReleaseVolumesRequest { replica: replica.to_owned() };
        call!(self, RetrySafety::Resumable, volumes.release_volumes(request)).map(drop)
    }
}
