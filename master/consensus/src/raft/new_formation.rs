//! Writes the data for the sole master of a new formation, and swaps it in for the old data.
//!
//! Invariant: the old data is never modified. It is only renamed, after the new data is complete and durable. Terms and
//! revisions continue far above all old values, so agents reject the old masters and an old etag or watch position
//! never matches.
//!
//! The state comes from `recover.rs` or `backup/restore.rs`. The other masters are added again afterwards, without
//! data.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::{self, Metadata},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use openraft::storage::RaftLogStorage as _;
use skein_common::Revision;
use skein_master_state::{
    ClusterState, Command, CommandKind, FeatureLevel,
    command::{Actor, RecoveryCommand},
};

use super::{
    MemberNode, Membership, SnapshotMeta, StoredMembership,
    codec::{EncodedMembership, StoredVote},
    directory_stamp,
    fatal::FatalHandler,
    fnv1a,
    identity::{FormationId, Identity, IdentityError},
    log_id,
    log_store::{LogOptions, LogStore, OpenLogError, sync_directory},
    snapshot::{SnapshotDirectory, SnapshotError},
};

const DAY_MICROS: u128 = 86_400_000_000;

/// Why the new data could not be swapped in. The old data is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(#[from] OpenLogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("failed to read or write the cluster data")]
    Io(#[from] io::Error),
    #[error(
        "cannot rename {} to {}; if it is a mount point, use a directory next to it and copy the result back",
        from.display(), to.display()
    )]
    Rename { from: PathBuf, to: PathBuf, source: io::Error },
}

/// The only master of a new formation.
pub struct LoneMaster<'a> {
    pub identity: &'a Identity,
    pub me: &'a MemberNode,
    /// The highest known term and index of the old formation.
    pub term: u64,
    pub index: u64,
    pub state: ClusterState,
    /// Applied to the state before it is written.
    pub first: CommandKind,
    /// The state is old, so its tokens may have been revoked since.
    pub suspends_tokens: bool,
}

impl LoneMaster<'_> {
    /// Replaces the contents of `folder`, and returns the location of the old data; `None` if there was none. `add`
    /// writes additional files to the new directory.
    pub async fn replace(
        self,
        folder: &Path,
        purpose: &str,
        add: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<Option<PathBuf>, ReplaceError> {
        let now = SystemTime::now();
        let time = humantime::format_rfc3339_seconds(now).to_string().replace(['-', ':'], "");
        let new = beside(folder, &format!("new-{time}"));
        let kept = beside(folder, &format!("before-{purpose}-{time}"));
        let written = async {
            self.write(&new, now).await?;
            add(&new)?;
            match fs::metadata(folder) {
                Ok(old) => {
                    chown_recursive(&new, &old)?;
                    fs::set_permissions(&new, old.permissions())?;
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    fs::set_permissions(&new, fs::Permissions::from_mode(0o700))?;
                }
                Err(error) => return Err(error.into()),
            }
            exchange(folder, &new, &kept)
        };
        let written = written.await;
        if written.is_err() {
            // The new directory is only a copy, so reclaim its space.
            let _ = fs::remove_dir_all(&new);
        }
        written
    }

    async fn write(mut self, new: &Path, now: SystemTime) -> Result<(), ReplaceError> {
        let first = log_id(next_counter_base(self.term, now), next_counter_base(self.index, now));
        let mut kinds = vec![self.first.clone()];
        if self.suspends_tokens && !self.state.access().tokens.is_empty() {
            // A master of version 0.7 would accept the tokens, so it must not be added.
            kinds.push(CommandKind::RaiseLevel { level: FeatureLevel::EIGHTH });
            kinds.push(CommandKind::Recovery(RecoveryCommand::SuspendTokens));
        }
        for kind in kinds {
            let command = Command { request: None, at: self.state.time(), actor: Actor::User, kind };
            let _ = self.state.apply(Revision(first.index), &command);
        }
        let (id, me) = (self.identity.id(), self.me);
        let members = EncodedMembership {
            voters: vec![BTreeSet::from([id])],
            nodes: BTreeMap::from([(id, me.clone())]),
        };
        let members = Membership::try_from(members).map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id: Some(first),
            last_membership: StoredMembership::new(Some(first), members),
        };
        SnapshotDirectory::open(&new.join("snapshots"))?.write(&meta, &self.state)?;
        let (mut log, closed) =
            LogStore::open(&new.join("log"), LogOptions::default(), noop_fatal_handler())?;
        log.purge(first).await?;
        // This also waits until the purge is on disk.
        log.save_vote(&StoredVote { term: super::term_of(&first), member: id, committed: false }.into())
            .await?;
        drop(log);
        let _ = closed.await;
        directory_stamp::renew(new)?;
        // Members of the old formation are rejected, even if they form a majority of it.
        let old = self.identity.formation().map(FormationId::text);
        let formation = FormationId(fnv1a(format!("{old:?} {} {now:?}", me.name).as_bytes()).max(1));
        Ok(self.identity.write_to(new, formation)?)
    }
}

/// Instructions for adding the other masters again.
pub fn write_rejoin_instructions(f: &mut fmt::Formatter<'_>, others: &[MemberNode]) -> fmt::Result {
    if !others.is_empty() {
        writeln!(
            f,
            "next, start each other master with an empty data directory and without --initial-masters"
        )?;
        writeln!(f, "or --new, then add it. If the cluster has a cluster key, use the command that")?;
        writeln!(
            f,
            "skein cluster join-token master prints; the master joins automatically. Without a key:"
        )?;
    }
    for MemberNode { name, api_address, cluster_address } in others {
        let api = if api_address.is_empty() { "HOST:PORT" } else { api_address };
        writeln!(
            f,
            "  skein cluster add-master {name} --api-address {api} --cluster-address {cluster_address}"
        )?;
    }
    Ok(())
}

/// A handler that does nothing. Errors are also returned to the caller, which is sufficient here.
pub fn noop_fatal_handler() -> FatalHandler {
    FatalHandler::new(|_| {})
}

/// The value from which terms and indexes continue: days since the Unix epoch, as a fixed-point number with 32
/// fractional bits.
///
/// It grows by 50,000 per second, faster than any log. A backup can therefore be restored repeatedly, and each new
/// master starts above the previous one, even though the backup has no record of it.
fn next_counter_base(known: u64, now: SystemTime) -> u64 {
    let micros = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    let time = u64::try_from((micros << 32) / DAY_MICROS).unwrap_or(0);
    // The clock was set back: continue with the next day.
    if time > known { time } else { (known | u64::from(u32::MAX)) + 1 }
}

fn beside(folder: &Path, what: &str) -> PathBuf {
    let mut path = folder.as_os_str().to_owned();
    path.push(format!(".{what}"));
    path.into()
}

/// Recursively changes a directory's owner to match `owner`, because root often recovers another user's data.
fn chown_recursive(path: &Path, owner: &Metadata) -> io::Result<()> {
    lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            chown_recursive(&entry?.path(), owner)?;
        }
    }
    Ok(())
}

fn exchange(folder: &Path, new: &Path, kept: &Path) -> Result<Option<PathBuf>, ReplaceError> {
    let rename = |from: &Path, to: &Path| {
        let error = |source| ReplaceError::Rename { from: from.to_owned(), to: to.to_owned(), source };
        fs::rename(from, to).map_err(error)
    };
    let is_old = folder.exists();
    if is_old {
        rename(folder, kept)?;
    }
    if let Err(error) = rename(new, folder) {
        if is_old {
            rename(kept, folder)?;
        }
        return Err(error);
    }
    folder.parent().map_or(Ok(()), sync_directory)?;
    // Remove the old directory only if it is empty.
    Ok(Some(kept.to_owned()).filter(|kept| is_old && fs::remove_dir(kept).is_err()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn new_formation_starts_above_previous_terms_and_indexes() {
        let day = |number: u64, hours: u64| UNIX_EPOCH + Duration::from_hours(24 * number + hours);
        assert_eq!(next_counter_base(7, day(20_000, 12)), (20_000 << 32) + (1 << 31));
        let first = next_counter_base(7, day(20_000, 12));
        let second = next_counter_base(7, day(20_000, 12) + Duration::from_secs(1));
        assert!(second > first + 49_000);
        assert_eq!(next_counter_base(first, day(10, 0)), 20_001 << 32, "the clock is wrong");
        // Metrics represent integers exactly up to this value.
        assert!(next_counter_base(7, day(365 * 200, 0)) < 1 << 53);
    }
}
