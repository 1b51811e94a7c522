//! Restores a replica's volumes from a backup, on its current node or on another one. The agent moves the replaced
//! content aside.
//!
//! Invariant: the replica is stopped before its volumes are written, and restarts only when all of them are restored or
//! are in their original state. If this master loses leadership during a restore, the next leader finds the restore in
//! the state and restarts it.

use std::{sync::Arc, time::Duration};

use skein_common::{
    NodeId,
    node::{Liveness, Node},
    service::BackupMethod,
};
use skein_master_state::volume_backups::{ReplicaBackups, StopCause, VolumeChange};
use skein_proto::v1::{self, volume_task::Task};

use super::{LeaderVolumes, OnProgress, Replica, VolumeError, id_text, repository::repository, shortened};

/// How much longer than its grace period a replica may take to stop.
const STOPPED_WITHIN: Duration = Duration::from_mins(2);
/// How long a replica may take to become ready on its new node, before its load command reads the backup.
const READY_WITHIN: Duration = Duration::from_mins(10);

/// Which backup to restore to a replica, and on which node.
#[derive(Debug, Clone)]
pub struct RestoreOrder {
    pub replica: Replica,
    /// Id of the backup.
    pub backup: String,
    /// The volumes in the backup; empty if the backup is the output of a command.
    pub volumes: Vec<String>,
    pub node: NodeId,
    /// Set if the masters initiated the restore because this node is lost. The replica stays on the lost node if that
    /// node returns in the meantime.
    pub lost: Option<NodeId>,
}

impl LeaderVolumes {
    /// Performs the restore. Returns the volumes that hold the replaced content.
    pub async fn restore(
        &self,
        order: &RestoreOrder,
        on_progress: OnProgress<'_>,
    ) -> Result<Vec<String>, VolumeError> {
        let _turn = self.lock_replica(&order.replica, Some(order.node))?;
        self.restore_locked(order, on_progress).await
    }

    /// Like `restore`, for a caller that already holds the replica's `Turn`.
    pub(super) async fn restore_locked(
        &self,
        order: &RestoreOrder,
        on_progress: OnProgress<'_>,
    ) -> Result<Vec<String>, VolumeError> {
        // Wait for the repository before anything is stopped.
        let _shared = self.repository.read().await;
        if order.volumes.is_empty() {
            return self.load(order, on_progress).await;
        }
        self.record(&order.replica, VolumeChange::Stop { cause: cause(order) }).await?;
        self.write_volumes(order, false, on_progress).await
    }

    /// Resumes a restore that a previous leader started.
    pub async fn resume(&self, order: &RestoreOrder) -> Result<(), VolumeError> {
        let _turn = self.lock_replica(&order.replica, Some(order.node))?;
        let (service, slot) = order.replica.key();
        if self.store.snapshot().stopped_for(service, slot) != Some(&cause(order)) {
            return Ok(());
        }
        let _shared = self.repository.read().await;
        self.write_volumes(order, true, &|_| {}).await.map(drop)
    }

    /// Requires a replica that is stopped or stopping. `is_repeated` means that a previous leader may already have
    /// replaced some volumes.
    async fn write_volumes(
        &self,
        order: &RestoreOrder,
        is_repeated: bool,
        on_progress: OnProgress<'_>,
    ) -> Result<Vec<String>, VolumeError> {
        let RestoreOrder { replica, backup, volumes, node, lost } = order;
        let written = async {
            self.stopped(replica).await?;
            if volumes.is_empty() {
                return Ok(Vec::new());
            }
            let (backup_id, volumes) = (backup.clone(), volumes.clone());
            let task = v1::RestoreVolumes { backup_id, volumes, ..Default::default() };
            self.run_restore(*node, task, on_progress).await
        };
        let written = tokio::select! {
            written = written => written,
            node = self.comes_back(*lost) => Err(VolumeError::CameBack { node }),
        };
        match written {
            Ok(moved_aside) => {
                self.record(replica, VolumeChange::Release { home: Some(*node) }).await?;
                Ok(moved_aside)
            }
            Err(VolumeError::Stopping) => Err(VolumeError::Stopping),
            Err(error) => {
                let reason = shortened(&error.to_string());
                let is_elsewhere = replica.node(&self.store.snapshot()) != Some(*node);
                let unchanged = is_elsewhere || (!is_repeated && keeps_volumes(&error));
                // If this fails, `schedule.rs` restarts the restore.
                let _unrecorded =
                    self.record(replica, VolumeChange::RestoreFailed { reason, unchanged }).await;
                Err(error)
            }
        }
    }

    /// Restores a dump by running the load command in the container. A replica that moves first starts with empty
    /// volumes on its new node.
    async fn load(
        &self,
        order: &RestoreOrder,
        on_progress: OnProgress<'_>,
    ) -> Result<Vec<String>, VolumeError> {
        let RestoreOrder { replica, backup, node, .. } = order;
        loader(replica)?;
        let state = self.store.snapshot();
        if replica.node(&state) != Some(*node) {
            let (service, slot) = replica.key();
            if state.former_copies(service, slot).contains(node) {
                let (name, node) = (replica.name.clone(), state.node_name(*node));
                return Err(VolumeError::FormerCopy { name, node });
            }
            self.record(replica, VolumeChange::Stop { cause: cause(order) }).await?;
            self.write_volumes(order, false, on_progress).await?;
            self.wait(READY_WITHIN, |state| replica.is_ready(state)).await;
        }
        self.read(replica, backup.clone(), on_progress).await
    }

    /// Loads the backup into a replica that moved without its data and has since become ready.
    pub async fn read_backup(&self, replica: &Replica) -> Result<(), VolumeError> {
        let _turn = self.lock_replica(replica, replica.node(&self.store.snapshot()))?;
        let (service, slot) = replica.key();
        let Some(backup) = self.store.snapshot().backups_of(service, slot).unread else { return Ok(()) };
        let _shared = self.repository.read().await;
        self.read(replica, backup, &|_| {}).await.map(drop)
    }

    /// Runs the load command in the running container.
    async fn read(
        &self,
        replica: &Replica,
        backup_id: String,
        on_progress: OnProgress<'_>,
    ) -> Result<Vec<String>, VolumeError> {
        let instance = replica.instance(&self.store.snapshot()).filter(|one| one.is_ready());
        let instance = instance.ok_or_else(|| replica.not_ready())?;
        let node = instance.node.ok_or_else(|| replica.not_ready())?;
        let done = async {
            let (instance_id, load) = (id_text(Some(instance.id)), Some(loader(replica)?));
            let task = v1::RestoreVolumes { backup_id, load, instance_id, ..Default::default() };
            self.run_restore(node, task, on_progress).await
        };
        let done = done.await;
        let (service, slot) = replica.key();
        // After `Stopping`, the next leader restarts the load.
        let has_ended = !matches!(done, Err(VolumeError::Stopping));
        if has_ended && self.store.snapshot().backups_of(service, slot).lacks_data() {
            let problem = done.as_ref().err().map(|error| shortened(&error.to_string())).unwrap_or_default();
            self.record(replica, VolumeChange::Loaded { problem }).await?;
        }
        done
    }

    async fn run_restore(
        &self,
        node: NodeId,
        task: v1::RestoreVolumes,
        on_progress: OnProgress<'_>,
    ) -> Result<Vec<String>, VolumeError> {
        let state = self.store.snapshot();
        let repository = Some(repository(&state, &self.security)?);
        let task = v1::VolumeTask { repository, task: Some(Task::Restore(task)) };
        Ok(self.streams.run(node, &state.node_name(node), task, on_progress).await?.moved_aside)
    }

    /// Lets the replica run with its volumes as they are, if its backup state satisfies `is_known`.
    pub async fn release(
        &self,
        replica: &Replica,
        is_known: impl Fn(&ReplicaBackups) -> bool + Send,
    ) -> Result<(), VolumeError> {
        let _turn = self.lock_replica(replica, None)?;
        let (service, slot) = replica.key();
        if !is_known(&self.store.snapshot().backups_of(service, slot)) {
            return Ok(());
        }
        self.record(replica, VolumeChange::Release { home: None }).await
    }

    /// Waits until the lost node is back, and returns its name.
    async fn comes_back(&self, lost: Option<NodeId>) -> String {
        let Some(lost) = lost else { return std::future::pending().await };
        let is_back = |node: &Arc<Node>| node.liveness == Liveness::Ready;
        self.until(|state| state.node(lost).is_some_and(is_back)).await;
        self.store.snapshot().node_name(lost)
    }

    /// Waits until no container of the replica runs.
    pub(super) async fn stopped(&self, replica: &Replica) -> Result<(), VolumeError> {
        let (service, slot) = replica.key();
        let within = replica.service.spec.container.stop_grace + STOPPED_WITHIN;
        let has_stopped = self.wait(within, |state| {
            !state.instances_in(service, slot).any(|one| one.occupies().is_some() && !one.lost)
        });
        let (name, service) = (replica.name.clone(), replica.service.spec.name.clone());
        if has_stopped.await { Ok(()) } else { Err(VolumeError::NotStopped { name, service }) }
    }
}

/// The service's command for loading a dump.
fn loader(replica: &Replica) -> Result<v1::ContainerProgram, VolumeError> {
    match replica.service.spec.backup.as_deref().map(|policy| &policy.method) {
        Some(BackupMethod::Dump { load, .. }) => Ok(v1::ContainerProgram { command: load.clone() }),
        _ => Err(VolumeError::NoLoader { name: replica.name.clone() }),
    }
}

/// Whether a restore that failed with this error left all volumes unchanged.
const fn keeps_volumes(error: &VolumeError) -> bool {
    match error {
        VolumeError::Failed { unchanged, .. } => *unchanged,
        // The agent may have been about to finish the task.
        VolumeError::Lost { .. } => false,
        // The agent never received the task.
        _ => true,
    }
}

fn cause(order: &RestoreOrder) -> StopCause {
    StopCause::Restore {
        backup: order.backup.clone(),
        volumes: order.volumes.clone(),
        node: order.node,
        lost: order.lost,
        problem: String::new(),
    }
}
