//! Creates a single-master cluster from a surviving master's data after the quorum is permanently lost.
//!
//! Invariant: entries that this master does not know to be committed are kept, because the lost masters may have
//! acknowledged them.
//!
//! See `new_formation.rs` for how the new data is written.

use std::{
    fmt, fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use futures_util::{future::BoxFuture, stream};
use openraft::{RaftLogReader as _, storage::RaftStateMachine as _};
use skein_common::Revision;
use skein_master_state::{
    ClusterState, Command, CommandKind,
    command::{Actor, RecoveryCommand},
};

use super::{
    LogId, MemberNode, StoredMembership,
    identity::{Identity, IdentityError},
    log_store::{LogOptions, LogStore, OpenLogError, require_segments, sync_directory},
    new_formation::{LoneMaster, ReplaceError, noop_fatal_handler, write_rejoin_instructions},
    snapshot::{SnapshotDirectory, SnapshotError},
    state_machine::StateMachine,
    term_of,
};

/// Why the recovery failed. The data directory is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{} contains no cluster data: there is nothing to recover", folder.display())]
    NoData { folder: PathBuf },
    #[error("a master is still running on {}: stop it first", folder.display())]
    Running { folder: PathBuf },
    #[error("{name} was removed from its cluster: recover another master")]
    Removed { name: String },
    #[error("log entries {from} to {to} are missing")]
    Missing { from: u64, to: u64 },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(OpenLogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("failed to read or write the cluster data")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Replace(#[from] ReplaceError),
}

impl From<OpenLogError> for RecoverError {
    fn from(error: OpenLogError) -> Self {
        match error {
            // The lock is in the log directory, inside the data directory.
            OpenLogError::InUse { folder } => {
                Self::Running { folder: folder.parent().unwrap_or(&folder).to_owned() }
            }
            OpenLogError::Io { .. } | OpenLogError::Corrupt { .. } => Self::Log(error),
        }
    }
}

/// Why a master is recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoverCause {
    LostQuorum,
    /// The agents run what a later state has assigned.
    OutdatedState,
    /// Cluster time is ahead of this machine's correct clock.
    WrongTime,
}

/// The result of a recovery. It displays as a description of what was done and what to do next.
#[derive(Debug)]
pub struct RecoveredMaster {
    /// The nodes may run what this master has never seen.
    pub opens_recovery: bool,
    pub me: MemberNode,
    /// The masters that are no longer members.
    pub others: Vec<MemberNode>,
    /// Index and term of the last entry that was applied.
    pub last: u64,
    pub term: u64,
    /// Where the old data is.
    pub kept: PathBuf,
}

impl fmt::Display for RecoveredMaster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { me: MemberNode { name, .. }, last, term, .. } = self;
        writeln!(f, "{name} is now the only master of its cluster.")?;
        writeln!(f, "It has all changes up to revision {last} (term {term}).")?;
        writeln!(f, "Its old data is in {}; delete it once the cluster is healthy.\n", self.kept.display())?;
        writeln!(f, "next: start {name} as before")?;
        if self.opens_recovery {
            writeln!(
                f,
                "It changes no containers until you run skein recovery ls, then skein recovery finish."
            )?;
        }
        write_rejoin_instructions(f, &self.others)
    }
}

/// The result of replaying a master's snapshot and log.
struct ReplayedState {
    last: LogId,
    term: u64,
    members: StoredMembership,
    state: ClusterState,
}

/// Recovers the master whose data is in `data_dir`.
pub fn recover(data_dir: &Path, cause: RecoverCause) -> BoxFuture<'_, Result<RecoveredMaster, RecoverError>> {
    Box::pin(async move {
        let no_data = || RecoverError::NoData { folder: data_dir.to_owned() };
        let folder = match fs::canonicalize(data_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(no_data()),
            folder => folder?,
        };
        let identity = Identity::existing(&folder)?.ok_or_else(no_data)?;
        let has_lost_log = require_segments(&folder.join("log")).is_err();
        // The open log keeps the directory locked until recovery finishes.
        let (mut log, _closed) =
            LogStore::open(&folder.join("log"), LogOptions::default(), noop_fatal_handler())?;
        let ReplayedState { last, term, members, mut state } =
            replay(&mut log, &folder).await?.ok_or_else(no_data)?;
        let (me, others): (Vec<_>, Vec<_>) = members.nodes().partition(|(id, _)| **id == identity.id());
        let Some((_, me)) = me.first().copied() else {
            return Err(RecoverError::Removed { name: identity.name().to_owned() });
        };

        let (me, others): (_, Vec<_>) =
            (me.clone(), others.into_iter().map(|(_, node)| node.clone()).collect());
        if cause == RecoverCause::WrongTime {
            let kind = CommandKind::Recovery(RecoveryCommand::ResetTime { to: skein_os::clock::now() });
            let reset = Command { request: None, at: state.time(), actor: Actor::User, kind };
            let _ = state.apply(Revision(last.index + 1), &reset);
        }
        // One of several masters cannot tell how much the others have committed without it. Without the log, the
        // snapshot is as outdated as a backup.
        let suspends_tokens = cause == RecoverCause::OutdatedState || has_lost_log;
        let opens_recovery = suspends_tokens || !others.is_empty();
        let first = if opens_recovery {
            CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: state.time() })
        } else {
            // This command changes only the revision.
            CommandKind::Observe { reports: Vec::new() }
        };
        let master = LoneMaster {
            identity: &identity,
            me: &me,
            term,
            index: last.index,
            state,
            first,
            suspends_tokens,
        };
        let kept = master.replace(&folder, "recovery", |new| copy_other_files(&folder, new)).await?;
        Ok(RecoveredMaster {
            opens_recovery,
            me,
            others,
            last: last.index,
            term: term_of(&last),
            kept: kept.unwrap_or_default(),
        })
    })
}

/// Copies everything that the new directory lacks, such as the cluster key, the audit log and the user's directories.
/// Copies as much as possible, then returns the first error.
pub fn copy_other_files(from: &Path, to: &Path) -> io::Result<()> {
    let mut outcome = Ok(());
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if fs::symlink_metadata(&copy).is_err() {
            outcome = outcome.and(copy_entry(&entry, &copy));
        }
    }
    sync_directory(to)?;
    outcome
}

fn copy_entry(entry: &fs::DirEntry, copy: &Path) -> io::Result<()> {
    let (path, kind) = (entry.path(), entry.file_type()?);
    if kind.is_symlink() {
        symlink(fs::read_link(&path)?, copy)?;
    } else if kind.is_dir() {
        fs::create_dir(copy)?;
        let copied = copy_other_files(&path, copy);
        fs::set_permissions(copy, entry.metadata()?.permissions())?;
        copied?;
    } else if kind.is_file() {
        let copied = fs::copy(&path, copy).and_then(|_| fs::File::open(copy)?.sync_all());
        if let Err(error) = copied {
            // A partial file would be mistaken for a complete one.
            let _ = fs::remove_file(copy);
            return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
        }
    }
    Ok(())
}

/// Replays the whole log on top of the latest snapshot; `None` if there is neither.
async fn replay(log: &mut LogStore, folder: &Path) -> Result<Option<ReplayedState>, RecoverError> {
    let snapshots = SnapshotDirectory::open(&folder.join("snapshots"))?;
    let (mut machine, published) = StateMachine::open(snapshots, noop_fatal_handler())?;
    let (voted, end) = log.reader().term_and_next_index();
    let mut next = machine.applied_state().await?.0.map_or(0, |last| last.index + 1);
    while next < end {
        let entries = log.reader().limited_get_log_entries(next, end).await?;
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Err(RecoverError::Missing { from: next, to: end - 1 });
        };
        if first.log_id.index != next {
            return Err(RecoverError::Missing { from: next, to: first.log_id.index - 1 });
        }
        next = last.log_id.index + 1;
        machine.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await?;
    }
    let (last, members) = machine.applied_state().await?;
    let state = ClusterState::clone(&published.state.load());
    Ok(last.map(|last| ReplayedState { last, term: voted.max(term_of(&last)), members, state }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_other_files_does_not_overwrite_existing_files() {
        let folder = tempfile::tempdir().unwrap();
        let (old, new) = (folder.path().join("old"), folder.path().join("new"));
        fs::create_dir_all(old.join("backups/2026")).unwrap();
        fs::create_dir(&new).unwrap();
        fs::write(old.join("backups/2026/one"), "backup").unwrap();
        fs::write(old.join("identity"), "old").unwrap();
        fs::write(new.join("identity"), "new").unwrap();
        symlink("/elsewhere/cluster.key", old.join("cluster.key")).unwrap();
        copy_other_files(&old, &new).unwrap();
        assert_eq!(fs::read_to_string(new.join("backups/2026/one")).unwrap(), "backup");
        assert_eq!(fs::read_to_string(new.join("identity")).unwrap(), "new");
        assert_eq!(fs::read_link(new.join("cluster.key")).unwrap(), Path::new("/elsewhere/cluster.key"));
    }
}
