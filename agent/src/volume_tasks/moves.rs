//! The two ends of a move, between which the leader relays the stream of `skein-volumes`.
//!
//! Invariant: the source is only read. The target's volumes change as in a restore: all together, once the complete
//! copy is on disk, and without deleting their previous content.

use std::sync::Arc;

use skein_proto::v1;
use skein_volumes_protocol::{RepositoryConfig, RepositoryOperation};

use super::{
    LeaderLink, TaskFailure, VolumeTaskContext, backup, journal::RestoreJournal, process::VolumeProcessEvent,
    queue::TaskPermit, restore::StagedRestore, volumes::list_all,
};

const DISCONNECTED: &str = "the leader has closed the connection";

pub(super) async fn send(
    node: &VolumeTaskContext,
    task: v1::SendVolumes,
    leader: &mut LeaderLink<'_>,
) -> Result<v1::VolumeTaskResult, String> {
    let work = RepositoryOperation::Send { volumes: backup::source_directories(node, &task.volumes).await? };
    let (mut input, mut output) = node.start(RepositoryConfig::default(), work).await?;
    loop {
        match output.next().await? {
            VolumeProcessEvent::Data(data) => {
                let message = v1::ServeVolumeTaskRequest { data, ..Default::default() };
                leader.outgoing.send(message).await.map_err(|_| DISCONNECTED)?;
            }
            VolumeProcessEvent::Opened => {
                leader.incoming.recv().await.filter(|order| order.stopped).ok_or(DISCONNECTED)?;
                check_unused(node, &task.volumes).await?;
                backup::check_homes(node, &task.volumes)?;
                input.start().await;
            }
            VolumeProcessEvent::Copied => {}
            VolumeProcessEvent::Done(_) => return Ok(v1::VolumeTaskResult::default()),
        }
    }
}

/// A container that Skein does not manage would continue on the stale copy.
async fn check_unused(node: &VolumeTaskContext, names: &[String]) -> Result<(), String> {
    for volume in list_all(node).await?.iter().filter(|volume| names.contains(&volume.name)) {
        if let Some(user) = volume.users.iter().find(|user| user.is_running) {
            let (name, user) = (&volume.name, &user.container);
            return Err(format!(
                "volume {name} is in use by the running container {user}: stop it, and retry"
            ));
        }
    }
    Ok(())
}

pub(super) async fn receive(
    node: &Arc<VolumeTaskContext>,
    task: v1::ReceiveVolumes,
    permit: TaskPermit,
    leader: &mut LeaderLink<'_>,
) -> Result<v1::VolumeTaskResult, TaskFailure> {
    let v1::ReceiveVolumes { volumes, replaces } = task;
    let replaces = replaces && volumes.iter().filter_map(|name| node.home(name)).all(|home| home.stale);
    let staged = StagedRestore::prepare(node, volumes.clone(), !replaces, permit).await?;
    let work = RepositoryOperation::Receive { volumes: staged.directories(volumes) };
    let (mut input, mut output) = node.start(RepositoryConfig::default(), work).await?;
    let LeaderLink { outgoing, incoming } = leader;
    let feed = async {
        // If a write fails, the process has exited, and its output contains the reason.
        while let Some(order) = incoming.recv().await {
            let _ = input.data(&order.data).await;
        }
    };
    let follow = async {
        output.wait_until_copied().await?;
        let message = v1::ServeVolumeTaskRequest { caught_up: true, ..Default::default() };
        outgoing.send(message).await.map_err(|_| DISCONNECTED)?;
        output.finish().await
    };
    tokio::select! {
        written = follow => drop(written?),
        () = feed => return Err(DISCONNECTED.to_owned().into()),
    }
    let RestoreJournal { moved_aside, .. } = staged.commit(node, RestoreJournal::default(), None).await?;
    Ok(v1::VolumeTaskResult { moved_aside, ..Default::default() })
}
