//! Deletes backups that no retention rule covers any more.
//!
//! Invariant: the backups of a service that is still backed up, and a repository that is in use, are not deleted.

use skein_master_state::{ClusterState, storage::volume_tasks::VolumeWork};
use skein_proto::v1;

use super::{VolumeResponseStream, invalid, respond};
use crate::{
    leadership::LeaderServices,
    status::CallError,
    volumes::{VolumeError, snapshot},
};

pub(super) async fn forget(
    leader: &LeaderServices,
    state: &ClusterState,
    request: v1::ForgetVolumeBackupsRequest,
) -> Result<VolumeResponseStream<v1::ForgetVolumeBackupsResponse>, CallError> {
    let (v1::ForgetVolumeBackupsRequest { service, cluster_repository }, volumes) =
        (request, leader.volumes.clone());
    if service.is_empty() != cluster_repository {
        return Err(invalid("service", "specify either a service or cluster_repository"));
    }
    if cluster_repository {
        return Ok(respond(leader, 1, async move |caller| {
            let done = volumes.delete_repository().await;
            caller.result(done.map(|()| v1::ForgetVolumeBackupsResponse {}));
        }));
    }
    if !volumes.list(&service, None, None).await?.iter().any(|backup| snapshot(backup).is_local(state)) {
        return Err(VolumeError::NoBackup { name: service }.into());
    }
    let current = volumes.planner().possible_holders().next().map(|node| node.id);
    let node = volumes.reader(current).await?;
    Ok(respond(leader, 1, async move |caller| {
        let done = volumes.execute(VolumeWork::Forget { service }, node, |_, _| {}).await;
        caller.result(done.map(|_| v1::ForgetVolumeBackupsResponse {}));
    }))
}
