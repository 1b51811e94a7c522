//! Messages between the agent and `skein-volumes`, the process that reads and writes repositories of backups.
//!
//! The agent writes one [`Task`] to the input of the process, and then [`ToProcess`] messages. The process writes
//! [`FromProcess`] messages to its output. Each message is a line of JSON, and `Data` is followed by that many bytes.
//!
//! Invariant: a backup is saved only after the agent has sent [`ToProcess::End`]. If either of them ends before, no
//! backup is left, complete or not.
//! Deliberately not here: pipes and processes (`agent/src/volume_tasks`, `agent/volumes`).

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The first message to the process.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub repository: Repository,
    pub work: Work,
}

/// A repository in the format of restic. It has no `Debug`, because it contains a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    /// An absolute folder, or `s3://BUCKET/FOLDER`.
    pub location: String,
    pub password: String,
    /// Only for a bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Access>,
}

/// How a bucket is reached.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Access {
    /// URL of the server; empty = that of AWS.
    pub endpoint: String,
    /// Empty = us-east-1.
    pub region: String,
    pub access_key_id: String,
    pub secret_access_key: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Saves these folders as one backup. Without any, the content arrives as `Data`.
    BackUp { replica: Replica, volumes: Vec<VolumeFolder> },
    /// Writes volumes of a backup into folders that do not exist yet. Without any, the content leaves as `Data`.
    Restore { backup: String, volumes: Vec<VolumeFolder> },
    /// Lists the backups of a service or, without a name, of all.
    List { service: Option<String>, slot: Option<u32> },
    /// Deletes backups of a service, copies that were never deleted, and data that nothing uses.
    Prune { service: String, keep: Keep },
    /// Saves folders for copies of their volumes. `Restore` writes them, and `List` does not show them.
    SaveCopy { node: String, volumes: Vec<VolumeFolder> },
    /// Deletes what `SaveCopy` has saved.
    DeleteCopy { backup: String },
}

/// Whose data a backup contains.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Replica {
    /// Empty for a copy of a volume.
    pub service: String,
    /// 0 for a global service.
    pub slot: u32,
    /// The name of its node.
    pub node: String,
}

/// A volume and the folder of this machine that has its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeFolder {
    pub name: String,
    pub folder: PathBuf,
}

/// How many backups of each replica are kept. If all numbers are 0, none is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Keep {
    /// The newest ones.
    pub last: u32,
    /// The newest one of each of so many days, and so on.
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

/// What follows the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToProcess {
    /// The next part of the content has this many bytes.
    Data(usize),
    /// The content of a backup was consistent: it may be saved.
    End,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromProcess {
    Progress(Progress),
    /// The next part of the content has this many bytes.
    Data(usize),
    /// All volumes have been read. The backup is saved after [`ToProcess::End`].
    Copied,
    /// The last message: what was made or found, newest first.
    Done(Vec<Backup>),
    /// The last message: why it failed.
    Failed(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Progress {
    pub done_bytes: u64,
    /// 0 = not known yet.
    pub total_bytes: u64,
    pub done_files: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// 64 hexadecimal digits.
    pub id: String,
    /// Milliseconds since 1970-01-01T00:00:00Z.
    pub created_at: u64,
    pub replica: Replica,
    /// Names of volumes; none if the output of a program was saved.
    pub volumes: Vec<String>,
    pub size_bytes: u64,
    /// What it added to the repository.
    pub added_bytes: u64,
    pub took_ms: u64,
}
