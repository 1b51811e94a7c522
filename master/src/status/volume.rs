//! Volume task errors and their status codes.

use tonic::{Code, Status};

use super::{CallError, ErrorParts};

/// Why a volume operation failed. Each message ends with the command to run next, if there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    #[error(
        "the cluster has no repository for volume backups: unless they are off, it creates one once it has a \
         cluster key, a service with data, and an agent that runs as root. To choose another location, run skein \
         cluster config --set volume_backups.location=LOCATION"
    )]
    NoRepository,
    #[error(
        "the volume backup password must be stored in a secret, but this cluster has no cluster key: see \
         docs/operate/enable-tls.md to secure it"
    )]
    NoClusterKey,
    #[error("the secret {name} must contain {what}; run skein secret set {name} to set it")]
    NoSecret { name: String, what: &'static str },
    #[error("{node} {why}")]
    Unreachable { node: String, why: String },
    #[error("{node} has not reported its volumes yet: retry, or check it with skein node inspect {node}")]
    NotSurveyed { node: String },
    #[error("{node}: {reason}")]
    Failed {
        node: String,
        reason: String,
        /// The agent did not modify any volume.
        unchanged: bool,
    },
    #[error("the connection to {node} was lost, which aborted the task: run the command again")]
    Lost { node: String },
    #[error("no connected node can read the backups; run skein node ls to check node status")]
    NoReader,
    #[error(
        "{name} is not ready, so its backup commands cannot run; run skein service ps {service} for details"
    )]
    NotReady { name: String, service: String },
    #[error("{name} has no volume or host path with data that backups cover: see skein volume ls")]
    NoVolumes { name: String },
    #[error("{name} has not run on any node yet: choose a node with --to NODE")]
    NoNode { name: String },
    #[error("backup not found for {name}; run skein volume backups {name} to list its backups")]
    NoBackup { name: String },
    #[error("{name} cannot be restored while a recovery is in progress: {why}")]
    RecoveryOpen { name: String, why: String },
    #[error("volume {volume} on {node} holds data for {replica}: remove the service first")]
    InUse { volume: String, node: String, replica: String },
    #[error(
        "{node} already has a volume named {volume}: choose another name, or delete the existing volume \
         with skein volume rm {volume} --node {node}"
    )]
    Exists { node: String, volume: String },
    #[error(
        "{name} has no matching backup in this cluster, but cluster {cluster} has one: add --from-cluster {cluster} \
         to restore it"
    )]
    OtherCluster { name: String, cluster: String },
    #[error("no volume task has a unique ID that starts with {0}; run skein volume tasks to list them")]
    NoTask(String),
    #[error("no operation has a unique ID that starts with {0}; run skein operation ls to list them")]
    NoOperation(String),
    /// The planner has rejected or ended a task.
    #[error("{0}")]
    Rejected(String),
    #[error("failed to record the volume operation: {0}")]
    NotRecorded(String),
    #[error("this master is no longer the leader; the next leader will resume the operation")]
    Stopping,
}

impl From<VolumeError> for Status {
    fn from(error: VolumeError) -> Self {
        CallError::from(error).into()
    }
}

pub(super) fn parts(error: &VolumeError) -> ErrorParts {
    let (code, reason) = match error {
        VolumeError::Exists { .. } => (Code::AlreadyExists, "ALREADY_EXISTS"),
        VolumeError::NoRepository | VolumeError::NoClusterKey | VolumeError::NoSecret { .. } => {
            (Code::FailedPrecondition, "NO_REPOSITORY")
        }
        VolumeError::Unreachable { .. } | VolumeError::NoReader => (Code::Unavailable, "NODE_UNREACHABLE"),
        VolumeError::NotSurveyed { .. } => (Code::Unavailable, "NODES_NOT_REPORTED"),
        VolumeError::Lost { .. } => (Code::Unavailable, "VOLUME_TASK_LOST"),
        VolumeError::Failed { .. } => (Code::FailedPrecondition, "VOLUME_TASK_FAILED"),
        VolumeError::NoTask(_) | VolumeError::NoOperation(_) => (Code::NotFound, "NOT_FOUND"),
        VolumeError::NoBackup { .. } | VolumeError::OtherCluster { .. } => (Code::NotFound, "NO_BACKUP"),
        VolumeError::Stopping => (Code::Unavailable, "STOPPING"),
        VolumeError::NotReady { .. }
        | VolumeError::NoVolumes { .. }
        | VolumeError::NoNode { .. }
        | VolumeError::RecoveryOpen { .. }
        | VolumeError::InUse { .. }
        | VolumeError::Rejected(_)
        | VolumeError::NotRecorded(_) => (Code::FailedPrecondition, "VOLUME_NOT_READY"),
    };
    ErrorParts::new(code, reason)
}
