//! Creates a single-master cluster from a backup after all masters have lost their data.
//!
//! Invariant: the backup is read completely before anything is written. See `master/consensus` for writing the new
//! data, and `backup.rs` for taking backups.

use std::{
    error::Error,
    fmt,
    fs::{self, File},
    io::{self, Cursor},
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::future::BoxFuture;
use skein_common::{Revision, Timestamp};
use skein_master_backup::{BackupError, Header, Master, file};
use skein_master_consensus::raft::{
    MemberNode,
    identity::{Identity, IdentityError},
    log_store::{self, OpenLogError},
    new_formation::{LoneMaster, ReplaceError, write_rejoin_instructions},
    recover::copy_other_files,
};
use skein_master_state::{ClusterState, CommandKind, command::RecoveryCommand, invariant};
use skein_os::clock;
use skein_security::{ClusterKey, TokenText, cluster_key::ClusterKeyError};

use crate::{
    backup::{
        BackupTarget, ReadError,
        bucket::{BucketError, BucketPrefix, BucketSettings, bucket_url},
    },
    security::TLS_ONLY_FILE,
};

const CLUSTER_KEY: &str = "cluster.key";

/// The backup to restore and the identity of the new master.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
pub struct RestoreOptions {
    /// Backup file written by `skein backup save` or by a master, or s3://BUCKET/PREFIX/FILE. A directory or
    /// prefix that ends with / selects its latest backup.
    pub file: PathBuf,
    /// Data directory of the new master. Any existing data is preserved next to it.
    #[arg(long, env = "SKEIN_MASTER_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Cluster key file, which is copied into the data directory [default: cluster.key in the data directory]
    #[arg(long, env = "SKEIN_MASTER_CLUSTER_KEY_FILE", value_name = "FILE")]
    pub cluster_key_file: Option<PathBuf>,
    /// Unlock key for a locked cluster key file
    #[arg(long, env = "SKEIN_MASTER_UNLOCK_KEY", hide_env_values = true, value_name = "KEY")]
    pub unlock_key: Option<TokenText>,
    /// Name of the new master [default: the name stored in the data directory, or the first master in the backup]
    #[arg(long, env = "SKEIN_MASTER_NAME")]
    pub name: Option<String>,
    /// Address at which other masters will reach the new master [default: the address in the backup]
    #[arg(long, env = "SKEIN_MASTER_CLUSTER_ADDRESS", value_name = "HOST:PORT")]
    pub cluster_address: Option<String>,
    #[command(flatten)]
    pub bucket: BucketSettings,
}

/// Why the restore failed. The data directory is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("cannot restore {}", file.display())]
    Backup { file: PathBuf, source: BackupError },
    #[error("{}", .0.join("\n"))]
    Settings(Vec<String>),
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{0} has no backup of a cluster's state: check the location")]
    Empty(BackupTarget),
    #[error("a master is still running on {}: stop it first", folder.display())]
    Running { folder: PathBuf },
    #[error("the backup has no master {name}: specify its address with --cluster-address HOST:PORT, or set \
         --name to one of {}", known.join(", "))]
    UnknownMaster { name: String, known: Vec<String> },
    #[error(transparent)]
    ClusterKey(#[from] ClusterKeyError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Replace(#[from] ReplaceError),
    #[error("cannot use {}", folder.display())]
    Folder { folder: PathBuf, source: io::Error },
}

/// The result of a restore. Its `Display` output describes what was done and what to do next.
#[derive(Debug)]
pub struct RestoreSummary {
    pub me: MemberNode,
    pub others: Vec<MemberNode>,
    pub revision: Revision,
    pub created_at: Timestamp,
    /// Where the old data was moved, if there was any.
    pub kept: Option<PathBuf>,
    /// Number of invariants that the state violates. The masters were already running with these violations.
    pub broken: usize,
    /// The backup was taken during the migration to TLS.
    pub accepts_plain: bool,
}

impl fmt::Display for RestoreSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { me, revision, created_at, .. } = self;
        let minutes = clock::now().since(*created_at).as_secs() / 60;
        let age = humantime::format_duration(Duration::from_secs(minutes * 60));
        writeln!(f, "{} is now the only master of its cluster.", me.name)?;
        writeln!(f, "It has all changes up to revision {revision} ({created_at}, {age} ago).")?;
        if let Some(kept) = &self.kept {
            writeln!(f, "The old data is in {}; delete it once the cluster is healthy.", kept.display())?;
        }
        if self.broken > 0 {
            writeln!(
                f,
                "The state violates {} invariants; run skein backup verify to list them.",
                self.broken
            )?;
        }
        if self.accepts_plain {
            writeln!(
                f,
                "\nwarning: this master also accepts plaintext connections, as it did when the backup was taken, \
                 until you run"
            )?;
            writeln!(f, "skein cluster secure --finish")?;
        }
        writeln!(f, "\nnext: start {} with this data directory and its usual settings", me.name)?;
        writeln!(
            f,
            "It will not change any containers until you review what is running and finish the recovery:"
        )?;
        writeln!(f, "  skein recovery ls")?;
        writeln!(f, "  skein recovery finish")?;
        writeln!(
            f,
            "Its tokens are suspended. As root on this machine, review skein user ls and skein token ls, then run:"
        )?;
        writeln!(f, "  skein recovery confirm")?;
        write_rejoin_instructions(f, &self.others)
    }
}

/// Creates the data directory for a new master.
///
/// # Errors
/// When the backup or the directory cannot be used.
pub fn restore(options: &RestoreOptions) -> BoxFuture<'_, Result<RestoreSummary, RestoreError>> {
    Box::pin(async move {
        let folder = data_folder(&options.data_dir)?;
        // Nothing else may use the directory until the restore has finished.
        let _lock = lock(&folder)?;
        let own_key = folder.join(CLUSTER_KEY);
        let key_file =
            options.cluster_key_file.clone().or_else(|| Some(own_key).filter(|file| file.exists()));
        let key =
            key_file.map(|file| ClusterKey::load_with(&file, options.unlock_key.as_ref())).transpose()?;
        let (header, state) = read(options, key.as_ref()).await?;
        let broken = invariant::check(&state).len();
        let had_plain = key.is_some() && !state.access().requires_tls;

        let masters = header.masters.into_iter().map(member).collect();
        let (identity, me, others) = choose(options, &folder, masters)?;
        // Agents may be running containers that are not in the backup.
        let first = CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: header.created_at });
        let master = LoneMaster {
            identity: &identity,
            me: &me,
            term: header.term,
            index: header.revision.0,
            state,
            first,
            suspends_tokens: true,
        };
        let add = |new: &Path| {
            if let Some(key) = &key {
                key.save(&new.join(CLUSTER_KEY)).map_err(io::Error::other)?;
            }
            // Corrupt data is a reason to restore, so unreadable files must not fail the restore.
            if folder.exists()
                && let Err(error) = copy_other_files(&folder, new)
            {
                let error = &error as &dyn Error;
                tracing::warn!(error, "some files in the old data directory were not copied");
            }
            Ok(())
        };
        let kept = master.replace(&folder, "restore", add).await?;
        Ok(RestoreSummary {
            me,
            others,
            revision: header.revision,
            created_at: header.created_at,
            kept,
            broken,
            accepts_plain: had_plain && !folder.join(TLS_ONLY_FILE).exists(),
        })
    })
}

/// Reads the backup from a disk or from a bucket.
async fn read(
    options: &RestoreOptions,
    key: Option<&ClusterKey>,
) -> Result<(Header, ClusterState), RestoreError> {
    let read = match bucket_url(&options.file) {
        _ if options.file.to_string_lossy().ends_with('/') => {
            let target =
                BackupTarget::of_setting(&options.file, &options.bucket).map_err(RestoreError::Settings)?;
            let (stored, soon) = (target.list().await?, clock::now() + Duration::from_hours(1));
            // A backup from the future was taken while a clock was wrong.
            let latest = stored.iter().find(|one| one.header.created_at < soon).or(stored.first());
            let latest = latest.ok_or_else(|| RestoreError::Empty(target.clone()))?;
            file::read(Cursor::new(target.read(latest).await?), key)
        }
        Some(url) => {
            let (folder, name) = url.rsplit_once('/').unwrap_or((url, ""));
            let folder = BucketPrefix::new(folder, &options.bucket).map_err(RestoreError::Settings)?;
            file::read(Cursor::new(folder.read(name).await?), key)
        }
        None => File::open(&options.file).map_err(BackupError::from).and_then(|input| file::read(input, key)),
    };
    read.map_err(|source| RestoreError::Backup { file: options.file.clone(), source })
}

fn member(Master { name, api_address, cluster_address }: Master) -> MemberNode {
    MemberNode { name, api_address, cluster_address }
}

/// Returns the absolute path of a directory that may not exist yet. Its parent exists afterwards.
fn data_folder(path: &Path) -> Result<PathBuf, RestoreError> {
    let find = || match fs::canonicalize(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let path = std::path::absolute(path)?;
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            Ok(path)
        }
        found => found,
    };
    find().map_err(|source| RestoreError::Folder { folder: path.to_owned(), source })
}

fn lock(folder: &Path) -> Result<Option<File>, RestoreError> {
    let log = folder.join("log");
    if !log.exists() {
        return Ok(None);
    }
    match log_store::lock(&log) {
        Ok(lock) => Ok(Some(lock)),
        Err(OpenLogError::InUse { .. }) => Err(RestoreError::Running { folder: folder.to_owned() }),
        Err(error) => Err(ReplaceError::from(error).into()),
    }
}

/// Chooses which master in the backup the new one replaces. Returns that master and the others.
fn choose(
    options: &RestoreOptions,
    folder: &Path,
    masters: Vec<MemberNode>,
) -> Result<(Identity, MemberNode, Vec<MemberNode>), RestoreError> {
    // Corrupt data is a reason to restore, so a corrupt identity must not fail the restore.
    let known = Identity::existing(folder).ok().flatten();
    let known = known.filter(|known| options.name.as_deref().is_none_or(|name| name == known.name()));
    let first = || masters.first().map(|master| master.name.clone()).unwrap_or_default();
    let identity =
        known.unwrap_or_else(|| Identity::of_new_master(&options.name.clone().unwrap_or_else(first)));
    let (mine, others): (Vec<_>, Vec<_>) =
        masters.into_iter().partition(|master| master.name == identity.name());
    let me = match (mine.into_iter().next(), &options.cluster_address) {
        (Some(me), None) => me,
        (me, Some(address)) => MemberNode {
            name: identity.name().to_owned(),
            api_address: me.map(|me| me.api_address).unwrap_or_default(),
            cluster_address: address.clone(),
        },
        (None, None) => {
            let known = others.into_iter().map(|master| master.name).collect();
            return Err(RestoreError::UnknownMaster { name: identity.name().to_owned(), known });
        }
    };
    Ok((identity, me, others))
}
