//! Volume tasks: backups, restores, copies, moves and repository maintenance, as replicated state machines.
//!
//! Invariant: a task's step and its effects on replicas change in one command, so a leader can fail between any two
//! commands. An update is rejected if another one was committed after it was decided.
//!
//! See `volume_tasks` in `master/planner` for the transitions.

use std::{sync::Arc, time::Duration};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, NodeId, OperationId, Revision, ServiceId, Timestamp, VolumeTaskId, instance::Slot,
    node::Availability,
};

pub use crate::storage::volume_backups::BackupSource;
use crate::storage::{
    backup_holders::BackupHolders,
    copies::StackDrills,
    data_locations::{FoundData, VolumeMove},
    mirrors::Conversion,
    operations::{BackupCause, Operation, OperationKind},
    volume_backups::{LeftCopy, SavedBackup, VolumeCommand},
};
use crate::workloads::{deployments::DeployStack, image_updates::FollowedTag};

/// The number of finished backups, restores and copies that are kept.
const HISTORY: usize = 100;
/// The number of finished operations that are kept. Each may have a step for every replica of a node.
const OPERATION_HISTORY: usize = 20;
/// Longer than the interval between prunes, which is measured from the previous one.
const PRUNES_KEPT_FOR: Duration = Duration::from_hours(48);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeTask {
    pub id: VolumeTaskId,
    /// Increases with each update.
    pub version: u32,
    pub work: VolumeWork,
    /// The name of the replica, volume or service.
    pub target: String,
    /// The stack whose deployers may see and cancel the task; empty = none.
    pub stack: String,
    /// The node that runs the current step.
    pub node: NodeId,
    pub step: TaskStep,
    /// How often the current step was sent to an agent. It is committed before the agent is called.
    pub attempts: u32,
    pub created_at: Timestamp,
    /// When the current step times out, or when the task finished.
    pub deadline: Timestamp,
    /// Why the task failed, or what a successful prune has deleted early.
    pub problem: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeWork {
    Backup {
        service: ServiceId,
        slot: Slot,
        /// The user has confirmed that new volumes supersede the existing backups.
        fresh_start: bool,
        /// Only the volumes are saved, because an attempt with the host paths has failed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        omits_host_paths: bool,
    },
    Restore(RestoreWork),
    /// Restores a backup into volumes that do not exist yet.
    Extract {
        backup: BackupSource,
        volumes: Vec<String>,
        /// The name of the service that is expected to mount them.
        service: String,
        slot: u32,
        path: String,
    },
    Copy(CopyWork),
    Move(MoveWork),
    Prune {
        /// `None` = only what copies have left behind, and what exceeds the budget in the cluster.
        service: Option<ServiceId>,
    },
    Verify,
    /// The leader chooses the holders of the repository in the cluster, and copies the files that they lack.
    Replicate,
    /// Copies the state, and the backups in the cluster, to the outside location.
    Upload,
    /// Applies the service's retention to those copies.
    PruneOutside {
        service: ServiceId,
    },
    /// Deletes all backups of the service with this name.
    Forget {
        service: String,
    },
}

/// Replaces the data of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreWork {
    pub service: ServiceId,
    pub slot: Slot,
    /// `None` until the task has found the latest one.
    pub backup: Option<BackupSource>,
    /// The volumes that receive the data, in the order of the backup's volumes.
    pub volumes: Vec<String>,
    /// The only file or directory to restore; empty = everything.
    pub path: String,
    /// Set if the masters started the restore because this node is lost.
    pub lost: Option<NodeId>,
    /// The replica dumps its current data before it loads the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub saves_first: bool,
}

/// Copies a volume to a new one through the repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyWork {
    pub from: NodeId,
    pub volume: String,
    pub to: NodeId,
    pub new_volume: String,
    /// Copy even while a running container uses the volume.
    pub while_used: bool,
    /// The ID of the uploaded content, once it is saved.
    pub snapshot: String,
}

/// Moves the volumes of the task's target to the task's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveWork {
    pub from: NodeId,
    pub volumes: Vec<String>,
    /// The replicas that have or use the volumes. None of them runs during the last pass.
    pub replicas: Vec<(ServiceId, Slot)>,
    /// Data that cannot move, such as host paths, may stay behind.
    pub accepts_change: bool,
    /// Otherwise the move fails if a replica is running.
    pub may_stop: bool,
    /// When the last pass started.
    pub stopped_at: Timestamp,
    /// How often the task has returned to its first copy.
    pub restarts: u32,
    /// Set once the task has activated its paused source: the node's `user_revision` at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_at: Option<Revision>,
    /// Then `from` can also be the task's node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Conversion>,
    /// The replicas that were ready before they were stopped. The move succeeds once they are ready again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<(ServiceId, Slot)>,
    /// Set while the replicas are switched to the task's node: the instances that were pending at the switch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successors: Option<Vec<InstanceId>>,
}

/// A task takes a subset of these steps, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TaskStep {
    Queued,
    /// An agent opens the repository and lists the replica's backups. For a restore whose backup is known, it instead
    /// checks that the host paths are vacant.
    Opening,
    /// A move copies the volumes while they are in use. A restore adds its path to them, if that is missing.
    Copying,
    /// Waits until the replicas have stopped.
    Stopping,
    Saving,
    Writing,
    /// Waits until the replica can run its `load` command, or until the replicas of a move are ready.
    Starting,
    Loading,
    /// An agent deletes old backups, or the uploaded content of a copy.
    Deleting,
    Verifying,
    Succeeded,
    Failed,
    Canceled,
}

impl TaskStep {
    /// Whether an agent performs the step.
    #[must_use]
    pub const fn needs_agent(self) -> bool {
        use TaskStep::{Copying, Deleting, Loading, Opening, Saving, Verifying, Writing};
        matches!(self, Opening | Copying | Saving | Writing | Loading | Deleting | Verifying)
    }

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Opening => "opening",
            Self::Copying => "copying",
            Self::Stopping => "stopping",
            Self::Saving => "saving",
            Self::Writing => "writing",
            Self::Starting => "starting",
            Self::Loading => "loading",
            Self::Deleting => "deleting",
            Self::Verifying => "verifying",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Canceled => "canceled",
        }
    }
}

impl VolumeWork {
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Backup { .. } => "backup",
            Self::Restore(_) | Self::Extract { .. } => "restore",
            Self::Copy(_) => "copy",
            Self::Move(_) => "move",
            Self::Prune { .. } | Self::PruneOutside { .. } => "prune",
            Self::Upload => "upload",
            Self::Verify => "verify",
            Self::Forget { .. } => "forget",
            Self::Replicate => "replicate",
        }
    }

    /// The replica that is backed up or restored.
    #[must_use]
    pub const fn replica(&self) -> Option<(ServiceId, Slot)> {
        match self {
            Self::Backup { service, slot, .. } | Self::Restore(RestoreWork { service, slot, .. }) => {
                Some((*service, *slot))
            }
            _ => None,
        }
    }

    /// The backup that is restored.
    #[must_use]
    pub const fn source(&self) -> Option<&BackupSource> {
        match self {
            Self::Restore(restore) => restore.backup.as_ref(),
            Self::Extract { backup, .. } => Some(backup),
            _ => None,
        }
    }

    #[must_use]
    pub const fn is_maintenance(&self) -> bool {
        matches!(
            self,
            Self::Prune { .. }
                | Self::Verify
                | Self::Replicate
                | Self::Forget { .. }
                | Self::Upload
                | Self::PruneOutside { .. }
        )
    }
}

impl VolumeTask {
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.step < TaskStep::Succeeded
    }

    /// Whether it is a restore whose data is already in the volumes that it would write.
    #[must_use]
    pub fn adopts_copy(&self) -> bool {
        let VolumeWork::Restore(RestoreWork { backup: Some(backup), volumes, path, .. }) = &self.work else {
            return false;
        };
        backup.copy.as_ref().filter(|copy| copy.node == self.node && path.is_empty()).is_some_and(|copy| {
            backup.volumes.iter().zip(volumes).all(|(name, target)| {
                copy.sources
                    .get(name)
                    .is_some_and(|source| source == target || (source.starts_with('/') && name == target))
            })
        })
    }
}

/// One atomic transition.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VolumeUpdate {
    /// The [`VolumeTasks::sequence`] that the update is based on.
    pub sequence: u64,
    pub task: Option<Arc<VolumeTask>>,
    pub effects: Vec<VolumeEffect>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeEffect {
    Replica(VolumeCommand),
    /// A restore failed without stopping the replica or changing its data.
    RestoreAborted {
        service: ServiceId,
        slot: Slot,
        reason: String,
    },
    /// Clears the record of a failed restore. If the replica still lacks data, that data no longer counts as a
    /// successor of its backups.
    RestoreDismissed {
        service: ServiceId,
        slot: Slot,
    },
    /// A backup or restore succeeded, but skipped files or attributes.
    Skipped {
        service: ServiceId,
        message: String,
    },
    /// Follows `VolumeChange::BackedUp`.
    Saved {
        service: ServiceId,
        slot: Slot,
        backup: SavedBackup,
    },
    /// Follows `VolumeChange::Release`: the replica continues with these anonymous volumes and host paths.
    Restored(Vec<FoundData>),
    /// The replica continues after a move or a restore. Replaces the list of what it has left on other nodes.
    Continued {
        service: ServiceId,
        slot: Slot,
        copies: Vec<LeftCopy>,
        /// Its backups lack the data with which it continues.
        is_unsaved: bool,
    },
    Replicated(BackupHolders),
    VolumeDeleted {
        node: NodeId,
        volume: String,
    },
    /// Stores a new operation, or the next version of one.
    Operation(Arc<Operation>),
    /// The replicas switch to the copies of their volumes.
    Moved(VolumeMove),
    /// The replicas switch back to their originals, because none has started with the copies.
    MovedBack(VolumeMove),
    Converted(VolumeMove, Conversion),
    /// As a user would set it. It has no effect if that would be rejected.
    Availability {
        node: NodeId,
        availability: Availability,
        within: Option<Duration>,
    },
    LeaveTraffic(NodeId),
    /// Removes a node even though it is up. The update is rejected unless the node is vacant.
    NodeRetired(NodeId),
    /// Reserves the name of a sealed copy, or changes its expiry.
    Seal(Arc<crate::seal::Seal>),
    /// Frees the name of a copy whose volumes are deleted. It has no effect while the copy has services.
    Unseal(String),
    /// Starts or stops services as a user would. A service whose start would be rejected stays stopped.
    Switch {
        services: Vec<ServiceId>,
        runs: bool,
    },
    /// The update is rejected unless the stack is sealed.
    DeployCopy(Arc<DeployStack>),
    /// Removes the services, configs and secrets of the stack, if it is sealed.
    RemoveCopy(String),
    Drilled(String, Arc<StackDrills>),
    /// Deploys an image update, or its rollback.
    DeployUpdate(Arc<DeployStack>),
    Followed(Arc<FollowedTag>),
}

/// The active tasks and operations, and a bounded history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VolumeTasks {
    /// The number of updates so far. It rejects updates that are duplicated, late, or from a deposed leader.
    pub sequence: u64,
    pub(crate) tasks: OrdMap<VolumeTaskId, Arc<VolumeTask>>,
    pub(crate) operations: OrdMap<OperationId, Arc<Operation>>,
    /// By stack. That of a removed stack stays until the next drill of any stack.
    pub(crate) drills: OrdMap<String, Arc<StackDrills>>,
    /// By stack and tag.
    pub(crate) tags: OrdMap<(String, String), Arc<FollowedTag>>,
}

impl VolumeTasks {
    #[must_use]
    pub fn get(&self, id: VolumeTaskId) -> Option<&Arc<VolumeTask>> {
        self.tasks.get(&id)
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<VolumeTask>> {
        self.tasks.values()
    }

    pub fn active(&self) -> impl Iterator<Item = &Arc<VolumeTask>> {
        self.all().filter(|task| task.is_active())
    }

    /// The latest verification that has a result.
    #[must_use]
    pub fn last_verification(&self) -> Option<&Arc<VolumeTask>> {
        let done = self.all().filter(|task| matches!(task.step, TaskStep::Succeeded | TaskStep::Failed));
        done.filter(|task| task.work == VolumeWork::Verify).max_by_key(|task| task.deadline)
    }

    /// Stores a task. The history keeps the latest maintenance task with each outcome, because schedules and metrics
    /// are derived from it.
    pub fn put(&mut self, task: Arc<VolumeTask>) {
        if !task.is_active() {
            let finished = self.all().filter(|old| !old.is_active());
            let (maintenance, mut others): (Vec<_>, Vec<_>) =
                finished.partition(|old| old.work.is_maintenance());
            others.sort_by_key(|old| old.deadline);
            let superseded = maintenance.into_iter().filter(|old| {
                let is_expired =
                    old.work != VolumeWork::Verify && old.deadline + PRUNES_KEPT_FOR < task.deadline;
                is_expired || (old.work == task.work && old.step == task.step)
            });
            let evicted = others.into_iter().rev().skip(HISTORY - 1).chain(superseded);
            for id in evicted.map(|old| old.id).collect::<Vec<_>>() {
                self.tasks.remove(&id);
            }
        }
        self.tasks.insert(task.id, task);
    }

    #[must_use]
    pub fn operation(&self, id: OperationId) -> Option<&Operation> {
        self.operations.get(&id).map(|operation| &**operation)
    }

    pub fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.operations.values().map(|operation| &**operation)
    }

    pub fn active_operations(&self) -> impl Iterator<Item = &Operation> {
        self.operations().filter(|operation| operation.is_active())
    }

    #[must_use]
    pub fn drills_of(&self, stack: &str) -> Option<&StackDrills> {
        self.drills.get(stack).map(|drills| &**drills)
    }

    pub fn drills(&self) -> impl Iterator<Item = (&String, &Arc<StackDrills>)> {
        self.drills.iter()
    }

    pub fn tags(&self) -> impl Iterator<Item = &FollowedTag> {
        self.tags.values().map(|tag| &**tag)
    }

    pub(crate) fn put_operation(&mut self, operation: Arc<Operation>) {
        // These would soon displace all others from the history.
        if !operation.is_active() && operation.kind == OperationKind::BackUpStack(BackupCause::Schedule) {
            self.operations.remove(&operation.id);
            return;
        }
        if !operation.is_active() {
            // The backups of frequent releases make room first.
            let is_requested = |old: &Operation| old.kind != OperationKind::BackUpStack(BackupCause::Release);
            let mut finished: Vec<_> = self
                .operations()
                .filter_map(|old| Some(((is_requested(old), old.finished_at?), old.id)))
                .collect();
            finished.sort();
            for (_, id) in finished.into_iter().rev().skip(OPERATION_HISTORY - 1) {
                self.operations.remove(&id);
            }
        }
        self.operations.insert(operation.id, operation);
    }

    /// Cancels the active operations for which there is a reason. The leader then ends their steps.
    pub(crate) fn cancel_operations(&mut self, reason: impl Fn(&Operation) -> Option<String>) {
        let running = self.active_operations().filter(|operation| operation.canceled.is_none());
        let canceled =
            running.filter_map(|old| Some(Operation { canceled: Some(reason(old)?), ..old.clone() }));
        for operation in canceled.collect::<Vec<_>>() {
            self.put_operation(Arc::new(operation));
            // An update that is already proposed would undo the cancellation.
            self.sequence += 1;
        }
    }
}
