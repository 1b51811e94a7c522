//! Takes, lists and deletes volume backups.
//!
//! Invariant: the result of a backup is recorded only if the cluster uses volume backups, because masters of earlier
//! versions do not support that command.

use std::time::Duration;

use skein_common::{NodeId, ServiceId, service::BackupMethod};
use skein_master_state::{
    ClusterState,
    volume_backups::{StopCause, VolumeChange},
};
use skein_proto::v1::{self, back_up_volumes::Consistency, volume_task::Task};
use tokio::time::Instant;

use super::{LeaderVolumes, OnProgress, Replica, VolumeError, id_text, repository::repository, shortened};

/// Interval at which a service's old backups are pruned.
const PRUNE_EVERY: Duration = Duration::from_hours(24);

impl LeaderVolumes {
    /// Backs up the volumes of a replica now, and records the result.
    pub async fn back_up(
        &self,
        replica: &Replica,
        on_progress: OnProgress<'_>,
    ) -> Result<v1::VolumeBackup, VolumeError> {
        let _turn = self.lock_replica(replica, replica.node(&self.store.snapshot()))?;
        let at = self.store.now();
        let done = self.try_back_up(replica, on_progress).await;
        let change = match &done {
            Ok(_) => VolumeChange::BackedUp { at },
            // The next leader takes the backup.
            Err(VolumeError::Stopping) => return done,
            Err(error) => VolumeChange::BackupFailed { reason: shortened(&error.to_string()) },
        };
        if uses_backups(&self.store.snapshot(), replica)
            && let Err(error) = self.record(replica, change).await
        {
            let (replica, error) = (&replica.name, &error as &dyn std::error::Error);
            tracing::warn!(replica, error, "cannot record the result of a backup");
        }
        done
    }

    async fn try_back_up(
        &self,
        replica: &Replica,
        on_progress: OnProgress<'_>,
    ) -> Result<v1::VolumeBackup, VolumeError> {
        let state = self.store.snapshot();
        let repository = repository(&state, &self.security)?;
        let name = || replica.name.clone();
        let known = state.backups_of(replica.service.id, replica.slot);
        if known.stopped_for.is_some() || known.lacks_data() {
            return Err(VolumeError::Incomplete { name: name() });
        }
        let node = replica.node(&state).ok_or_else(|| VolumeError::NoNode { name: name() })?;
        let volumes = state.saved_volumes(&replica.service, replica.slot, node);
        let method = replica.service.spec.backup.as_deref().map(|policy| policy.method.clone());
        let method = method.unwrap_or_default();
        if volumes.is_empty() && !matches!(method, BackupMethod::Dump { .. }) {
            return Err(VolumeError::NoVolumes { name: name() });
        }
        let instance = replica.instance(&state);
        let consistency = consistency(&method);
        if consistency.is_some() && !instance.as_ref().is_some_and(|instance| instance.is_ready()) {
            return Err(replica.not_ready());
        }
        let task = Task::BackUp(v1::BackUpVolumes {
            instance_id: id_text(instance.map(|instance| instance.id)),
            service: replica.service.spec.name.clone(),
            slot: replica.number(),
            volumes,
            consistency,
            ..Default::default()
        });
        let task = v1::VolumeTask { repository: Some(repository), task: Some(task) };
        let _shared = self.repository.read().await;
        let node_name = state.node_name(node);
        // Check the node before anything is stopped.
        self.streams.check(node, &node_name)?;
        let backup = self.streams.run(node, &node_name, task, on_progress);
        let result = if method == BackupMethod::Stop {
            self.while_stopped(replica, backup).await?
        } else {
            backup.await?
        };
        new_backup(result, &node_name)
    }

    /// Stops the replica for the duration of a backup, and releases it whether or not the backup succeeds.
    async fn while_stopped<T>(
        &self,
        replica: &Replica,
        backup: impl Future<Output = Result<T, VolumeError>> + Send,
    ) -> Result<T, VolumeError> {
        self.record(replica, VolumeChange::Stop { cause: StopCause::Backup }).await?;
        let done = match self.stopped(replica).await {
            Ok(()) => backup.await,
            Err(error) => Err(error),
        };
        // If this fails, the controller releases the replica later.
        let released = self.record(replica, VolumeChange::Release { home: None }).await;
        done.and_then(|done| released.map(|()| done))
    }

    /// The backups of a service or of one of its replicas, newest first. An empty service name lists all backups. The
    /// node `near` is queried first.
    pub async fn list(
        &self,
        service: &str,
        slot: Option<u32>,
        near: Option<NodeId>,
    ) -> Result<Vec<v1::VolumeBackup>, VolumeError> {
        let state = self.store.snapshot();
        let repository = repository(&state, &self.security)?;
        let mut connected = near.into_iter().chain(self.streams.sessions.nodes());
        let node = connected.find(|node| self.streams.check(*node, "").is_ok());
        let node = node.ok_or(VolumeError::NoReader)?;
        let task = Task::ListBackups(v1::ListVolumeBackups { service: service.to_owned(), slot });
        let task = v1::VolumeTask { repository: Some(repository), task: Some(task) };
        let _shared = self.repository.read().await;
        Ok(self.streams.run(node, &state.node_name(node), task, &|_| {}).await?.backups)
    }

    /// Deletes the old backups of the replica's service, unless that was done within a day. Its node does the work.
    pub async fn prune(&self, replica: &Replica) {
        let (service, state) = (&replica.service, self.store.snapshot());
        let (Some(policy), Some(node)) = (&service.spec.backup, replica.node(&state)) else { return };
        if !self.begins_to_prune(Some(service.id)) {
            return;
        }
        let task = v1::PruneVolumeBackups {
            service: service.spec.name.clone(),
            keep_last: policy.keep.last,
            keep_daily: policy.keep.daily,
            keep_weekly: policy.keep.weekly,
            keep_monthly: policy.keep.monthly,
            ..Default::default()
        };
        self.run_prune(node, task).await;
    }

    /// Deletes what volume copies have left in the repository, at most once a day. This is separate from `prune`
    /// because a cluster may copy volumes without having a backup schedule.
    pub async fn prune_copies(&self, node: NodeId) {
        if self.begins_to_prune(None) {
            self.run_prune(node, v1::PruneVolumeBackups::default()).await;
        }
    }

    async fn run_prune(&self, node: NodeId, task: v1::PruneVolumeBackups) {
        let (state, service) = (self.store.snapshot(), task.service.clone());
        let Ok(repository) = repository(&state, &self.security) else { return };
        let task = v1::VolumeTask { repository: Some(repository), task: Some(Task::Prune(task)) };
        let _alone = self.repository.write().await;
        if let Err(error) = self.streams.run(node, &state.node_name(node), task, &|_| {}).await {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(service, error, "cannot delete old volume backups; retrying tomorrow");
        }
    }

    fn begins_to_prune(&self, service: Option<ServiceId>) -> bool {
        let mut pruned = self.pruned.lock();
        let is_recent = |last: &Instant| last.elapsed() < PRUNE_EVERY;
        let was_done = match service {
            Some(_) => pruned.get(&service).is_some_and(is_recent),
            // Each prune also deletes what copies have left.
            None => pruned.values().any(is_recent),
        };
        if !was_done {
            pruned.insert(service, Instant::now());
        }
        !was_done
    }
}

/// Extracts the backup that an agent has taken from its result.
pub(super) fn new_backup(result: v1::VolumeTaskResult, node: &str) -> Result<v1::VolumeBackup, VolumeError> {
    let unnamed = || {
        let (node, reason) = (node.to_owned(), "no backup was reported".to_owned());
        VolumeError::Failed { node, reason, unchanged: true }
    };
    result.backups.into_iter().next().ok_or_else(unnamed)
}

/// Whether the cluster uses volume backups.
fn uses_backups(state: &ClusterState, replica: &Replica) -> bool {
    replica.service.spec.backup.is_some() || state.settings().config.volume_backups.location.is_some()
}

/// How the agent keeps the backup's content consistent.
fn consistency(method: &BackupMethod) -> Option<Consistency> {
    let program = |command: &Vec<String>| v1::ContainerProgram { command: command.clone() };
    match method {
        BackupMethod::Copy | BackupMethod::Stop => None,
        BackupMethod::Dump { dump, .. } => Some(Consistency::Dump(program(dump))),
        BackupMethod::Hold(hold) => Some(Consistency::Hold(program(hold))),
        BackupMethod::Pause => Some(Consistency::Pause(v1::PauseContainer {})),
    }
}
