//! Messages between the agent and `skein-volumes`, the process that reads and writes backup repositories.
//!
//! The agent writes one [`RepositoryTask`] to the process's standard input, followed by [`ToProcess`] messages. The process
//! writes [`FromProcess`] messages to its standard output. Each message is a line of JSON, and a `Data` message is
//! followed by the number of bytes that it specifies.
//!
//! Invariant: a backup is saved only after the agent has sent [`ToProcess::End`]. If either process exits before that,
//! no backup is left behind, complete or partial.
//!
//! See `agent/src/volume_tasks` and `agent/volumes` for the two ends of the pipes.

pub mod relay;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};

/// The only variables of the agent's environment that the process inherits: the proxy and the trusted CAs for S3.
pub const INHERITED_ENVIRONMENT: [&str; 8] = [
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "NO_PROXY",
    "no_proxy",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
];

/// What to do about data that cannot be staged.
pub const STAGING_REMEDY: &str = "use another method, such as x-skein: { backup: { dump: COMMAND, load: COMMAND } } or \
     { schedule: '@daily', stop: true }; to omit a host path, add io.skein.backup-omit=TARGET to deploy.labels";

/// The error for data that needs more than this pause. The masters read the limit from it, and then allow a longer one.
#[must_use]
pub fn pause_exceeded(limit: Duration, detail: &str) -> String {
    let longer = (2 * limit.as_secs()).min(300);
    format!(
        "a consistent copy needs a pause of over {limit:?}, so none was made{detail}: run skein cluster config --set \
         volume_backups.max_pause_seconds={longer}, or {STAGING_REMEDY}"
    )
}

/// The first message to the process.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryTask {
    pub repository: RepositoryConfig,
    pub work: RepositoryOperation,
    /// What earlier processes have sent as [`FromProcess::Key`]; `None` = send no such message.
    #[serde(default)]
    pub keys: Option<Vec<KnownKey>>,
}

/// A repository's decrypted key. Only the process interprets it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownKey {
    pub name: String,
    pub key: String,
}

impl std::fmt::Debug for KnownKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KnownKey").finish_non_exhaustive()
    }
}

/// A repository in restic's format. Its `Debug` output omits the passwords.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RepositoryConfig {
    /// `cluster`, an absolute directory path, or `s3://BUCKET/PREFIX`.
    pub location: String,
    pub password: String,
    /// Only for a bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Access>,
    /// Only for the repository in the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<relay::RelayAccess>,
    /// Only for the repository in the cluster.
    #[serde(default)]
    pub rotated: RotatedRepositories,
}

impl std::fmt::Debug for RepositoryConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.location)
    }
}

/// The repositories of the cluster keys after the first, each in a directory of the first key's repository.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RotatedRepositories {
    /// Each directory with its password, latest first.
    pub passwords: Vec<(String, String)>,
    /// The one that receives new backups; empty = the first key's repository does.
    pub current_directory: String,
}

/// The endpoint and credentials of a bucket.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Access {
    /// The server's URL; empty = AWS.
    pub endpoint: String,
    /// Empty = us-east-1.
    pub region: String,
    pub access_key_id: String,
    pub secret_access_key: String,
    /// Empty unless the credentials are temporary.
    #[serde(default)]
    pub session_token: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepositoryOperation {
    /// Creates the repository if necessary, and checks that the password is correct and that it is writable.
    Open,
    /// Like `Open`, for a location that has had a repository. Fails if that is missing.
    Reopen,
    /// Saves these directories as one backup. If there are none, the content is received as `Data`.
    BackUp {
        replica: Replica,
        volumes: Vec<VolumeDirectory>,
        #[serde(default)]
        options: BackupOptions,
    },
    /// Restores volumes of a backup into directories that do not exist yet. If there are none, the content is sent as
    /// `Data`. Returns the backup, with warnings about what could not be restored.
    Restore {
        backup: String,
        volumes: Vec<VolumeDirectory>,
        #[serde(default)]
        options: RestoreOptions,
    },
    /// Returns the backup, with a warning if `Restore` would not fit along with `reserved_bytes`. The directories may
    /// exist, and a dump is counted for one.
    CheckSpace { backup: String, volumes: Vec<VolumeDirectory>, path: Option<PathBuf>, reserved_bytes: u64 },
    /// Lists the backups of a service or, without a name, of all. Backups of other clusters are included.
    List { service: Option<String>, slot: Option<u32> },
    /// Deletes a service's expired backups, leftover copies and unreferenced data.
    Prune {
        service: String,
        keep: BackupRetentionRules,
        #[serde(default)]
        scope: BackupScope,
        /// The ids of backups that are kept regardless of the rules, such as those that are being restored.
        #[serde(default)]
        protected: Vec<String>,
    },
    /// Deletes all backups of a service in the scope, and then prunes.
    Forget { service: String, scope: BackupScope },
    /// Checks that the repository has all the data of every backup in the scope. Then reads back a random sample of
    /// about `sample_bytes` from the latest backup of each replica, and returns those backups.
    Verify { scope: BackupScope, sample_bytes: u64 },
    /// Copies the backups in the scope that the other repository lacks.
    Upload { to: Box<RepositoryConfig>, scope: BackupScope },
    /// Saves directories in order to copy their volumes. `Restore` can restore them, but `List` does not show them.
    SaveCopy { node: String, volumes: Vec<VolumeDirectory> },
    /// Deletes what `SaveCopy` has saved.
    DeleteCopy { backup: String },
    /// Sends the directories as `Data`, without a repository. After [`FromProcess::Opened`] and
    /// [`ToProcess::Start`], it sends what has changed since.
    Send { volumes: Vec<VolumeDirectory> },
    /// Writes the `Data` of `Send` into directories that do not exist yet. [`FromProcess::Copied`] reports that only
    /// the last pass remains.
    Receive { volumes: Vec<VolumeDirectory> },
    /// Writes each text to its cgroup file after this time, or when the agent exits. The agent kills the process if it
    /// has thawed the containers itself.
    Thaw { after: Duration, files: Vec<(PathBuf, String)> },
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupOptions {
    /// Patterns in `.gitignore` syntax, relative to the root of each volume.
    pub excludes: Vec<String>,
    /// Send [`FromProcess::Opened`], and read nothing before [`ToProcess::Start`].
    pub waits_for_start: bool,
    /// Unless this is empty, changed files are copied to one of these directories before [`FromProcess::Opened`], and
    /// [`FromProcess::Copied`] follows as soon as that copy has been refreshed.
    pub staging: Vec<PathBuf>,
    /// The longest pause for that refresh.
    pub pause_limit: Duration,
    /// The last pause for these volumes ended at its limit, so the next one needs evidence that it will not.
    pub has_overrun: bool,
    /// For each volume with files that Git tracks, a file that lists them. It is saved at the root of the volume.
    pub source_records: BTreeMap<String, PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreOptions {
    /// Restore only this file or directory and the directories above it. It is relative to the root of the volume.
    pub path: Option<PathBuf>,
    /// Send [`FromProcess::Opened`], and write nothing before [`ToProcess::Start`].
    pub waits_for_start: bool,
}

/// Selects the backups that belong to a cluster. The default selects those that have no cluster id.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupScope {
    pub cluster: String,
    /// Version 0.2 recorded no cluster id. Its backups are included if they were created at or after this time, in
    /// milliseconds since 1970, so that a new cluster does not claim those of an older one.
    pub untagged_since: u64,
}

impl BackupScope {
    #[must_use]
    pub fn contains(&self, backup: &Backup) -> bool {
        match backup.replica.cluster.as_str() {
            "" => backup.created_at >= self.untagged_since,
            cluster => cluster == self.cluster,
        }
    }
}

/// The replica whose data a backup contains.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Replica {
    /// Empty for a copy of a volume.
    pub service: String,
    /// 0 for a global service.
    pub slot: u32,
    /// The name of its node.
    pub node: String,
    /// The id of its cluster; empty in backups of version 0.2.
    #[serde(default)]
    pub cluster: String,
    /// The stack that owns the service; empty if there is none, and in backups of version 0.2.
    #[serde(default)]
    pub stack: String,
}

/// A volume and the local directory that holds its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeDirectory {
    pub name: String,
    pub folder: PathBuf,
}

/// How many backups of each replica are kept. If all numbers are 0, none is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupRetentionRules {
    /// Keep this many of the most recent backups.
    pub last: u32,
    /// Keep the latest backup of each of this many days; likewise for the following fields.
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

/// The messages that the agent sends after the task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToProcess {
    /// May precede [`Self::End`]. It is saved as [`Backup::point`].
    Point(String),
    /// The reply to [`FromProcess::Opened`].
    Start,
    /// The next chunk of data, of this many bytes, follows.
    Data(usize),
    /// The content was consistent, so the backup may be saved.
    End,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromProcess {
    Progress(TransferProgress),
    /// A key that has been derived from a password, for later tasks.
    Key(KnownKey),
    /// The repository is open. For a backup it is writable; for a restore it has all the data of the backup. Sent only
    /// if the task has `waits_for_start`.
    Opened,
    /// The next chunk of data, of this many bytes, follows.
    Data(usize),
    /// All volumes have been read. The backup is saved after [`ToProcess::End`].
    Copied,
    /// The final message: the backups that were created or found, most recent first.
    Done(Vec<Backup>),
    /// The final message: why the task failed.
    Failed(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TransferProgress {
    pub done_bytes: u64,
    /// 0 = unknown so far.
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
    /// The names of the volumes; empty if the output of a command was saved.
    pub volumes: Vec<String>,
    pub size_bytes: u64,
    /// The disk space that each volume, or the dump, used.
    #[serde(default)]
    pub disk_bytes: Vec<u64>,
    /// The number of entries other than directories.
    #[serde(default)]
    pub file_count: u64,
    /// The number of bytes that the backup added to the repository.
    pub added_bytes: u64,
    pub took_ms: u64,
    /// The moment in its stack's life, which only the masters interpret. It has no commas.
    #[serde(default)]
    pub point: String,
    /// The files and attributes that could not be saved or restored, one line each. The number of lines is limited.
    #[serde(default)]
    pub warnings: Vec<String>,
}
