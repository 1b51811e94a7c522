//! Volume backups: the cluster's backup records for each replica, and the commands that change them.
//!
//! Invariant: the records stay small. The backups themselves, with their sizes and files, are listed in the repository.
//!
//! See `master/planner` for when a backup is due, and `volumes` in the `master` crate for how one is taken.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use skein_common::{NodeId, ServiceId, Timestamp, instance::Slot};

/// Backoff after the first failure. It doubles with each further failure.
const RETRY_AFTER: Duration = Duration::from_mins(10);
/// Maximum backoff after a failure: a backup may stop the replica each time.
const RETRY_AT_LEAST_EVERY: Duration = Duration::from_hours(6);

/// The backup record of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaBackups {
    /// When the latest backup that the replica's data descends from started. `None` = its volumes are new, so they must
    /// not supersede existing backups.
    pub last: Option<Timestamp>,
    /// Backups exist, but the volumes no longer descend from them, as after a return to a snapshot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub diverged: bool,
    /// See [`Self::latest`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saved: Option<SavedBackup>,
    /// When a move, or a restore of other data, has made a backup due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsaved_since: Option<Timestamp>,
    /// The failures since then.
    pub failure: Option<BackupFailure>,
    /// The restores that failed since then.
    pub failed_restore: Option<BackupFailure>,
    /// No instance of the replica runs until this has finished.
    pub(crate) stopped_for: Option<StopCause>,
    /// A failed restore may have replaced only part of the data.
    pub incomplete: bool,
    /// Id of the backup that a command in its container has yet to read, because the replica moved without its data.
    pub unread: Option<String>,
    /// Nodes with a stale copy of the replica's volumes, from before it switched to another copy. The replica does not
    /// run on them.
    pub former_copies: BTreeSet<NodeId>,
}

/// What a backup task has saved.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SavedBackup {
    pub at: Timestamp,
    pub location: Option<String>,
    /// Empty if it is the output of a command.
    pub volumes: Vec<String>,
    /// How long its writers were frozen.
    pub pause: Duration,
    /// It lacks the host paths, because an attempt with them has failed.
    pub omits_host_paths: bool,
    /// The latest backup that does not.
    pub complete_at: Option<Timestamp>,
    /// The directories of the volumes that still await their first write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unwritten: Vec<String>,
}

impl ReplicaBackups {
    /// The backup from [`Self::last`]; `None` = an earlier version has saved it, or a restore has set that time.
    #[must_use]
    pub fn latest(&self) -> Option<&SavedBackup> {
        self.saved.as_ref().filter(|saved| Some(saved.at) == self.last)
    }

    pub(crate) const fn diverge(&mut self) {
        self.diverged |= self.last.take().is_some();
    }

    /// The cause of the replica's `Hold::Volumes`.
    #[must_use]
    pub const fn hold(&self) -> Option<&StopCause> {
        self.stopped_for.as_ref()
    }

    /// Whether the replica lacks data that a restore has yet to bring. A backup of it would be worthless.
    #[must_use]
    pub const fn lacks_data(&self) -> bool {
        self.incomplete || self.unread.is_some()
    }
}

/// The restore point that a task reads.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupSource {
    pub id: String,
    pub created_at: Option<Timestamp>,
    /// Empty if the backup is the output of a command.
    pub volumes: Vec<String>,
    /// Set while the data is on a node instead of in the repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<NodeCopy>,
    /// It is not among the backups of the replica that receives it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_foreign: bool,
}

/// Volumes on a node that no replica uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCopy {
    pub node: NodeId,
    /// The name of each volume or the path on the node, by its name in a backup.
    pub sources: BTreeMap<String, String>,
}

/// What a replica has left on a node when it continued on another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftCopy {
    pub node: NodeId,
    /// A machine that leaves the cluster and joins again keeps only its name.
    pub node_name: String,
    /// When the replica stopped writing to it.
    pub at: Timestamp,
    /// The name of each volume or the path on the node, by its name in a backup.
    pub sources: BTreeMap<String, String>,
    /// A move has left it, and no restore has taken the replica to other data since.
    pub is_original: bool,
    /// Its data did not descend from a backup, so it may be an empty successor of the data in earlier ones.
    pub is_new: bool,
    /// The node on which the replica has continued most recently.
    pub successor: NodeId,
}

/// Consecutive failures of backups or restores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    /// Time of the first failure.
    pub since: Timestamp,
    /// Time of the last failure.
    pub at: Timestamp,
    pub count: u32,
    /// The reason for the last failure.
    pub reason: String,
}

impl BackupFailure {
    /// When the next attempt is due.
    #[must_use]
    pub fn retry_at(&self) -> Timestamp {
        let factor = 1u32.checked_shl(self.count.saturating_sub(1)).unwrap_or(u32::MAX);
        self.at + RETRY_AFTER.saturating_mul(factor).min(RETRY_AT_LEAST_EVERY)
    }
}

/// Why the masters keep a replica stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopCause {
    Backup,
    Restore {
        /// Id of the backup; empty = the volumes are lost, and no restore has been requested.
        backup: String,
        /// The volumes to write; empty = the replica only moves, because a command will read the backup.
        volumes: Vec<String>,
        /// The node that receives the volumes.
        node: NodeId,
        /// Set when the masters restore the replica automatically because this node, which had its volumes, is lost.
        #[serde(default)]
        lost: Option<NodeId>,
        /// Why it failed; empty = it is in progress, and a new leader resumes it.
        problem: String,
    },
    /// Its volumes move to this node.
    Move {
        node: NodeId,
    },
}

impl StopCause {
    /// The node that receives the volumes.
    #[must_use]
    pub const fn destination(&self) -> Option<NodeId> {
        match self {
            Self::Backup => None,
            Self::Restore { node, .. } | Self::Move { node } => Some(*node),
        }
    }

    /// Whether a backup, restore or move is in progress.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        match self {
            Self::Backup | Self::Move { .. } => true,
            Self::Restore { problem, .. } => problem.is_empty(),
        }
    }
}

/// The explanation shown for the pending instance.
impl fmt::Display for StopCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup => f.write_str("waiting for its volumes to be backed up"),
            Self::Move { .. } => f.write_str("waiting for its volumes to be moved"),
            Self::Restore { problem, .. } if problem.is_empty() => {
                f.write_str("waiting for its volumes to be restored")
            }
            Self::Restore { backup, problem, .. } if backup.is_empty() => write!(
                f,
                "waiting for its volumes: {problem}; run skein volume restore with --to NODE, or with --cancel to start empty"
            ),
            Self::Restore { problem, .. } => write!(
                f,
                "its volumes were not restored: {problem}; run skein volume restore again, or add --cancel"
            ),
        }
    }
}

/// A change to the backup record of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCommand {
    pub service: ServiceId,
    pub slot: Slot,
    pub change: VolumeChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeChange {
    /// A backup that started at this time is complete.
    BackedUp {
        at: Timestamp,
    },
    BackupFailed {
        reason: String,
    },
    /// Stops the replica. It stays stopped until `Release`.
    Stop {
        cause: StopCause,
    },
    /// The replica resumes if its volumes are unchanged.
    RestoreFailed {
        reason: String,
        #[serde(default)]
        unchanged: bool,
    },
    /// The replica is waiting for its lost node, although its service is configured to resume from a backup.
    NotMoved {
        reason: String,
    },
    /// Lets the replica run again.
    Release {
        /// The node that has its volumes from now on; `None` = as before. The stored name is unrelated to a
        /// project's home.
        home: Option<NodeId>,
    },
    /// The command in the container has read the backup, or has failed.
    Loaded {
        /// Why it failed; empty = it succeeded.
        problem: String,
    },
    /// A move that did not finish may have left a copy on this node, which is now stale.
    CopyAbandoned {
        node: NodeId,
    },
    /// A user has deleted the stale copy of the volumes on this node.
    FormerCopyDeleted {
        node: NodeId,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_retries_use_exponential_backoff() {
        let at = Timestamp::from_unix_ms(1_700_000_000_000);
        let minutes = |count| {
            let failure = BackupFailure { since: at, at, count, reason: String::new() };
            failure.retry_at().since(at).as_secs() / 60
        };
        assert_eq!([1, 2, 3, 6, 40].map(minutes), [10, 20, 40, 320, 360]);
    }
}
