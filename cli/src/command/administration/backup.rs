//! `skein backup`: saves, verifies and lists backups of the cluster state.
//!
//! Invariant: a file gets its final name only once it is complete, so an existing file is kept until then. See
//! `skein-master-backup` for the format, and `skein-master restore` for restoring.

mod drill;
mod schedule;

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use serde_json::json;
use skein_master_backup::{Backup, BackupError, FileKey, Header};
use skein_master_state::{ClusterState, invariant};
use skein_os::durable_file::StagedFile;
use skein_output::{OutputFormat, pretty, text, yaml};
use skein_proto::v1::RestoreTest;
use skein_security::ClusterKey;
use tokio::task::spawn_blocking;

use crate::{
    app::App,
    failure::{Failure, Result},
};

/// Maximum number of violated rules to show; the first few are enough to diagnose the problem.
const SHOWN_RULES: usize = 10;

/// Enable and test backups of all data; save, verify and list backups of the cluster state
///
/// The state consists of services, nodes, configs, secrets, users and settings. See docs/recover/restore-cluster.md for how
/// to restore it.
#[derive(Debug, clap::Subcommand)]
pub enum BackupCommand {
    Enable(schedule::EnableArgs),
    /// Turn off the cluster's schedule for volume backups
    ///
    /// Existing backups are kept, and can be restored. Services with x-skein.backup.schedule keep that schedule.
    #[command(after_help = "Example:\n  skein backup disable")]
    Disable,
    Drill(drill::DrillArgs),
    /// Save the cluster state to a file
    ///
    /// The file is encrypted if the cluster has a cluster key. Keep a copy of the key in a separate location, because
    /// the backup cannot be restored without it. Container volumes are not included.
    #[command(after_help = "\
Examples:
  skein backup save cluster.backup
  skein backup save cluster.backup --stale   save from any running master, even without a leader")]
    Save {
        /// Output file; an existing file is replaced only once the new backup is complete
        file: PathBuf,
    },
    Verify(VerifyArgs),
    /// List the leader's scheduled backups
    ///
    /// With --stale, the master that receives the request lists its own backup directory. Once a week, the leader
    /// verifies that the latest backup can be restored.
    #[command(visible_alias = "list", after_help = "Example:\n  skein backup ls")]
    Ls,
}

/// Verify that a backup is complete and restorable, and show its contents
///
/// An encrypted backup is decrypted with the key from --cluster-key-file, or otherwise by a master of the same cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein backup verify cluster.backup
  skein backup verify cluster.backup --cluster-key-file cluster.key   verify without a master")]
pub struct VerifyArgs {
    /// Backup file written by skein backup save or by a master
    pub file: PathBuf,
    /// File containing the cluster key
    #[arg(long, value_name = "FILE")]
    pub cluster_key_file: Option<PathBuf>,
}

pub async fn run(app: &App, command: BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Enable(args) => Box::pin(schedule::enable(app, args)).await,
        BackupCommand::Disable => Box::pin(schedule::disable(app)).await,
        BackupCommand::Drill(args) => Box::pin(drill::run(app, args)).await,
        BackupCommand::Save { file } => save(app, &file).await,
        BackupCommand::Verify(args) => verify(app, &args).await,
        BackupCommand::Ls => list(app).await,
    }
}

pub(super) async fn save(app: &App, file: &Path) -> Result<()> {
    let path = app.folder.join(file);
    // Create the file before contacting a master, because this step fails most often.
    let staged = stage(&path).map_err(|error| unwritable(file, &error))?;
    let mut parts = app.api.save_backup().await?;
    while let Some(part) = parts.message().await? {
        staged.file().write_all(&part.content).map_err(|error| unwritable(file, &error))?;
    }
    let header = verify_and_commit(staged, &path).map_err(|error| match error {
        BackupError::Io(error) => unwritable(file, &error),
        error => failed!(
            "the backup download is incomplete: {error}; {} was not written\nnext: retry the command",
            file.display()
        ),
    })?;
    let size = fs::metadata(&path).map_or(0, |metadata| metadata.len());
    app.report(&format!("{} saved: revision {}, {}\n", file.display(), header.revision, text::bytes(size)))?;
    if let Some(encryption) = &header.encryption {
        let key = &encryption.cluster_key;
        app.terminal.note(&format!(
            "Restoring this backup requires cluster key {key}, so keep a copy of the key file."
        ));
    }
    Ok(())
}

fn unwritable(file: &Path, error: &io::Error) -> Failure {
    failed!("failed to write {}: {error}", file.display())
}

/// Creates a temporary file next to the target.
fn stage(target: &Path) -> io::Result<StagedFile> {
    if target.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let mut path = target.as_os_str().to_owned();
    path.push(format!(".{}.incomplete", std::process::id()));
    StagedFile::create(path.into(), 0o600)
}

fn verify_and_commit(staged: StagedFile, target: &Path) -> Result<Header, BackupError> {
    let header = Backup::open(File::open(staged.path())?)?.header;
    staged.commit(target)?;
    Ok(header)
}

async fn verify(app: &App, args: &VerifyArgs) -> Result<()> {
    let refused = |error: BackupError| Failure::Failed(explained(&args.file, &error));
    let path = app.folder.join(&args.file);
    let opened = spawn_blocking(move || Backup::open(File::open(path)?));
    let backup = opened.await.map_err(io::Error::from)?.map_err(refused)?;
    let header = backup.header.clone();
    let key = key(app, args, &header).await?;
    let decoded =
        spawn_blocking(move || backup.state(key.as_ref()).map(|state| (invariant::check(&state), state)));
    let (broken, state) = decoded.await.map_err(io::Error::from)?.map_err(refused)?;
    app.terminal.print(&format_summary(app.format, &args.file, &header, &state))?;
    if broken.is_empty() {
        return Ok(());
    }
    for rule in broken.iter().take(SHOWN_RULES) {
        app.terminal.print_stderr(&rule.to_string());
    }
    let count = text::count(broken.len(), "invariant");
    Err(failed!(
        "{} is complete, but its state violates {count}. It can still be restored.",
        args.file.display()
    ))
}

fn explained(file: &Path, error: &BackupError) -> String {
    match error {
        BackupError::Io(error) => format!("failed to read {}: {error}", file.display()),
        error => format!("{}: {error}", file.display()),
    }
}

/// Returns the key of an encrypted file, from the cluster key or from a master.
async fn key(app: &App, args: &VerifyArgs, header: &Header) -> Result<Option<FileKey>> {
    let Some(encryption) = &header.encryption else { return Ok(None) };
    if let Some(file) = &args.cluster_key_file {
        let key =
            ClusterKey::load(&app.folder.join(file)).map_err(|error| Failure::Usage(error.to_string()))?;
        return Ok(Some(FileKey::of_file(&key, &encryption.cluster_key, &encryption.salt)));
    }
    app.api.backup_key(&encryption.cluster_key, &encryption.salt).await.map(Some).inspect_err(|_| {
        app.terminal.print_stderr(&format!(
            "{} is complete. To inspect it without a master, add --cluster-key-file FILE",
            args.file.display()
        ));
    })
}

fn format_summary(format: OutputFormat, file: &Path, header: &Header, state: &ClusterState) -> String {
    let content = [
        ("services", state.services().count()),
        ("instances", state.instances().count()),
        ("nodes", state.nodes().count()),
        ("configs", state.configs().count()),
        ("secrets", state.access().secrets.len()),
        ("users", state.access().users.len()),
    ];
    let cluster = header.cluster.map(|id| id.to_string()).unwrap_or_default();
    let created = text::rfc3339_seconds(header.created_at);
    let value = || {
        json!({
            "cluster": cluster,
            "revision": header.revision.0,
            "createdAt": created,
            "master": header.master,
            "version": header.version,
            "encrypted": header.encryption.is_some(),
            "content": content.iter().copied().collect::<std::collections::BTreeMap<_, _>>(),
        })
    };
    match format {
        OutputFormat::Json => pretty(&value()),
        OutputFormat::Yaml => yaml::render(&value()),
        OutputFormat::Name => format!("{}\n", file.display()),
        OutputFormat::Table | OutputFormat::Wide => {
            let age = text::duration(text::now().since(header.created_at));
            let counts = content.iter().map(|(what, count)| format!("{what:<10} {count}\n"));
            format!(
                "{} is complete and can be restored.\n\ncluster    {cluster}\nrevision   {}\ncreated    {created} \
                 ({age} ago) by {}\n{}",
                file.display(),
                header.revision,
                header.master,
                counts.collect::<String>()
            )
        }
    }
}

async fn list(app: &App) -> Result<()> {
    let listed = app.api.backups().await?;
    app.print_list(&listed.backups)?;
    let master = &listed.master;
    if listed.folder.is_empty() {
        app.terminal.note(&format!(
            "{master} does not take scheduled backups: start all masters with --backup-dir DIR"
        ));
    } else if listed.folder.starts_with("s3://") {
        app.terminal.note(&format!("These files are in {}.", listed.folder));
    } else {
        app.terminal.note(&format!("These files are in {} on {master}.", listed.folder));
    }
    if !listed.problem.is_empty() {
        app.terminal.print_stderr(&format!("The last backup failed: {}", listed.problem));
    }
    if let Some(RestoreTest { ended_at, problem }) = &listed.restore_test {
        let age = text::age(ended_at.as_ref(), text::now());
        if problem.is_empty() {
            app.terminal.note(&format!("The last restore test succeeded ({age} ago)."));
        } else {
            app.terminal.print_stderr(&format!("The last restore test failed ({age} ago): {problem}"));
        }
    }
    Ok(())
}
