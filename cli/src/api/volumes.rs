//! API calls for volumes and their backups.
//!
//! Invariant: a backup, restore or copy is retried only if it definitely did not start.

use skein_proto::v1;
use tonic::Streaming;

use super::{ApiClient, volumes};
use crate::{failure::Result, masters::RetrySafety};

wrappers! {
    /// Backs up a replica, or all replicas of a service.
    fn back_up_volumes(target: &str, fresh_start: bool) -> Streaming<v1::CreateVolumeBackupResponse> =
        WhenNotDone volumes.create_volume_backup(CreateVolumeBackupRequest);
    /// Returns the volumes on all nodes, and the nodes that did not respond. It may take longer than other reads,
    /// because the masters ask every node.
    fn volumes() -> v1::ListVolumesResponse = Resumable volumes.list_volumes(ListVolumesRequest);
    /// Returns the backups of a replica, of a service, or all if `target` is empty.
    fn volume_backups(target: &str, all_clusters: bool) -> v1::ListVolumeBackupsResponse =
        WhenNotDone volumes.list_volume_backups(ListVolumeBackupsRequest);
    fn volume_tasks() -> Vec<v1::VolumeTaskStatus> =
        Read volumes.list_volume_tasks(ListVolumeTasksRequest).tasks;
    fn verify_volume_backups() -> Streaming<v1::VerifyVolumeBackupsResponse> =
        WhenNotDone volumes.verify_volume_backups(VerifyVolumeBackupsRequest);
    /// Lets a replica run again after a failed restore.
    fn release_volumes(replica: &str) = Resumable volumes.release_volumes(ReleaseVolumesRequest);
}

forwarders! {
    fn remove_volume(RemoveVolumeRequest) = WhenNotDone volumes.remove_volume;
    /// Returns the name of the new primary.
    fn promote_volume(PromoteVolumeRequest) -> String = WhenNotDone volumes.promote_volume.node;
    fn copy_volume(CopyVolumeRequest) -> Streaming<v1::CopyVolumeResponse> = WhenNotDone volumes.copy_volume;
    fn restore_points(ListVolumeBackupsRequest) -> v1::ListVolumeBackupsResponse =
        WhenNotDone volumes.list_volume_backups;
    fn forget_volume_backups(ForgetVolumeBackupsRequest) -> Streaming<v1::ForgetVolumeBackupsResponse> =
        WhenNotDone volumes.forget_volume_backups;
    fn restore_volumes(RestoreVolumeBackupRequest) -> Streaming<v1::RestoreVolumeBackupResponse> =
        WhenNotDone volumes.restore_volume_backup;
}

impl ApiClient {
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
            Err(failure) if failure.is_denied() => Ok(Vec::new()),
            response => Ok(response?.nodes),
        }
    }

    /// A viewer can only plan as if from another computer.
    pub async fn locate_project(
        &self,
        request: v1::LocateProjectRequest,
    ) -> Result<v1::LocateProjectResponse> {
        match call!(self, RetrySafety::Resumable, volumes.locate_project(request)) {
            Err(failure) if failure.is_denied() => Ok(v1::LocateProjectResponse::default()),
            response => response,
        }
    }

    pub async fn cancel_volume_task(&self, id: &str) -> Result<v1::VolumeTaskStatus> {
        let request = v1::CancelVolumeTaskRequest { id: id.to_owned() };
        Ok(call!(self, RetrySafety::Resumable, volumes.cancel_volume_task(request))?.task.unwrap_or_default())
    }
}
