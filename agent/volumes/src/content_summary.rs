//! What a backup has found in each volume, so that retention can recognize a loss of data, and a restore knows the
//! disk space that it needs.
//!
//! Invariant: empty files and the records of project files are not data.

use std::{
    collections::{BTreeMap, HashSet},
    fs,
    path::Path,
    sync::Arc,
};

use parking_lot::Mutex;
use rustic_core::{jiff::Timestamp, repofile::SnapshotFile};
use skein_project_files::{SOURCE_RECORD, VOLUME_RECORD};

use crate::{
    file_metadata::linked_inode,
    holes::disk_usage,
    snapshots::{mark_empty, set_disk_bytes},
};

/// Starts the tag `content=/VOLUME:BYTES:OLDEST`.
const TAG: &str = "content=";

#[derive(Debug, Clone, Copy)]
pub(crate) struct ContentSummary {
    pub(crate) bytes: u64,
    /// When the oldest file was created, in Unix milliseconds; 0 = unknown.
    pub(crate) oldest: i64,
}

impl ContentSummary {
    const EMPTY: Self = Self { bytes: 0, oldest: i64::MAX };

    /// Dumps and backups from before 0.6 have only their total size, which says nothing about one of several volumes.
    pub(crate) fn read(snapshot: &SnapshotFile, path: &str) -> Option<Self> {
        let prefix = format!("{TAG}{path}:");
        let tagged = snapshot.tags.iter().find_map(|tag| tag.strip_prefix(&prefix)?.split_once(':'));
        if let Some((bytes, oldest)) = tagged {
            return Some(Self { bytes: bytes.parse().ok()?, oldest: oldest.parse().ok()? });
        }
        let total = snapshot.summary.as_ref().filter(|_| snapshot.paths.iter().all(|one| one == path))?;
        Some(Self { bytes: total.total_bytes_processed, oldest: 0 })
    }

    pub(crate) fn write(self, snapshot: &mut SnapshotFile, volume: &str) {
        if self.bytes == 0 {
            mark_empty(snapshot, volume);
        } else {
            snapshot.tags.add(format!("{TAG}/{volume}:{}:{}", self.bytes, self.oldest));
        }
    }
}

/// Summarizes each volume while a backup lists its files. Clones share their result.
#[derive(Clone, Default)]
pub(crate) struct ContentCounter(Arc<Mutex<BTreeMap<String, CountedVolume>>>);

struct CountedVolume {
    summary: ContentSummary,
    disk_bytes: u64,
    linked: HashSet<(u64, u64)>,
}

impl ContentCounter {
    pub(crate) fn add(&self, saved_as: &Path, found: &fs::Metadata) {
        let volume = saved_as.iter().nth(1).unwrap_or_default().to_string_lossy().into_owned();
        let mut volumes = self.0.lock();
        let new = || CountedVolume { summary: ContentSummary::EMPTY, disk_bytes: 0, linked: HashSet::new() };
        let CountedVolume { summary, disk_bytes, linked } = volumes.entry(volume).or_insert_with(new);
        if linked_inode(found).is_none_or(|inode| linked.insert(inode)) {
            *disk_bytes += disk_usage(found);
        }
        if found.is_file()
            && found.len() > 0
            && ![VOLUME_RECORD, SOURCE_RECORD].iter().any(|name| saved_as.ends_with(name))
        {
            let created = found.created().ok().and_then(|time| Timestamp::try_from(time).ok());
            summary.bytes = summary.bytes.saturating_add(found.len());
            summary.oldest = summary.oldest.min(created.map_or(0, Timestamp::as_millisecond));
        }
    }

    pub(crate) fn write(&self, snapshot: &mut SnapshotFile) {
        for (volume, counted) in &*self.0.lock() {
            counted.summary.write(snapshot, volume);
            set_disk_bytes(snapshot, volume, counted.disk_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_volume_has_its_size_and_the_creation_time_of_its_oldest_data() {
        let (directory, counter) = (tempfile::tempdir().unwrap(), ContentCounter::default());
        let add = |volume: &str, name: &str, content: &str| {
            fs::write(directory.path().join(name), content).unwrap();
            let found = directory.path().join(name).metadata().unwrap();
            counter.add(&Path::new(volume).join(name), &found);
            found.created().map_or(0, |time| Timestamp::try_from(time).unwrap().as_millisecond())
        };
        let created = [add("/db", "a", "12"), add("/db", "b", "345"), add("/logs", "c", "")];
        let mut snapshot = SnapshotFile::default();
        counter.write(&mut snapshot);
        let summary = ContentSummary::read(&snapshot, "/db").unwrap();
        assert_eq!((summary.bytes, summary.oldest), (5, created[0]));
        assert!(snapshot.tags.contains("empty=/logs"));
    }
}
