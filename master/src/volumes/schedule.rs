//! While this master is the leader: takes scheduled volume backups, restores the replicas of lost nodes from their
//! backups, and resumes a previous leader's unfinished work.
//!
//! Invariant: at most one backup runs per node, and at most [`AT_ONCE`] across the cluster. All work is derived from
//! the state, so a missed or failed backup is picked up again.
//!
//! See `master/planner` for which replicas are due and `volumes` for how a backup is taken.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{NodeId, ServiceId, instance::Slot};
use skein_master_consensus::store::Store;
use skein_master_planner::{node_loss::lost_replicas, volume_backups::due};
use skein_master_state::{
    ClusterState,
    volume_backups::{ReplicaBackups, StopCause},
};
use tokio::time::{sleep, timeout};

use crate::{
    term_task_group::TermTaskGroup,
    volumes::{LeaderVolumes, Replica, RestoreOrder, VolumeError},
};

/// Maximum number of concurrent backups. They share the repository and its network bandwidth.
const AT_ONCE: usize = 4;
/// Interval between checks while the state is unchanged.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// Minimum interval between checks.
const PAUSE: Duration = Duration::from_secs(1);

/// Replicas with a volume task in progress, each with the node that runs it.
type BusyReplicas = BTreeMap<(ServiceId, Slot), Option<NodeId>>;

/// Runs until this master loses leadership.
pub async fn run(store: Store, volumes: Arc<LeaderVolumes>, tasks: TermTaskGroup) {
    let looking = async {
        let mut changed = store.changed();
        loop {
            start_due_work(&store, &volumes, &tasks);
            sleep(PAUSE).await;
            let _unchanged = timeout(LOOK_EVERY, changed.changed()).await;
        }
    };
    tokio::select! {
        () = looking => {}
        () = tasks.stopped() => {}
    }
}

/// Starts all work that is due.
fn start_due_work(store: &Store, volumes: &Arc<LeaderVolumes>, tasks: &TermTaskGroup) {
    // Read this before the state, so that a restore that has just finished is not seen as interrupted.
    let busy = volumes.busy();
    let state = store.snapshot();
    continue_work(&state, &busy, volumes, tasks);
    let mut nodes = busy.values().flatten().copied().collect();
    leave_lost_nodes(&state, store, &busy, &mut nodes, volumes, tasks);
    begin_due(&state, store, nodes, volumes, tasks);
}

/// Moves the replicas of lost nodes to nodes that have no other volume task.
fn leave_lost_nodes(
    state: &ClusterState,
    store: &Store,
    busy: &BusyReplicas,
    nodes: &mut BTreeSet<NodeId>,
    volumes: &Arc<LeaderVolumes>,
    tasks: &TermTaskGroup,
) {
    for lost in lost_replicas(state, store.now()) {
        let Some(service) = state.service(lost.service) else { continue };
        if busy.contains_key(&(lost.service, lost.slot)) {
            continue;
        }
        if let Ok(node) = lost.target {
            let is_connected = volumes.streams.sessions.of(node).is_some();
            if !is_connected || nodes.len() >= AT_ONCE || !nodes.insert(node) {
                continue;
            }
        }
        let (volumes, replica) = (volumes.clone(), Replica::new(state, service, lost.slot));
        tasks.spawn_until_end(async move {
            if let Err(error) = volumes.leave_lost_node(&replica, &lost).await {
                log_task_failure(&replica, &error, "restore");
            }
        });
    }
}

/// Starts due backups on nodes that have none in progress.
fn begin_due(
    state: &ClusterState,
    store: &Store,
    mut nodes: BTreeSet<NodeId>,
    volumes: &Arc<LeaderVolumes>,
    tasks: &TermTaskGroup,
) {
    for due in due(state, store.now()) {
        let Some(service) = state.service(due.service) else { continue };
        // After an election agents need a moment to find the new leader.
        let is_connected = volumes.streams.sessions.of(due.node).is_some();
        if !is_connected || nodes.len() >= AT_ONCE || !nodes.insert(due.node) {
            continue;
        }
        let (volumes, replica) = (volumes.clone(), Replica::new(state, service, due.slot));
        tasks.spawn_until_end(async move {
            match volumes.back_up(&replica, &|_| {}).await {
                Ok(backup) => {
                    let (replica, node, bytes) = (&replica.name, backup.node, backup.size_bytes);
                    tracing::info!(replica, node, bytes, "volumes backed up");
                }
                Err(error) => return log_task_failure(&replica, &error, "backup"),
            }
            volumes.prune(&replica).await;
        });
    }
}

/// Releases replicas that were stopped for a backup, and resumes unfinished restores.
fn continue_work(
    state: &ClusterState,
    busy: &BusyReplicas,
    volumes: &Arc<LeaderVolumes>,
    tasks: &TermTaskGroup,
) {
    for (service, slot, cause) in state.stopped_slots() {
        if busy.contains_key(&(service, slot)) {
            continue;
        }
        let Some(service) = state.service(service) else { continue };
        let (volumes, replica) = (volumes.clone(), Replica::new(state, service, slot));
        match cause.clone() {
            StopCause::Backup => tasks.spawn_until_end(async move {
                let is_stopped = |known: &ReplicaBackups| known.stopped_for == Some(StopCause::Backup);
                if let Err(error) = volumes.release(&replica, is_stopped).await {
                    log_task_failure(&replica, &error, "release");
                }
            }),
            StopCause::Restore { backup, volumes: names, node, lost, problem }
                if problem.is_empty() && volumes.streams.sessions.of(node).is_some() =>
            {
                let order = RestoreOrder { replica, backup, volumes: names, node, lost };
                tasks.spawn_until_end(async move {
                    if let Err(error) = volumes.resume(&order).await {
                        log_task_failure(&order.replica, &error, "restore");
                    }
                });
            }
            // Its node is not connected yet, or the restore failed and needs a user's decision.
            StopCause::Restore { .. } => {}
        }
    }
    for (service, slot) in state.unread_slots().filter(|replica| !busy.contains_key(replica)) {
        let Some(service) = state.service(service) else { continue };
        let (volumes, replica) = (volumes.clone(), Replica::new(state, service, slot));
        if replica.is_ready(state) {
            tasks.spawn_until_end(async move {
                if let Err(error) = volumes.read_backup(&replica).await {
                    log_task_failure(&replica, &error, "restore");
                }
            });
        }
    }
}

fn log_task_failure(replica: &Replica, error: &VolumeError, task: &'static str) {
    // Another task is using these volumes, or the next leader will continue.
    if !matches!(error, VolumeError::Busy { .. } | VolumeError::Stopping) {
        let (replica, error) = (&replica.name, error as &dyn std::error::Error);
        tracing::warn!(replica, task, error, "a volume task failed");
    }
}
