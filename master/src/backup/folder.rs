//! The directory for scheduled backups.
//!
//! Invariant: a backup is recognized by its content, not by its file name. An incomplete backup is never listed.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use skein_master_backup::{BackupError, Header, file};
use skein_master_state::ClusterState;
use skein_os::durable_file::StagedFile;
use skein_security::ClusterKey;

use super::stored::{StoredBackup, expired, newest_first, verify};

const INCOMPLETE: &str = "incomplete";

/// Returns all backups, newest first. The list is empty if the directory does not exist.
pub(super) fn list(folder: &Path) -> io::Result<Vec<StoredBackup>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let (path, file) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let metadata = match fs::metadata(&path) {
            Ok(metadata) if metadata.is_file() => metadata,
            // A directory, a device, or a file that has just been deleted.
            _ => continue,
        };
        let is_incomplete = path.extension().is_some_and(|extension| extension == INCOMPLETE);
        let header = File::open(&path).ok().and_then(|file| file::read_header(file).ok());
        if let Some(header) = header.filter(|_| !is_incomplete) {
            let file = file.to_string_lossy().into_owned();
            found.push(StoredBackup { file, bytes: metadata.len(), header });
        }
    }
    Ok(newest_first(found))
}

/// Deletes the scheduled backups that the latest one of their cluster has made unnecessary.
pub(super) fn delete_expired(folder: &Path, latest: &Header) -> io::Result<()> {
    for one in expired(list(folder)?, latest) {
        fs::remove_file(folder.join(one.file))?;
    }
    Ok(())
}

/// A backup under a temporary name. The file is deleted on drop unless `finish` has renamed it.
pub(super) struct TemporaryBackupFile(StagedFile);

impl TemporaryBackupFile {
    pub(super) fn write(
        folder: &Path,
        header: &Header,
        key: Option<&ClusterKey>,
        state: &ClusterState,
    ) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        // Each master has a fixed name, so its next backup overwrites any file left by a crash. The name includes the
        // cluster, because several clusters may share the directory.
        let cluster = header.cluster.map(|id| id.to_string()).unwrap_or_default();
        let path = folder.join(format!("skein-{cluster}-{}.{INCOMPLETE}", header.master));
        let staged = StagedFile::create(path, 0o600)?;
        file::write(&mut staged.file(), header, key, state)?;
        staged.file().sync_all()?;
        Ok(Self(staged))
    }

    /// Reads the file back, and returns the number of invariants that its state violates.
    pub(super) fn verify(&self, key: Option<&ClusterKey>) -> Result<usize, BackupError> {
        verify(File::open(self.0.path())?, key)
    }

    pub(super) fn finish(self, header: &Header) -> io::Result<PathBuf> {
        let path = self.0.path().with_file_name(header.file_name());
        self.0.commit(&path)?;
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skein_common::{ClusterId, Timestamp};

    use super::*;

    fn header(cluster: u64, day: u64, scheduled: bool) -> Header {
        let created_at = Timestamp::default() + Duration::from_hours(24 * (20_000 + day));
        let cluster = Some(ClusterId::from_random(cluster));
        Header { cluster, created_at, scheduled, master: "m1".to_owned(), ..Header::default() }
    }

    fn save(folder: &Path, header: &Header) -> String {
        let partial = TemporaryBackupFile::write(folder, header, None, &ClusterState::default()).unwrap();
        assert_eq!(partial.verify(None).unwrap(), 0);
        assert!(list(folder).unwrap().iter().all(|one| one.header != *header), "it is not listed yet");
        let path = partial.finish(header).unwrap();
        path.file_name().unwrap().to_str().unwrap().to_owned()
    }

    #[test]
    fn only_scheduled_backups_of_the_same_cluster_are_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("new");
        assert_eq!(list(&folder).unwrap(), []);
        let other = save(&folder, &header(2, 0, true));
        let by_hand = save(&folder, &header(1, 1, false));
        fs::write(folder.join("skein-notes.backup"), "not a backup").unwrap();
        let mut own: Vec<String> = (2..42).map(|day| save(&folder, &header(1, day, true))).collect();
        // The file name is irrelevant.
        fs::rename(folder.join(&own[0]), folder.join("renamed")).unwrap();
        delete_expired(&folder, &header(1, 41, true)).unwrap();
        own.reverse();
        let kept: Vec<String> = list(&folder).unwrap().into_iter().map(|one| one.file).collect();
        assert_eq!(kept[..7], own[..7]);
        assert_eq!(kept[kept.len() - 2..], [by_hand, other]);
        // Seven daily backups, two earlier Sundays, the manual backup and the other cluster's backup.
        assert_eq!(kept.len(), 7 + 2 + 2);
        assert!(folder.join("skein-notes.backup").exists());
        assert!(!folder.join("renamed").exists());
    }

    #[test]
    fn a_rehearsed_rebuild_and_its_original_prune_only_their_own_backups() {
        let folder = tempfile::tempdir().unwrap();
        let original = |day| Header { term: day, ..header(1, day, true) };
        let rebuilt = |day| Header { term: (20_007 << 32) + day, ..header(1, day, true) };
        let files: Vec<_> = (0..7).map(|day| save(folder.path(), &original(day))).collect();
        for day in 7..47 {
            save(folder.path(), &rebuilt(day));
        }
        delete_expired(folder.path(), &original(47)).unwrap();
        assert_eq!(list(folder.path()).unwrap().len(), 47);
        delete_expired(folder.path(), &rebuilt(46)).unwrap();
        assert!(list(folder.path()).unwrap().len() < 20);
        assert!(files.iter().all(|file| folder.path().join(file).exists()));
    }

    #[test]
    fn simultaneous_backups_of_two_masters_do_not_collide() {
        let folder = tempfile::tempdir().unwrap();
        let first = header(1, 0, true);
        let second = Header { master: "m2".to_owned(), ..first.clone() };
        let [a, b] = [&first, &second].map(|header| save(folder.path(), header));
        let kept: Vec<String> = list(folder.path()).unwrap().into_iter().map(|one| one.file).collect();
        assert_eq!(kept, [a, b]);
    }

    #[test]
    fn an_unfinished_backup_file_is_deleted_on_drop() {
        let folder = tempfile::tempdir().unwrap();
        drop(
            TemporaryBackupFile::write(folder.path(), &header(1, 0, true), None, &ClusterState::default())
                .unwrap(),
        );
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn backups_from_the_future_displace_no_others() {
        let folder = tempfile::tempdir().unwrap();
        for day in (0..7).chain(100..140) {
            save(folder.path(), &header(1, day, true));
        }
        delete_expired(folder.path(), &header(1, 6, true)).unwrap();
        assert_eq!(list(folder.path()).unwrap().len(), 47);
    }
}
