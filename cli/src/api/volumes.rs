//! API calls for volumes and their backups.
//!
//! Invariant: a backup, restore or copy is retried only if it definitely did not start.

use skein_proto::v1;
use tonic::Streaming;

use super::{ApiClient, volumes};
use crate::{
    failure::{Failure, Result},
    masters::RetrySafety,
};

impl ApiClient {
    /// Returns the volumes on all nodes, and the nodes that did not respond.
    pub async fn volumes(&self) -> Result<v1::ListVolumesResponse> {
        // It may take longer than other reads, because the masters ask every node.
        call!(self, RetrySafety::Resumable, volumes.list_volumes(v1::ListVolumesRequest::default()))
    }

    /// Returns nothing if the node does not respond.
    pub async fn survey_node(&self, node_id: &str, sources: Vec<String>) -> Result<Vec<v1::FoundStorage>> {
        let queries = sources.into_iter().map(|source| v1::StorageQuery { source, ..Default::default() });
        let nodes = self.survey(vec![node_id.to_owned()], queries.collect()).await?;
        Ok(nodes.into_iter().flat_map(|node| node.found).collect())
    }

    /// Returns nothing if the user may not survey nodes.
    pub async fn survey(
        &self,
        node_ids: Vec<String>,
        queries: Vec<v1::StorageQuery>,
    ) -> Result<Vec<v1::NodeStorage>> {
        let request = v1::SurveyStorageRequest { queries, node_ids, ..Default::default() };
        match call!(self, RetrySafety::Resumable, volumes.survey_storage(request)) {
            Err(Failure::Refused(why)) if why.code == tonic::Code::PermissionDenied => Ok(Vec::new()),
            response => Ok(response?.nodes),
        }
    }

    /// A viewer can only plan as if from another computer.
    pub async fn locate_project(
        &self,
        request: v1::LocateProjectRequest,
    ) -> Result<v1::LocateProjectResponse> {
        match call!(self, RetrySafety::Resumable, volumes.locate_project(request)) {
            Err(Failure::Refused(why)) if why.code == tonic::Code::PermissionDenied => {
                Ok(v1::LocateProjectResponse::default())
            }
            response => response,
        }
    }

    pub async fn remove_volume(&self, request: v1::RemoveVolumeRequest) -> Result<()> {
        call!(self, RetrySafety::WhenNotDone, volumes.remove_volume(request)).map(drop)
    }

    /// Returns the name of the new primary.
    pub async fn promote_volume(&self, request: v1::PromoteVolumeRequest) -> Result<String> {
        call!(self, RetrySafety::WhenNotDone, volumes.promote_volume(request)).map(|response| response.node)
    }

    pub async fn copy_volume(
        &self,
        request: v1::CopyVolumeRequest,
    ) -> Result<Streaming<v1::CopyVolumeResponse>> {
        call!(self, RetrySafety::WhenNotDone, volumes.copy_volume(request))
    }

    /// Backs up a replica, or all replicas of a service.
    pub async fn back_up_volumes(
        &self,
        target: &str,
        fresh_start: bool,
    ) -> Result<Streaming<v1::CreateVolumeBackupResponse>> {
        let request = v1::CreateVolumeBackupRequest { target: target.to_owned(), fresh_start };
        call!(self, RetrySafety::WhenNotDone, volumes.create_volume_backup(request))
    }

    /// Returns the backups of a replica, of a service, or all if `target` is empty.
    pub async fn volume_backups(
        &self,
        target: &str,
        all_clusters: bool,
    ) -> Result<v1::ListVolumeBackupsResponse> {
        let request =
            v1::ListVolumeBackupsRequest { target: target.to_owned(), all_clusters, ..Default::default() };
        self.restore_points(request).await
    }

    pub async fn restore_points(
        &self,
        request: v1::ListVolumeBackupsRequest,
    ) -> Result<v1::ListVolumeBackupsResponse> {
        call!(self, RetrySafety::WhenNotDone, volumes.list_volume_backups(request))
    }

    pub async fn volume_tasks(&self) -> Result<Vec<v1::VolumeTaskStatus>> {
        Ok(call!(self, RetrySafety::Read, volumes.list_volume_tasks(v1::ListVolumeTasksRequest {}))?.tasks)
    }

    pub async fn cancel_volume_task(&self, id: &str) -> Result<v1::VolumeTaskStatus> {
        let request = v1::CancelVolumeTaskRequest { id: id.to_owned() };
        Ok(call!(self, RetrySafety::Resumable, volumes.cancel_volume_task(request))?.task.unwrap_or_default())
    }

    pub async fn verify_volume_backups(&self) -> Result<Streaming<v1::VerifyVolumeBackupsResponse>> {
        call!(
            self,
            RetrySafety::WhenNotDone,
            volumes.verify_volume_backups(v1::VerifyVolumeBackupsRequest {})
        )
    }

    pub async fn forget_volume_backups(
        &self,
        request: v1::ForgetVolumeBackupsRequest,
    ) -> Result<Streaming<v1::ForgetVolumeBackupsResponse>> {
        call!(self, RetrySafety::WhenNotDone, volumes.forget_volume_backups(request))
    }

    pub async fn restore_volumes(
        &self,
        request: v1::RestoreVolumeBackupRequest,
    ) -> Result<Streaming<v1::RestoreVolumeBackupResponse>> {
        call!(self, RetrySafety::WhenNotDone, volumes.restore_volume_backup(request))
    }

    /// Lets a replica run again after a failed restore.
    pub async fn release_volumes(&self, replica: &str) -> Result<()> {
        let request = v1::ReleaseVolumesRequest { replica: replica.to_owned() };
        call!(self, RetrySafety::Resumable, volumes.release_volumes(request)).map(drop)
    }
}
