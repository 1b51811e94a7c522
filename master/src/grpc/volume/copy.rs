//! `CopyVolume` and `MoveVolumes`: validate the request and stream progress to the caller.
//!
//! Invariant: a request that cannot succeed is rejected before the stream starts.

use skein_master_planner::volume_move::{self, MoveRequest};
use skein_master_state::{
    ClusterState,
    storage::volume_tasks::{CopyWork, TaskStep, VolumeWork},
};
use skein_proto::v1::{self, copy_volume_response::News};

use super::{VolumeResponseStream, check_volume_name, read, required, respond};
use crate::{
    current_call,
    leadership::LeaderServices,
    status::{CallError, VolumeError},
};

/// Starts the copy, which continues if the caller disconnects.
pub(super) async fn copy(
    leader: &LeaderServices,
    state: &ClusterState,
    request: v1::CopyVolumeRequest,
) -> Result<VolumeResponseStream<v1::CopyVolumeResponse>, CallError> {
    let v1::CopyVolumeRequest { node, name, to_node, new_name, while_used } = request;
    required(&[("node", &node), ("name", &name), ("new_name", &new_name)])?;
    check_volume_name("new_name", &new_name)?;
    let from = read::node(state, &node)?.id;
    let to = if to_node.is_empty() { from } else { read::node(state, &to_node)?.id };
    let (volumes, node) = (leader.volumes.clone(), state.node_name(to));
    current_call::record_changed_object(|| format!("volume {new_name} on {node}"));
    volumes.check()?;
    volumes.reach(&[from]).await?;
    volumes.reach(&[to]).await?;
    volumes.check_absent(to, &new_name).await?;
    let work = CopyWork {
        from,
        volume: name,
        to,
        new_volume: new_name.clone(),
        while_used,
        snapshot: String::new(),
    };
    Ok(respond(leader, 1, async move |caller| {
        let response = |news| v1::CopyVolumeResponse { news: Some(news) };
        let on_progress = |step, progress| match step {
            TaskStep::Saving => caller.progress(response(News::Saved(progress))),
            TaskStep::Writing => caller.progress(response(News::Written(progress))),
            _ => {}
        };
        let done = volumes.execute(VolumeWork::Copy(work), from, on_progress).await;
        caller.result(done.and_then(|done| {
            let size_bytes = done.of(TaskStep::Saving)?.backups.first().map(|saved| saved.size_bytes);
            let volume = Some(v1::Volume { name: new_name, node, size_bytes, ..Default::default() });
            let not_deleted =
                done.of(TaskStep::Deleting).err().map(|error| error.to_string()).unwrap_or_default();
            Ok(response(News::Copied(v1::VolumeCopied { volume, not_deleted })))
        }));
    }))
}

/// Starts the move, which continues if the caller disconnects.
pub(super) async fn move_volumes(
    leader: &LeaderServices,
    state: &ClusterState,
    request: v1::MoveVolumesRequest,
) -> Result<VolumeResponseStream<v1::MoveVolumesResponse>, CallError> {
    let v1::MoveVolumesRequest { target, to_node, node, accept_storage_change: accepts_change } = request;
    required(&[("target", &target), ("to_node", &to_node)])?;
    let from = if node.is_empty() { None } else { Some(read::node(state, &node)?.id) };
    let (to, volumes) = (read::node(state, &to_node)?.id, leader.volumes.clone());
    current_call::record_changed_object(|| format!("volumes of {target}"));
    let change = volume_move::plan(state, MoveRequest { target: &target, from, to, accepts_change })
        .map_err(VolumeError::Rejected)?;
    volumes.check()?;
    volumes.reach(&[change.from]).await?;
    volumes.reach(&[to]).await?;
    for volume in &change.volumes {
        volumes.check_absent(to, volume).await.map_err(|error| match error {
            VolumeError::Exists { node, volume } => VolumeError::Rejected(format!(
                "{node} already has a volume {volume}: if it is a stale copy, run skein volume rm {volume} --node {node}"
            )),
            other => other,
        })?;
    }
    let name = |&(id, slot): &_| Some(state.slot_name(state.service(id)?, slot));
    let moved_replicas = change.replicas.iter().filter_map(name).collect();
    Ok(respond(leader, 1, async move |caller| {
        let on_progress = |volume: &str, progress| {
            caller.progress(v1::MoveVolumesResponse {
                volume: volume.to_owned(),
                progress: Some(progress),
                ..Default::default()
            });
        };
        let done = volumes.move_volumes(change, on_progress).await;
        caller.result(done.map(|()| v1::MoveVolumesResponse { moved_replicas, ..Default::default() }));
    }))
}
