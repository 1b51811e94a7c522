//! Relays the stream of a move from its source to its destination.
//!
//! Invariant: both agents keep their state only while their streams are open. The streams stay open between the two
//! passes, and close when the task no longer needs them, or when this master loses leadership.
//!
//! See `volume_tasks::moves` in `master/planner` for the steps.

use skein_common::NodeId;
use skein_master_state::storage::{
    mirrors::{MirrorPhase, protocol::paths},
    volume_tasks::{MoveWork, TaskStep, VolumeTask},
};
use skein_proto::v1::{self, volume_task::Task};

use super::{
    AgentResult, LeaderVolumes, VolumeError,
    agent_task::{AgentTask, OnProgress, StallDetector},
    locations::home_volumes,
};

/// The open tasks of both agents.
#[derive(Debug)]
pub(super) struct MoveStreams {
    source: AgentTask,
    destination: AgentTask,
}

impl LeaderVolumes {
    pub(super) async fn perform_move(
        &self,
        task: &VolumeTask,
        work: &MoveWork,
        on_progress: OnProgress<'_>,
    ) -> AgentResult {
        let parked = self.moves.lock().remove(&task.id);
        if task.step == TaskStep::Copying {
            drop(parked);
            self.prepare_destination(task, work).await?;
        } else if let Some(mut streams) = parked {
            streams.source.send(v1::ServeVolumeTaskResponse { stopped: true, ..Default::default() }).await;
            let (detector, node) = (StallDetector::default(), streams.destination.node.clone());
            return tokio::select! {
                done = streams.relay(on_progress, &detector) => done,
                error = detector.stalled(node) => Err(error),
            };
        }
        // With the user's consent, a service that has only host paths moves without them.
        if work.volumes.is_empty() {
            return Ok(v1::VolumeTaskResult::default());
        } else if task.step != TaskStep::Copying {
            return Err(VolumeError::Lost { node: self.store.snapshot().node_name(work.from) });
        }
        let (volumes, replaces) = (work.volumes.clone(), self.planner().replaces_stale_copy(task, work));
        let receive = Task::ReceiveVolumes(v1::ReceiveVolumes { volumes: volumes.clone(), replaces });
        let destination = self.open_end(task.node, receive, work, MirrorPhase::Joining).await?;
        let source = self
            .open_end(work.from, Task::SendVolumes(v1::SendVolumes { volumes }), work, MirrorPhase::Leaving)
            .await?;
        let mut streams = MoveStreams { source, destination };
        let caught_up = streams.relay(on_progress, &StallDetector::default()).await?;
        self.moves.lock().insert(task.id, streams);
        Ok(caught_up)
    }

    /// Otherwise the outage would include the pulls, and something that the node lacks would prolong it indefinitely.
    async fn prepare_destination(&self, task: &VolumeTask, work: &MoveWork) -> Result<(), VolumeError> {
        let planner = self.planner();
        let mut wanted: Vec<_> =
            work.replicas.iter().filter(|one| planner.is_wanted(**one)).map(|(id, _)| *id).collect();
        wanted.dedup();
        let services: Vec<_> =
            wanted.into_iter().filter_map(|id| planner.state.service(id)).map(AsRef::as_ref).collect();
        self.reach(&[task.node]).await?;
        self.prepare_start(&services, task.node).await
    }

    /// In a conversion, this end uses the mirror's directories only if the volumes are in the phase `on_mirror`.
    async fn open_end(
        &self,
        node: NodeId,
        task: Task,
        work: &MoveWork,
        on_mirror: MirrorPhase,
    ) -> Result<AgentTask, VolumeError> {
        self.reach(&[node]).await?;
        let state = self.store.snapshot();
        let conversion = work.conversion.iter().filter(|one| one.phase == on_mirror);
        let paths = conversion.flat_map(|one| {
            work.volumes.iter().map(|name| (name.clone(), paths::content(&one.mirror, name)))
        });
        let (homes, replicated_paths) = (home_volumes(&state, node), paths.collect());
        let task = v1::VolumeTask { repository: None, task: Some(task), homes, replicated_paths };
        self.streams.assign(node, &state.node_name(node), task).await
    }
}

impl MoveStreams {
    /// Returns when the destination has caught up, or has completed its copy.
    async fn relay(&mut self, on_progress: OnProgress<'_>, detector: &StallDetector) -> AgentResult {
        let Self { source, destination } = self;
        let orders = destination.orders.clone();
        let forward = async {
            loop {
                let message = source.next().await?;
                detector.observe(&message);
                let v1::ServeVolumeTaskRequest { data, progress, result, .. } = message;
                progress.into_iter().for_each(on_progress);
                if result.is_some() {
                    return std::future::pending().await;
                } else if !data.is_empty() {
                    // The other half detects a destination that has failed or hangs.
                    let _ = orders.send(Ok(v1::ServeVolumeTaskResponse { data, ..Default::default() })).await;
                }
            }
        };
        let written = async {
            loop {
                let message = destination.next().await?;
                if message.caught_up || message.result.is_some() {
                    return Ok(message.result.unwrap_or_default());
                }
            }
        };
        tokio::select! {
            failed = forward => failed,
            done = written => done,
        }
    }
}
