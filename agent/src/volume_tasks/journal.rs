//! Moves restored data into place, in all of a restore's volumes or in none.
//!
//! Invariant: the journal is on disk before the first rename, and an agent completes it before it starts any container.
//! The file system shows which renames remain, so every step is idempotent. A rollback passes through the same states
//! in reverse, so an interrupted rollback is completed forward.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skein_os::durable_file;
use skein_volumes_protocol::Backup;

use super::{TaskFailure, directories::remove};
use crate::host::if_present;

const FILE: &str = "restore-journal";

/// The latest restore on this node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct RestoreJournal {
    /// Identifies a retry, which receives the following two fields as its result.
    pub(super) restore_id: String,
    pub(super) backups: Vec<Backup>,
    pub(super) moved_aside: Vec<String>,
    /// Empty once the restore is complete.
    pub(super) pending: Vec<Replacement>,
}

/// Replaces one file or directory. All paths are on the same file system.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Replacement {
    /// Contains `restored`, and is deleted at the end.
    pub(super) staging: PathBuf,
    pub(super) restored: PathBuf,
    pub(super) live: PathBuf,
    /// Where `live` is moved. It is missing or an empty directory.
    pub(super) previous: PathBuf,
}

impl Replacement {
    fn apply(&self) -> io::Result<()> {
        if !exists(&self.restored)? {
            // Already applied, unless the volume's disk is not mounted.
            return fs::symlink_metadata(&self.live).map(drop);
        }
        if exists(&self.live)? {
            rename(&self.live, &self.previous)?;
        }
        rename(&self.restored, &self.live)
    }

    fn revert(&self) -> io::Result<()> {
        if !exists(&self.restored)? {
            rename(&self.live, &self.restored)?;
        }
        if !exists(&self.live)? && exists(&self.previous)? {
            rename(&self.previous, &self.live)?;
        }
        Ok(())
    }
}

impl RestoreJournal {
    /// Returns the latest restore, after completing it if it was interrupted. `None` = the agent has no data directory.
    pub(super) fn recover(data_dir: Option<&Path>) -> Result<Self, TaskFailure> {
        let Some(path) = data_dir.map(|directory| directory.join(FILE)) else { return Ok(Self::default()) };
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice::<Self>(&bytes)?)) {
            Ok(journal) if journal.pending.is_empty() => Ok(journal),
            Ok(journal) => {
                tracing::warn!("completing a restore that a previous agent process started");
                journal.complete(data_dir)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => {
                Err(format!("failed to read {}: {error}; delete it and restore again", path.display()).into())
            }
        }
    }

    /// Performs the replacements. After a failure with `has_changed`, the staging directories must be kept.
    pub(super) fn commit(self, data_dir: Option<&Path>) -> Result<Self, TaskFailure> {
        self.save(data_dir)?;
        self.complete(data_dir)
    }

    fn complete(mut self, data_dir: Option<&Path>) -> Result<Self, TaskFailure> {
        let pending = std::mem::take(&mut self.pending);
        let apply = |one: &Replacement| {
            one.apply().map_err(|error| format!("failed to replace {}: {error}", one.live.display()))
        };
        if let Err(mut reason) = pending.iter().try_for_each(apply) {
            let reverted = pending.iter().rev().try_for_each(Replacement::revert);
            if let Err(error) = &reverted {
                let volumes = self.moved_aside.join(", ");
                reason = format!(
                    "{reason}; the rollback also failed: {error}; previous contents may be in: {volumes}"
                );
            }
            let saved = Self::default().save(data_dir);
            return Err(TaskFailure { reason, has_changed: reverted.is_err() || saved.is_err() });
        }
        for one in &pending {
            // The agent removes leftovers at its next start.
            let _ = remove(&one.staging);
        }
        self.save(data_dir)?;
        Ok(self)
    }

    fn save(&self, data_dir: Option<&Path>) -> Result<(), TaskFailure> {
        let Some(directory) = data_dir else { return Ok(()) };
        let bytes = serde_json::to_vec(self).map_err(io::Error::from);
        bytes.and_then(|bytes| durable_file::replace(directory, FILE, &bytes)).map_err(|error| TaskFailure {
            reason: format!("failed to write {}: {error}", directory.join(FILE).display()),
            // The file may have been replaced nevertheless.
            has_changed: true,
        })
    }
}

/// Completes an interrupted restore. Blocks, and must be called before any container is started.
pub(crate) fn complete_interrupted_restore(data_dir: &Path) {
    if let Err(TaskFailure { reason, .. }) = RestoreJournal::recover(Some(data_dir)) {
        // The masters have not received a result, so they keep the replica stopped.
        tracing::error!(reason, "failed to complete an interrupted restore");
    }
}

/// Does not follow a symbolic link.
pub(super) fn exists(path: &Path) -> io::Result<bool> {
    Ok(if_present(fs::symlink_metadata(path))?.is_some())
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(|parent| File::open(parent)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_volumes(root: &Path) -> RestoreJournal {
        let pending = ["a", "b"].map(|name| {
            let [staging, restored, live, previous] =
                ["restoring", "restoring/content", "_data", "aside"].map(|path| root.join(name).join(path));
            for directory in [&restored, &live, &previous] {
                fs::create_dir_all(directory).unwrap();
            }
            fs::write(restored.join("file"), "new").unwrap();
            fs::write(live.join("file"), "old").unwrap();
            Replacement { staging, restored, live, previous }
        });
        RestoreJournal { restore_id: "7".to_owned(), pending: pending.into(), ..RestoreJournal::default() }
    }

    fn contents(root: &Path, directory: &str) -> [String; 2] {
        ["a", "b"].map(|name| fs::read_to_string(root.join(name).join(directory).join("file")).unwrap())
    }

    #[test]
    fn crash_after_any_rename_is_completed_at_the_next_start() {
        for done in 0..=4 {
            let directory = tempfile::tempdir().unwrap();
            let (root, journal) = (directory.path(), two_volumes(directory.path()));
            journal.save(Some(root)).unwrap();
            let renames = journal
                .pending
                .iter()
                .flat_map(|one| [(&one.live, &one.previous), (&one.restored, &one.live)]);
            renames.take(done).for_each(|(from, to)| fs::rename(from, to).unwrap());
            complete_interrupted_restore(root);
            // The incomplete data of a later restore is not moved into place.
            fs::create_dir_all(&journal.pending[0].restored).unwrap();
            assert_eq!(RestoreJournal::recover(Some(root)).unwrap().restore_id, "7");
            assert_eq!(
                [contents(root, "_data"), contents(root, "aside")],
                [["new"; 2], ["old"; 2]],
                "{done}"
            );
        }
    }

    #[test]
    fn failure_in_the_second_volume_rolls_back_the_first() {
        let directory = tempfile::tempdir().unwrap();
        let (root, journal) = (directory.path(), two_volumes(directory.path()));
        fs::write(journal.pending[1].previous.join("obstacle"), "").unwrap();
        assert!(!journal.commit(Some(root)).unwrap_err().has_changed);
        assert_eq!(RestoreJournal::recover(Some(root)).unwrap().restore_id, "");
        assert_eq!(contents(root, "_data"), ["old"; 2]);
    }
}
