//! Volume task errors and their status codes.

use tonic::Code;

use super::ErrorParts;

/// Why a volume operation failed. Each message ends with the command to run next, if there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    #[error(
        "no location is configured for volume backups. Choose a directory that all nodes share, or \
         s3://BUCKET/PREFIX: skein cluster config --set volume_backups.location=LOCATION"
    )]
    NoRepository,
    #[error(
        "volume backups require a secret for their password, but this cluster has no cluster key: see \
         docs/security.md to secure it"
    )]
    NoClusterKey,
    #[error("the secret {name} must contain {what}: skein secret set {name}")]
    NoSecret { name: String, what: &'static str },
    #[error("{node} {why}")]
    Unreachable { node: String, why: String },
    #[error("the agent on {node} runs an older version that does not support volumes: update it")]
    OldAgent { node: String },
    #[error("{node}: {reason}")]
    Failed {
        node: String,
        reason: String,
        /// The agent did not modify any volume.
        unchanged: bool,
    },
    #[error("the connection to {node} was lost, which aborted the task: run the command again")]
    Lost { node: String },
    #[error("no connected node can read the backups: skein node ls")]
    NoReader,
    #[error(
        "the volumes of {name} are being backed up or restored: wait until that finishes, then run the \
         command again"
    )]
    Busy { name: String },
    #[error("{name} is not ready, and its backup policy runs commands in it: skein service ps {service}")]
    NotReady { name: String, service: String },
    #[error(
        "the last restore of {name} has not succeeded, so its volumes may be incomplete: retry skein volume \
         restore {name}, or add --cancel"
    )]
    Incomplete { name: String },
    #[error("{name} has no local volumes")]
    NoVolumes { name: String },
    #[error("{name} has not run yet, so it has no node: choose one with --to NODE")]
    NoNode { name: String },
    #[error("there is no such backup of {name}: skein volume backups {name}")]
    NoBackup { name: String },
    #[error(
        "this backup of {name} is the output of a dump command, but its service has no command to load it: \
         set dump and load in x-skein.backup"
    )]
    NoLoader { name: String },
    #[error(
        "{node} has a stale copy of the volumes of {name}, and this backup can be loaded only into empty \
         volumes. Delete the copy first: skein volume ls --node {node}, then skein volume rm"
    )]
    FormerCopy { name: String, node: String },
    #[error("the latest backup of {name} is older than x-skein.backup.on_node_loss allows")]
    TooOld { name: String },
    #[error("{node} is back online")]
    CameBack { node: String },
    #[error("{name} did not stop in time: skein service ps {service}")]
    NotStopped { name: String, service: String },
    #[error("{name} cannot be restored while a recovery is in progress: {why}")]
    RecoveryOpen { name: String, why: String },
    #[error("volume {volume} on {node} holds data for {replica}: remove the service first")]
    InUse { volume: String, node: String, replica: String },
    #[error(
        "{node} already has a volume {volume}: choose another name, or delete it first: skein volume rm {volume} --node {node}"
    )]
    Exists { node: String, volume: String },
    #[error(
        "{error}. The content that was saved for the copy stays in the repository until old backups are deleted, because it \
         could not be deleted now: {reason}"
    )]
    CopyNotDeleted { error: Box<VolumeError>, reason: Box<VolumeError> },
    #[error("this could not be recorded: {0}")]
    NotRecorded(String),
    #[error("this master is no longer the leader; the next leader will continue")]
    Stopping,
}

pub(super) fn parts(error: &VolumeError) -> ErrorParts {
    let (code, reason) = match error {
        VolumeError::CopyNotDeleted { error, .. } => return parts(error),
        VolumeError::Exists { .. } => (Code::AlreadyExists, "ALREADY_EXISTS"),
        VolumeError::NoRepository | VolumeError::NoClusterKey | VolumeError::NoSecret { .. } => {
            (Code::FailedPrecondition, "NO_REPOSITORY")
        }
        VolumeError::Unreachable { .. } | VolumeError::NoReader => (Code::Unavailable, "NODE_UNREACHABLE"),
        VolumeError::Lost { .. } => (Code::Unavailable, "VOLUME_TASK_LOST"),
        VolumeError::Failed { .. } => (Code::FailedPrecondition, "VOLUME_TASK_FAILED"),
        VolumeError::NoBackup { .. } => (Code::NotFound, "NO_BACKUP"),
        VolumeError::Stopping => (Code::Unavailable, "STOPPING"),
        VolumeError::OldAgent { .. }
        | VolumeError::Busy { .. }
        | VolumeError::Incomplete { .. }
        | VolumeError::NotReady { .. }
        | VolumeError::NoVolumes { .. }
        | VolumeError::NoNode { .. }
        | VolumeError::NoLoader { .. }
        | VolumeError::FormerCopy { .. }
        | VolumeError::TooOld { .. }
        | VolumeError::CameBack { .. }
        | VolumeError::NotStopped { .. }
        | VolumeError::RecoveryOpen { .. }
        | VolumeError::InUse { .. }
        | VolumeError::NotRecorded(_) => (Code::FailedPrecondition, "VOLUME_NOT_READY"),
    };
    ErrorParts::new(code, reason)
}
