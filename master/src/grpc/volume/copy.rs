//! `CopyVolume`: validates the request and streams progress to the caller.
//!
//! Invariant: a request that cannot succeed is rejected before the stream starts.

use skein_master_state::{
    ClusterState,
    storage::volume_tasks::{CopyWork, TaskStep, VolumeWork},
};
use skein_proto::v1::{self, copy_volume_response::News};

use super::{VolumeResponseStream, check_volume_name, read, required, respond};
use crate::{current_call, leadership::LeaderServices, status::CallError};

/// Starts the copy, which continues if the caller disconnects.
pub(super) async fn copy(
    leader: &LeaderServices,
    state: &ClusterState,
    request: v1::CopyVolumeRequest,
) -> Result<VolumeResponseStream<v1::CopyVolumeResponse>, CallError> {
    let v1::CopyVolumeRequest { node, name, to_node, new_name, while_used } = request;
    required(&[("node", &node), ("name", &name), ("new_name", &new_name)])?;
    check_volume_name(state, "new_name", &new_name)?;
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
