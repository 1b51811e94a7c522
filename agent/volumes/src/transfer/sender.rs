//! Sends volumes in several passes.
//!
//! Invariant: `sent` describes exactly what the receiver has. A file is skipped only if its `ctime` is unchanged and
//! predates a sync of its file system, as in `staging`.

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File},
    io::{self, BufWriter, ErrorKind, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rustic_core::jiff::Timestamp;
use skein_volumes_protocol::VolumeDirectory;

use super::{BLOCK, Record, StreamPath, at};
use crate::{
    block_hashes::BlockHashes,
    file_metadata::{describe, linked_inode},
    holes::disk_usage,
    pipe::{AgentDataWriter, AgentSignals},
    problems::BackupErrors,
    progress::ProgressReporter,
    staging::is_newer,
    volume_source::{VolumeSource, open_regular},
};

/// The size of the messages that the leader relays.
const MESSAGE: usize = 256 << 10;
/// Another pass is not worthwhile after one that has sent less.
const CAUGHT_UP_BYTES: u64 = 8 << 20;

#[derive(Debug)]
struct SentEntry {
    version: (u64, i64, i64),
    /// Whether any later write changes `version`.
    is_settled: bool,
    kind: EntryKind,
    size: u64,
    blocks: BlockHashes<BLOCK>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum EntryKind {
    Directory,
    File,
    HardLink(PathBuf),
    Special,
}

fn version(found: &fs::Metadata) -> (u64, i64, i64) {
    (found.ino(), found.ctime(), found.ctime_nsec())
}

pub(super) struct VolumeSender<W> {
    source: VolumeSource,
    stream: W,
    sent: BTreeMap<PathBuf, SentEntry>,
    sent_bytes: u64,
    progress: ProgressReporter,
}

/// Copies while the volumes are in use, and once more when the agent reports that their users have stopped.
pub(crate) fn run(volumes: Vec<VolumeDirectory>) -> Result<(), String> {
    let (agent, failed) = (AgentSignals::watch(), |error| format!("failed to read the volumes: {error}"));
    let stream = BufWriter::with_capacity(MESSAGE, AgentDataWriter);
    let mut sender = VolumeSender::new(volumes, stream, ProgressReporter::report())?;
    sender.catch_up().map_err(failed)?;
    agent.wait_for_start()?;
    sender.complete().map_err(failed)
}

impl<W: Write> VolumeSender<W> {
    pub(super) fn new(
        volumes: Vec<VolumeDirectory>,
        stream: W,
        progress: ProgressReporter,
    ) -> Result<Self, String> {
        let source = VolumeSource::new(volumes, &[], BackupErrors::default(), progress.clone())?;
        Ok(Self { source, stream, sent: BTreeMap::new(), sent_bytes: 0, progress })
    }

    pub(super) fn catch_up(&mut self) -> io::Result<()> {
        let (mut size, mut usage, mut disks) = (0, 0, HashMap::new());
        for (path, found) in self.source.files() {
            (size, usage) = (size + found.len(), usage + disk_usage(&found));
            disks.entry(found.dev()).or_insert_with(|| path.parent().and_then(|path| File::open(path).ok()));
        }
        self.progress.set_total_bytes(size);
        Record::Size(usage).write(&mut self.stream)?;
        let (mut previous, reported) = (u64::MAX, self.progress.clone());
        loop {
            let started = Timestamp::now();
            let synced = disks
                .iter()
                .filter(|(_, disk)| disk.as_ref().is_some_and(|disk| rustix::fs::syncfs(disk).is_ok()));
            let synced: Vec<_> = synced.map(|(device, _)| *device).collect();
            let bytes =
                self.pass(|found| synced.contains(&found.dev()) && !is_newer(found.ctime(), Some(started)))?;
            Record::Flush.write(&mut self.stream)?;
            // The passes between the first and the last are not reported, because their size is unknown.
            self.progress = ProgressReporter::default();
            // Each further pass must halve the remainder, so this ends even if the writers outpace the network.
            if bytes < CAUGHT_UP_BYTES || bytes > previous / 2 {
                self.progress = reported;
                Record::CaughtUp.write(&mut self.stream)?;
                return self.stream.flush();
            }
            previous = bytes;
        }
    }

    /// The masters stop only their own containers, so a second listing checks for other writers.
    pub(super) fn complete(&mut self) -> io::Result<()> {
        // The leader gives up a last pass whose counters stand still, so unchanged entries also count.
        self.progress.reset();
        self.pass(|_| false)?;
        for (name, listed) in self.source.walk() {
            self.progress.add_file();
            let (path, found) = listed.map_err(|(path, error)| at(&path, &error))?;
            // The directory of a single file at a project's home also has unrelated entries.
            if self.sent.get(&name).is_none_or(|sent| sent.version != version(&found) && !found.is_dir()) {
                return Err(at(
                    &path,
                    &io::Error::other("another process is writing to it: stop that, and retry"),
                ));
            }
        }
        Record::Complete.write(&mut self.stream)?;
        self.stream.flush()
    }

    /// Returns the bytes of content that were sent.
    fn pass(&mut self, is_settled: impl Fn(&fs::Metadata) -> bool) -> io::Result<u64> {
        let (mut earlier, before) = (std::mem::take(&mut self.sent), self.sent_bytes);
        let mut originals = HashMap::<(u64, u64), PathBuf>::new();
        for (name, listed) in self.source.walk() {
            let (path, found) = match listed {
                Err((_, error)) if error.kind() == ErrorKind::NotFound => continue,
                listed => listed.map_err(|(path, error)| at(&path, &error))?,
            };
            if !self.has_parent(&name) {
                continue;
            }
            self.progress.add_file();
            let inode = linked_inode(&found);
            let kind = match inode.and_then(|inode| originals.get(&inode)) {
                Some(original) => EntryKind::HardLink(original.clone()),
                None if found.is_file() => EntryKind::File,
                None if found.is_dir() => EntryKind::Directory,
                None => EntryKind::Special,
            };
            let entry = match earlier.remove(&name) {
                Some(old) if old.is_settled && old.version == version(&found) && old.kind == kind => {
                    Some(old)
                }
                old => {
                    let sent =
                        self.send(&name, &path, &found, kind, old).map_err(|error| at(&path, &error))?;
                    sent.map(|entry| SentEntry { is_settled: is_settled(&found), ..entry })
                }
            };
            if let Some(entry) = entry {
                if let Some(inode) = inode {
                    originals.entry(inode).or_insert_with(|| name.clone());
                }
                self.sent.insert(name, entry);
            }
        }
        // The removal of a directory includes its contents.
        for name in earlier.into_keys() {
            if self.has_parent(&name) {
                Record::Remove(StreamPath::new(&name)).write(&mut self.stream)?;
            }
        }
        Ok(self.sent_bytes - before)
    }

    fn has_parent(&self, name: &Path) -> bool {
        let parent = name.parent().filter(|parent| *parent != Path::new("/"));
        parent.is_none_or(|parent| self.sent.get(parent).is_some_and(|one| one.kind == EntryKind::Directory))
    }

    /// `None` = the entry has vanished or was replaced since it was listed, so it is left to the next pass.
    fn send(
        &mut self,
        name: &Path,
        path: &Path,
        found: &fs::Metadata,
        kind: EntryKind,
        old: Option<SentEntry>,
    ) -> io::Result<Option<SentEntry>> {
        let opened = describe(path, name.as_os_str(), found, &BackupErrors::default()).and_then(|node| {
            if kind != EntryKind::File {
                return Ok((node, None));
            }
            let same = open_regular(path)?.filter(|(_, opened)| opened.ino() == found.ino());
            Ok((node, Some(same.ok_or(ErrorKind::NotFound)?.0)))
        });
        let opened = match opened {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            opened => Some(opened?),
        };
        let is_updated = opened.is_some() && matches!(kind, EntryKind::File | EntryKind::Directory);
        let (kept, replaced): (Vec<_>, Vec<_>) =
            old.into_iter().partition(|old| is_updated && old.kind == kind);
        if !replaced.is_empty() {
            Record::Remove(StreamPath::new(name)).write(&mut self.stream)?;
        }
        let Some((node, file)) = opened else { return Ok(None) };
        let record = match &kind {
            EntryKind::HardLink(original) => {
                Record::HardLink { path: StreamPath::new(name), original: StreamPath::new(original) }
            }
            _ => Record::Entry(StreamPath::new(name), Box::new(node)),
        };
        record.write(&mut self.stream)?;
        let blocks =
            file.map(|file| self.send_blocks(&file, found.len(), kept.into_iter().next())).transpose()?;
        let (version, size, blocks) = (version(found), found.len(), blocks.unwrap_or_default());
        Ok(Some(SentEntry { version, is_settled: false, kind, size, blocks }))
    }

    fn send_blocks(
        &mut self,
        file: &File,
        size: u64,
        old: Option<SentEntry>,
    ) -> io::Result<BlockHashes<BLOCK>> {
        let (mut blocks, known_size) = old.map(|old| (old.blocks, old.size)).unwrap_or_default();
        if size < known_size {
            blocks.truncate(size);
        }
        let send = |offset, block: &[u8]| {
            self.sent_bytes += block.len() as u64;
            Record::Block { offset, length: block.len() }.write(&mut self.stream)?;
            self.stream.write_all(block)
        };
        blocks.update(file, size, send, |bytes| self.progress.add_bytes(bytes))?;
        Ok(blocks)
    }
}
