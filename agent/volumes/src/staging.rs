//! Captures volumes as they are at one moment, so that their writers are paused only briefly.
//!
//! The files that have changed since the last backup are copied while they are in use. During the pause, all files are
//! listed, and the copies are refreshed. rustic takes the content of the other files from the last backup.
//!
//! Invariant: a file's `ctime` proves that it is unchanged only if it predates a sync of its file system. A write to a
//! memory mapping updates it only if the page was clean.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
    vec,
};

use parking_lot::Mutex;
use rustic_core::{
    BlobId, ErrorKind, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult,
    jiff::Timestamp,
    repofile::{BlobType, Metadata, Node, SnapshotFile},
};
use skein_volumes_protocol::{BackupOptions, STAGING_REMEDY, pause_exceeded};

use crate::{
    content_summary::ContentCounter,
    file_metadata::{is_current, link_identity},
    holes::{FileSlice, disk_usage},
    problems::BackupErrors,
    staging_file::StagingFile,
    volume_source::{ErrorRecordingReader, VolumeSource, open_regular},
};

/// File timestamps come from a coarse clock, and some file systems round them down.
const TIMESTAMP_LAG_SECONDS: i64 = 2;
/// Files that were written this recently are likely to change again, so their copies must fit on the disk.
const RECENT_SECONDS: i64 = 3600;

/// When the backups started.
#[derive(Clone, Copy)]
pub(crate) struct BackupTimes {
    pub(crate) previous: Option<Timestamp>,
    pub(crate) current: Timestamp,
}

/// Whether a file may have changed since `start`. `ctime` is in seconds.
pub(crate) fn is_newer(ctime: i64, start: Option<Timestamp>) -> bool {
    start.is_none_or(|start| ctime >= start.as_second() - TIMESTAMP_LAG_SECONDS)
}

/// Copies of files that are still in use.
pub(crate) struct StagingCopy {
    source: VolumeSource,
    times: BackupTimes,
    file: StagingFile,
    /// Each copy, and the metadata that its original had before.
    copies: HashMap<PathBuf, (fs::Metadata, FileSlice)>,
}

impl StagingCopy {
    pub(crate) fn prepare(
        source: VolumeSource,
        options: &BackupOptions,
        times: BackupTimes,
    ) -> Result<Self, String> {
        let (began, directories, limit) = (Instant::now(), &options.staging, options.pause_limit);
        let mut changed: Vec<_> =
            source.files().filter(|(_, found)| is_newer(found.ctime(), times.previous)).collect();
        changed.sort_by_key(|(_, found)| Reverse(found.mtime()));
        let written_since = |second| {
            changed
                .iter()
                .filter(|(_, found)| found.mtime() >= second)
                .map(|(_, found)| disk_usage(found))
                .sum::<u64>()
        };
        let (all, recent) =
            (written_since(i64::MIN), written_since(times.current.as_second() - RECENT_SECONDS));
        let file =
            StagingFile::create(directories, all).or_else(|_| StagingFile::create(directories, recent))?;
        // The rest is for files that change before the pause.
        let space = if all <= file.limit { all } else { recent.max(file.limit / 2) };
        let mut staging = Self { source, times, file, copies: HashMap::new() };
        staging.copy_within(changed, space)?;
        // A rehearsal competes with the writers, so it may take longer than the pause.
        let hopeless = if options.has_overrun { limit * 3 / 4 } else { limit * 2 };
        if began.elapsed() > hopeless {
            staging.rehearse(hopeless, limit)?;
        }
        Ok(staging)
    }

    fn copy_within(&mut self, files: Vec<(PathBuf, fs::Metadata)>, mut space: u64) -> Result<(), String> {
        let mut synced = HashSet::new();
        for (path, listed) in files {
            // If it still exists during the pause, the backup reads it later or fails.
            let Ok(Some((original, found))) = open_regular(&path) else { continue };
            if synced.insert(found.dev()) {
                rustix::fs::syncfs(&original).map_err(|error| not_copied(&path, &error.into()))?;
            }
            let Some(left) = space.checked_sub(disk_usage(&listed)) else { continue };
            space = left;
            let copy =
                self.file.copy(&path, &original, found.len()).map_err(|error| not_copied(&path, &error))?;
            self.copies.insert(path, (found, copy));
        }
        Ok(())
    }

    /// Does the work of a refresh while the writers run, so that they are not paused in vain.
    fn rehearse(&mut self, within: Duration, limit: Duration) -> Result<(), String> {
        let began = Instant::now();
        for (count, (path, listed)) in (1_u64..).zip(self.source.files()) {
            if is_newer(listed.ctime(), Some(self.times.current))
                && let Ok(Some((original, found))) = open_regular(&path)
            {
                self.copies.remove(&path);
                self.file.copy(&path, &original, found.len()).map_err(|error| not_copied(&path, &error))?;
            }
            if began.elapsed() >= within {
                return Err(pause_exceeded(limit, &format!(" (a trial got only to file {count}, {path:?})")));
            }
        }
        Ok(())
    }

    /// Must run while the writers are paused.
    pub(crate) fn refresh(mut self, problems: &BackupErrors) -> Result<StagedVolumes, String> {
        let (mut entries, mut refreshed, read_in_place) = (Vec::new(), Vec::new(), Arc::default());
        let mut linked = HashMap::<_, (Metadata, Option<FileSlice>)>::new();
        for ReadSourceEntry { path: saved_as, mut node, open } in self.source.entries().flatten() {
            let Some(path) = open.filter(|_| node.is_file()).map(|file| file.path) else {
                entries.push(ReadSourceEntry { path: saved_as, node, open: None });
                continue;
            };
            let ctime = node.meta.ctime.map_or(i64::MAX, Timestamp::as_second);
            let is_active = is_newer(ctime, Some(self.times.current));
            let inode = link_identity(&node);
            let copy = match (inode.and_then(|inode| linked.get(&inode)), self.copies.remove(&path)) {
                (Some((meta, copy)), _) => {
                    node.meta.clone_from(meta);
                    copy.clone()
                }
                (None, Some((found, copy))) if !is_active && is_current(&node, &found) => Some(copy),
                (None, None) if !is_active => None,
                _ => {
                    let copy = open_unchanged(&path, &node)
                        .and_then(|file| self.file.copy(&path, &file, node.meta.size));
                    refreshed.push((path.clone(), node.clone()));
                    // With its real `ctime`, this backup or the next could mistake the file for unchanged.
                    node.meta.ctime = Some(self.times.current);
                    Some(copy.map_err(|error| not_copied(&path, &error))?)
                }
            };
            linked.extend(inode.map(|inode| (inode, (node.meta.clone(), copy.clone()))));
            let file = StagedFile {
                path,
                copy,
                read_in_place: Arc::clone(&read_in_place),
                problems: problems.clone(),
            };
            entries.push(ReadSourceEntry { path: saved_as, node, open: Some(file) });
        }
        problems.check()?;
        match first_changed(&refreshed) {
            Some(path) => Err(format!(
                "{path:?} changed while Skein's containers were paused: stop the other writer, or {STAGING_REMEDY}"
            )),
            None => Ok(StagedVolumes {
                entries,
                content: self.source.content,
                read_in_place,
                problems: problems.clone(),
            }),
        }
    }
}

fn not_copied(path: &Path, error: &io::Error) -> String {
    format!("failed to make a temporary copy of {path:?}: {error}")
}

fn open_unchanged(path: &Path, node: &Node) -> io::Result<fs::File> {
    let opened = open_regular(path)?.filter(|(_, found)| is_current(node, found));
    opened.map(|(file, _)| file).ok_or_else(|| io::Error::other("another process has changed it"))
}

fn first_changed(files: &[(PathBuf, Node)]) -> Option<&PathBuf> {
    let mut files = files.iter();
    let changed =
        files.find(|(path, node)| !path.symlink_metadata().is_ok_and(|found| is_current(node, &found)));
    changed.map(|(path, _)| path)
}

/// The volumes as they were during the pause.
pub(crate) struct StagedVolumes {
    entries: Vec<ReadSourceEntry<StagedFile>>,
    content: ContentCounter,
    /// Files that neither the last backup nor the copy has: they did not fit, or their directory was renamed.
    read_in_place: Arc<Mutex<Vec<(PathBuf, Node)>>>,
    problems: BackupErrors,
}

impl ReadSource for StagedVolumes {
    type Open = StagedFile;
    type Iter = vec::IntoIter<RusticResult<ReadSourceEntry<StagedFile>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(Some(self.entries.iter().map(|entry| entry.node.meta.size).sum()))
    }

    fn entries(&self) -> Self::Iter {
        Vec::from_iter(self.entries.iter().cloned().map(Ok)).into_iter()
    }

    fn before_save(&self, snapshot: &mut SnapshotFile, _: Vec<(BlobType, BlobId)>) -> RusticResult<()> {
        if let Some(path) = first_changed(&self.read_in_place.lock()) {
            let reason = format!("no backup was saved because {path:?} changed while it was read: retry");
            self.problems.note(reason.clone());
            return Err(RusticError::new(ErrorKind::Other, reason));
        }
        self.content.write(snapshot);
        Ok(())
    }
}

#[derive(Clone)]
pub(crate) struct StagedFile {
    path: PathBuf,
    copy: Option<FileSlice>,
    read_in_place: Arc<Mutex<Vec<(PathBuf, Node)>>>,
    problems: BackupErrors,
}

impl ReadSourceOpen for StagedFile {
    type Reader = ErrorRecordingReader<FileSlice>;

    fn open(self) -> RusticResult<Self::Reader> {
        let Self { path, copy, problems, .. } = self;
        let Some(reader) = copy else {
            // rustic would omit the file.
            problems.note(format!("no backup was saved because {path:?} changed or is unreadable: retry"));
            return Err(RusticError::new(ErrorKind::InputOutput, "the file cannot be opened"));
        };
        Ok(ErrorRecordingReader { reader, path, problems })
    }

    fn open_node(mut self, node: &mut Node) -> RusticResult<Self::Reader> {
        if self.copy.is_none() {
            self.read_in_place.lock().push((self.path.clone(), node.clone()));
            let original = open_unchanged(&self.path, node).ok();
            self.copy = original.map(|file| FileSlice { file: file.into(), range: 0..node.meta.size });
        }
        self.open()
    }

    fn skip_hole(file: &mut Self::Reader) -> (u64, u64) {
        file.reader.skip_hole()
    }
}

#[cfg(test)]
mod tests {
    use skein_volumes_protocol::VolumeDirectory;
    use tempfile::TempDir;

    use super::*;

    /// Prepares a copy of a volume that has one file.
    fn prepare(previous: Option<Timestamp>, current: Timestamp) -> (TempDir, PathBuf, StagingCopy) {
        let directory = tempfile::tempdir().unwrap();
        let (path, file) = (directory.path().to_owned(), directory.path().join("file"));
        fs::write(&file, "old").unwrap();
        let volume = VolumeDirectory { name: "data".to_owned(), folder: path.clone() };
        let source =
            VolumeSource::new(vec![volume], &[], BackupErrors::default(), Default::default()).unwrap();
        let options = BackupOptions {
            staging: vec![path],
            pause_limit: Duration::from_mins(1),
            ..BackupOptions::default()
        };
        (directory, file, StagingCopy::prepare(source, &options, BackupTimes { previous, current }).unwrap())
    }

    fn read(staged: &StagedVolumes) -> Option<String> {
        let ReadSourceEntry { mut node, open, .. } = staged.entries().last()?.ok()?;
        io::read_to_string(open?.open_node(&mut node).ok()?).ok()
    }

    #[test]
    fn a_timestamp_is_trusted_only_if_it_predates_the_backup() {
        for (start, expected, is_trusted) in [(Timestamp::now(), "new", false), (Timestamp::MAX, "old", true)]
        {
            let (_directory, file, mut copy) = prepare(None, start);
            // Like a write to a dirty page of a memory mapping, which leaves the metadata as it was.
            fs::write(&file, "new").unwrap();
            copy.copies.get_mut(&file).unwrap().0 = file.metadata().unwrap();
            let staged = copy.refresh(&BackupErrors::default()).unwrap();
            assert_eq!(read(&staged).unwrap(), expected);
            assert_eq!(is_current(&staged.entries[1].node, &file.metadata().unwrap()), is_trusted);
        }
    }

    #[test]
    fn an_old_file_is_not_copied_and_must_stay_unchanged_if_it_is_read() {
        for is_read_first in [true, false] {
            let (directory, file, copy) = prepare(Some(Timestamp::MAX), Timestamp::MAX);
            assert!(copy.copies.is_empty());
            let staged = copy.refresh(&BackupErrors::default()).unwrap();
            let save = || staged.before_save(&mut SnapshotFile::default(), Vec::new());
            assert!(!is_read_first || read(&staged).unwrap() == "old" && save().is_ok());
            tempfile::NamedTempFile::new_in(&directory).unwrap().persist(file).unwrap();
            assert!(is_read_first || read(&staged).is_none());
            assert!(save().is_err());
        }
    }

    #[test]
    fn the_names_of_a_file_share_one_copy() {
        let (directory, file, copy) = prepare(None, Timestamp::now());
        fs::hard_link(file, directory.path().join("link")).unwrap();
        assert_eq!(copy.source.files().count(), 1);
        let staged = copy.refresh(&BackupErrors::default()).unwrap();
        let range = |at: usize| staged.entries[at].open.clone().unwrap().copy.unwrap().range;
        assert_eq!((range(1), &staged.entries[1].node.meta), (range(2), &staged.entries[2].node.meta));
        assert_eq!(read(&staged).unwrap(), "old");
    }

    #[test]
    fn a_file_that_does_not_fit_is_read_in_place() {
        let (_directory, _, mut copy) = prepare(None, Timestamp::MAX);
        copy.copies.clear();
        copy.copy_within(copy.source.files().collect(), 0).unwrap();
        let staged = copy.refresh(&BackupErrors::default()).unwrap();
        assert_eq!(read(&staged).unwrap(), "old");
        assert_eq!(staged.read_in_place.lock().len(), 1);
    }

    #[test]
    fn a_slow_rehearsal_fails_and_a_fast_one_does_not_replace_the_refresh() {
        let (_directory, file, mut copy) = prepare(None, Timestamp::now());
        assert!(
            copy.rehearse(Duration::ZERO, Duration::from_secs(5))
                .unwrap_err()
                .contains("max_pause_seconds=10")
        );
        copy.rehearse(Duration::MAX, Duration::ZERO).unwrap();
        fs::write(file, "new").unwrap();
        assert_eq!(read(&copy.refresh(&BackupErrors::default()).unwrap()).unwrap(), "new");
    }

    #[test]
    fn emptiness_is_judged_at_the_pause() {
        for (paused, later) in [("", "rows"), ("rows", "")] {
            let (_directory, file, copy) = prepare(None, Timestamp::now());
            fs::write(&file, paused).unwrap();
            let (staged, mut snapshot) =
                (copy.refresh(&BackupErrors::default()).unwrap(), SnapshotFile::default());
            fs::write(&file, later).unwrap();
            staged.before_save(&mut snapshot, Vec::new()).unwrap();
            assert_eq!(snapshot.tags.contains("empty=/data"), paused.is_empty());
        }
    }
}
