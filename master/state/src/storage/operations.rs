//! Operations: requests that take several volume tasks, and that the masters finish without their client.
//!
//! Invariant: the steps are fixed when the operation starts, and each waits only for earlier ones. A step changes in
//! the same command that creates or finishes its task, so no leader can start it twice or miss its result.
//!
//! See `volume_tasks::operations` in `master/planner` for the transitions.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use skein_common::{NodeId, OperationId, Revision, ServiceId, Timestamp, VolumeTaskId, instance::Slot};

use super::{copies::CopyStep, volume_backups::BackupSource};
use crate::seal::CopyPurpose;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub id: OperationId,
    pub kind: OperationKind,
    /// The name of its object, which may have been removed since.
    pub target: String,
    /// A hash of the request, which distinguishes a retry from a conflicting request.
    pub fingerprint: u64,
    pub steps: Vec<OperationStep>,
    /// Why no further step may start.
    pub canceled: Option<String>,
    pub created_at: Timestamp,
    pub finished_at: Option<Timestamp>,
    /// The user whose permissions limit each step. `None` = an operator has started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployer: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationKind {
    RestoreNode(NodeRestore),
    MoveData,
    DrainNode(NodeId),
    /// The moves of a drain, for a node whose reboot waits for them.
    MoveForReboot(NodeId),
    RetireNode(NodeRetirement),
    BackUpStack(BackupCause),
    RestoreStack,
    /// Makes a sealed copy of the target.
    CopyStack(CopyPurpose),
    UpdateImage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCause {
    User,
    Schedule,
    /// A new image is waiting to be deployed.
    Release,
}

/// Removes a working node, after everything has left it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRetirement {
    pub node: NodeId,
    /// How long each [`RetirementStep`] may wait.
    pub step_timeout: Duration,
}

/// Restores the replicas that had their data on a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRestore {
    pub node: NodeId,
    /// The node is up, because it is a new machine with the name of the lost one.
    pub is_rebuilt: bool,
    /// `None` = the scheduler chooses a node when each step starts.
    pub to: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationStep {
    /// The name of a replica, stack, service, node or master.
    pub target: String,
    pub work: StepWork,
    /// The positions of the steps that must finish first. Only a retirement also needs them to succeed.
    pub after: Vec<usize>,
    pub state: OperationState,
    /// Set once the step has started. The history of tasks may no longer contain it.
    pub task: Option<VolumeTaskId>,
    /// The node that receives the data. For a move that has not started, it is only a prediction.
    pub node: Option<NodeId>,
    /// Why the step did not succeed, or is not expected to.
    pub message: String,
    /// What the user should know about a step that succeeded.
    pub notes: Vec<String>,
    /// Set once a step without a task has begun to wait for its result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    /// The last lines of the container or command that has made the step fail.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepWork {
    Restore {
        service: ServiceId,
        slot: Slot,
        /// `None` = the step fails, unless an earlier one restores all of the replica's data.
        backup: Option<BackupSource>,
    },
    Move(DataMove),
    Drain(NodeDrain),
    Retire(RetirementStep),
    BackUp(ReplicaBackup),
    Replace(Replacement),
    /// Stops the services with these names as a user would, and waits for their containers.
    Stop(Vec<String>),
    Start {
        services: Vec<String>,
        awaits_ready: bool,
    },
    Copy(CopyStep),
    /// Waits for the operation that rehearses an image update.
    Rehearse(OperationId),
    /// Deploys this image, unless the stack has changed since the revision.
    Release {
        reference: String,
        since: Revision,
    },
}

/// Backs up one replica of a stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaBackup {
    pub service: ServiceId,
    pub slot: Slot,
    /// Its pause overlaps those of the operation's other such steps.
    pub shares_pause: bool,
    /// Later writes no longer affect the backup. Recorded only before a release, which waits for it.
    pub is_captured: bool,
    /// Set once the step has succeeded.
    pub saved: Option<BackupSource>,
}

/// Replaces the data of a replica, which need not exist before the step starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub service: String,
    pub slot: Slot,
    /// The stack and the service that the backup was taken of.
    pub from_stack: String,
    pub from_service: String,
    pub backup: BackupSource,
}

/// The steps of a retirement in their order. The moves and the drain follow the first one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetirementStep {
    LeaveTraffic,
    AwaitDrain,
    /// The replicas that were ready on the node.
    AwaitReplicas(Vec<(ServiceId, Slot)>),
    RemoveNode,
    /// The step's target is the master.
    RemoveMaster,
}

/// Moves the data that the step's target has on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataMove {
    pub from: NodeId,
    /// `None` = chosen when the step starts.
    pub to: Option<NodeId>,
    /// The nodes that are not chosen, because the user is about to drain them.
    pub avoid: Vec<NodeId>,
    pub accepts_change: bool,
    pub may_stop: bool,
}

/// Drains a node whose data has moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDrain {
    pub node: NodeId,
    /// Otherwise only the data of highly available services moves.
    pub moves_all: bool,
    /// The deadline for the instances that are left, from the start of this step.
    pub within: Option<Duration>,
}

/// The state of a step, or of a whole operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationState {
    Waiting,
    Running,
    Succeeded,
    /// The step was no longer necessary.
    Skipped,
    Failed,
    Canceled,
}

impl Operation {
    #[must_use]
    pub const fn is_active(&self) -> bool {
        self.finished_at.is_none()
    }

    /// A cancellation that came too late to affect a step does not count.
    #[must_use]
    pub fn state(&self) -> OperationState {
        if self.is_active() {
            return OperationState::Running;
        }
        // The first step that does not succeed cancels the rest of a retirement.
        if let OperationKind::CopyStack(_)
        | OperationKind::RetireNode(_)
        | OperationKind::RestoreStack
        | OperationKind::UpdateImage = self.kind
        {
            let first = self.steps.iter().find(|step| step.is_unsuccessful());
            return first.map_or(OperationState::Succeeded, |step| step.state);
        }
        let mut outcomes = [OperationState::Canceled, OperationState::Failed].into_iter();
        outcomes
            .find(|outcome| self.steps.iter().any(|step| step.state == *outcome))
            .unwrap_or(OperationState::Succeeded)
    }

    /// The step that finishes a sealed copy, whose name is its target.
    #[must_use]
    pub fn copy_step(&self) -> Option<&OperationStep> {
        self.steps.last().filter(|_| matches!(self.kind, OperationKind::CopyStack(_)))
    }

    /// The node whose data the operation gives up, so that its return cancels the operation.
    #[must_use]
    pub fn lost_node(&self) -> Option<NodeId> {
        let OperationKind::RestoreNode(restore) = self.kind else { return None };
        (!restore.is_rebuilt).then_some(restore.node)
    }
}

impl OperationKind {
    /// The node that the operation empties, so that it receives no data and its activation cancels the operation.
    #[must_use]
    pub const fn drained_node(self) -> Option<NodeId> {
        match self {
            Self::DrainNode(node) | Self::RetireNode(NodeRetirement { node, .. }) => Some(node),
            Self::MoveForReboot(node) => Some(node),
            Self::CopyStack(_)
            | Self::BackUpStack(_)
            | Self::RestoreStack
            | Self::UpdateImage
            | Self::RestoreNode(_)
            | Self::MoveData => None,
        }
    }
}

impl OperationStep {
    /// A step that has not started.
    #[must_use]
    pub const fn new(target: String, work: StepWork) -> Self {
        Self {
            target,
            work,
            after: Vec::new(),
            state: OperationState::Waiting,
            task: None,
            node: None,
            message: String::new(),
            notes: Vec::new(),
            started_at: None,
            log: Vec::new(),
        }
    }

    #[must_use]
    pub const fn is_unsuccessful(&self) -> bool {
        matches!(self.state, OperationState::Failed | OperationState::Canceled)
    }

    #[must_use]
    pub const fn is_finished(&self) -> bool {
        !matches!(self.state, OperationState::Waiting | OperationState::Running)
    }

    #[must_use]
    pub const fn replica(&self) -> Option<(ServiceId, Slot)> {
        let StepWork::Restore { service, slot, .. } = &self.work else { return None };
        Some((*service, *slot))
    }

    #[must_use]
    pub const fn backup(&self) -> Option<&BackupSource> {
        match &self.work {
            StepWork::Restore { backup, .. } | StepWork::BackUp(ReplicaBackup { saved: backup, .. }) => {
                backup.as_ref()
            }
            StepWork::Copy(CopyStep::Restore { backup, .. }) => backup.as_ref(),
            StepWork::Replace(work) => Some(&work.backup),
            _ => None,
        }
    }
}
