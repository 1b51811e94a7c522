//! `CopyVolume`: validates the request and streams progress to the caller.
//!
//! Invariant: a request that cannot succeed is rejected before the stream starts.
//!
//! See `volumes/copy` for the copy itself.

use skein_common::{Violations, service::is_volume_name};
use skein_master_state::ClusterState;
use skein_proto::v1::{self, copy_volume_response::News};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{QUEUE, read, required};
use crate::{current_call, leadership::LeaderServices, status::CallError, volumes::CopyOrder};

/// Starts the copy, which continues if the caller disconnects.
pub(super) async fn copy(
    leader: &LeaderServices,
    state: &ClusterState,
    request: v1::CopyVolumeRequest,
) -> Result<ReceiverStream<Result<v1::CopyVolumeResponse, Status>>, CallError> {
    let order = order(state, request)?;
    current_call::record_changed_object(|| {
        format!("volume {} on {}", order.new_volume, state.node_name(order.to))
    });
    leader.volumes.check_copy(&order).await?;
    let (caller, answers) = mpsc::channel(QUEUE + 1);
    let volumes = leader.volumes.clone();
    leader.sessions.tasks.spawn_until_end(async move {
        let tell = |news| {
            // The caller may have disconnected.
            let _gone = caller.try_send(Ok(v1::CopyVolumeResponse { news: Some(news) }));
        };
        let on_progress = |news| {
            // Keep one slot free for the result.
            if caller.capacity() > 1 {
                tell(news);
            }
        };
        let on_saved = |progress| on_progress(News::Saved(progress));
        let on_written = |progress| on_progress(News::Written(progress));
        match volumes.copy(&order, &on_saved, &on_written).await {
            Ok(copied) => {
                tell(News::Copied(copied));
                // The caller does not need to wait for the prune.
                drop(caller);
                volumes.prune_copies(order.from).await;
            }
            Err(error) => {
                let _gone = caller.try_send(Err(CallError::from(error).into()));
            }
        }
    });
    Ok(ReceiverStream::new(answers))
}

fn order(state: &ClusterState, request: v1::CopyVolumeRequest) -> Result<CopyOrder, CallError> {
    let v1::CopyVolumeRequest { node, name, to_node, new_name, while_used } = request;
    required(&[("node", &node), ("name", &name), ("new_name", &new_name)])?;
    if !is_volume_name(&new_name) {
        let mut found = Violations::default();
        let why = "a volume name must have at least 2 characters (letters, digits, _ . or -) and begin with \
                   a letter or digit";
        found.add("new_name", format!("{new_name:?} is not allowed: {why}"));
        found.into_result(())?;
    }
    let from = read::node(state, &node)?.id;
    let to = if to_node.is_empty() { from } else { read::node(state, &to_node)?.id };
    Ok(CopyOrder { from, volume: name, to, new_volume: new_name, while_used })
}
