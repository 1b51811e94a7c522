//! Restores a backup into new directories, or streams its content to the agent.
//!
//! rustic's own restore is not used because it fills in the holes of sparse files, only logs a failure to set an owner,
//! and panics when the disk is full.
//!
//! Invariant: nothing outside the new directories is modified, regardless of the paths in the backup. When the restore
//! returns, the files are on disk.
//!
//! See `agent/src/volume_tasks` for what happens to a volume's previous content.

use std::{
    collections::HashMap,
    fmt::Display,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Component, Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use parking_lot::Mutex;
use rustic_core::{
    IndexedFullStatus, LsOptions, RusticResult,
    repofile::{Node, NodeType, SnapshotFile},
};
use skein_volumes_protocol::{Backup, VolumeDirectory};

use crate::{
    file_metadata,
    pipe::AgentDataWriter,
    progress::ProgressReporter,
    repository::{Repository, RepositoryOpener},
    snapshots,
};

/// The number of files written concurrently. Small files mostly wait for the repository.
const FILES_AT_ONCE: usize = 8;
/// The granularity of holes in sparse files: the block size of most file systems.
const HOLE: usize = 4096;

type Indexed = Repository<IndexedFullStatus>;

/// Restores volumes of a backup into directories that do not exist yet.
pub(crate) fn volumes(
    access: &RepositoryOpener,
    backup: &str,
    volumes: &[VolumeDirectory],
) -> Result<Vec<Backup>, String> {
    let (repository, snapshot) = find(access, backup)?;
    if snapshots::is_content(&snapshot) {
        return Err(format!("backup {backup} is the output of a command: restore it with `load`"));
    }
    access
        .progress
        .set_total_bytes(snapshot.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed));
    for VolumeDirectory { name, folder } in volumes {
        let root = repository.node_from_snapshot_and_path(&snapshot, &format!("/{name}")).map_err(|_| {
            format!(
                "backup {backup} has no volume {name}; it has {}",
                snapshot.paths.to_string().replace('/', "")
            )
        })?;
        let options = LsOptions::default();
        let entries = repository.ls(&root, &options).map_err(|error| access.explain(&error))?;
        restore(&repository, &access.progress, folder, &root, entries)?;
        let synced = File::open(folder).and_then(|folder| Ok(rustix::fs::syncfs(folder)?));
        synced.map_err(|error| failed(folder, error))?;
    }
    Ok(Vec::new())
}

/// Sends the saved output of a command to the agent.
pub(crate) fn content(access: &RepositoryOpener, backup: &str) -> Result<Vec<Backup>, String> {
    let (repository, snapshot) = find(access, backup)?;
    let path = snapshots::saved_content(&snapshot).filter(|_| snapshots::is_content(&snapshot));
    let Some(path) = path else {
        return Err(format!("backup {backup} consists of volumes: restore it without `load`"));
    };
    access
        .progress
        .set_total_bytes(snapshot.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed));
    let sent = || -> RusticResult<()> {
        let node = repository.node_from_snapshot_and_path(&snapshot, &path.to_string_lossy())?;
        repository.dump(&node, &mut ProgressWriter { writer: AgentDataWriter, progress: &access.progress })
    };
    sent().map_err(|error| access.explain(&error)).map(|()| Vec::new())
}

fn find(access: &RepositoryOpener, backup: &str) -> Result<(Indexed, SnapshotFile), String> {
    let missing = || {
        let location = &access.location;
        format!("repository {location} has no backup {backup}: list its backups with `skein volume backups`")
    };
    let repository = access.existing()?.ok_or_else(missing)?;
    let snapshots = snapshots::all(&repository).map_err(|error| access.explain(&error))?;
    let is_it = |snapshot: &SnapshotFile| snapshot.id.to_hex().as_str() == backup;
    let snapshot = snapshots.into_iter().find(is_it).ok_or_else(missing)?;
    let repository = repository.to_indexed().map_err(|error| access.explain(&error))?;
    Ok((repository, snapshot))
}

fn failed(path: &Path, error: impl Display) -> String {
    format!("failed to restore {}: {error}", path.display())
}

/// Restores a directory using several threads.
fn restore(
    repository: &Indexed,
    progress: &ProgressReporter,
    folder: &Path,
    root: &Node,
    entries: impl Iterator<Item = RusticResult<(PathBuf, Node)>> + Send,
) -> Result<(), String> {
    fs::create_dir(folder).map_err(|error| failed(folder, error))?;
    let tree = Mutex::new(TreeRestorer {
        folder: folder.to_owned(),
        entries,
        folders: vec![(folder.to_owned(), root.clone())],
        originals: HashMap::new(),
        links: Vec::new(),
    });
    let has_failed = AtomicBool::new(false);
    let work = || -> Result<(), String> {
        while !has_failed.load(Ordering::Relaxed) {
            let next = tree.lock().next_file();
            let done = next.and_then(|next| {
                let Some((path, file)) = next else { return Ok(false) };
                write(repository, progress, &path, &file).map(|()| true)
            });
            match done {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(reason) => {
                    has_failed.store(true, Ordering::Relaxed);
                    return Err(reason);
                }
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..FILES_AT_ONCE).map(|_| scope.spawn(work)).collect();
        let ended = threads.into_iter().map(|thread| {
            thread.join().unwrap_or_else(|_| Err(failed(folder, "a skein-volumes thread failed")))
        });
        // Join all threads before returning the first error.
        ended.collect::<Vec<_>>().into_iter().collect::<Result<(), String>>()
    })?;
    tree.into_inner().finish()
}

fn write(repository: &Indexed, progress: &ProgressReporter, path: &Path, file: &Node) -> Result<(), String> {
    let new = File::create_new(path).map_err(|error| failed(path, error))?;
    let mut content = ProgressWriter { writer: SparseFileWriter { file: new, end: 0 }, progress };
    repository.dump(file, &mut content).map_err(|error| {
        // The cause is either the repository or this machine's disk.
        failed(path, error.display_log())
    })?;
    let SparseFileWriter { file: written, end } = content.writer;
    written
        .set_len(end)
        .and_then(|()| file_metadata::apply(path, file))
        .map_err(|error| failed(path, error))?;
    progress.add_file();
    Ok(())
}

/// The remaining entries of the directory that is being restored.
struct TreeRestorer<I> {
    folder: PathBuf,
    entries: I,
    /// Directories, whose timestamps are set after all their entries have been created.
    folders: Vec<(PathBuf, Node)>,
    /// The first path of each hard-linked file, by device and inode.
    originals: HashMap<(u64, u64), PathBuf>,
    /// The hard links to create, as (original, link) pairs.
    links: Vec<(PathBuf, PathBuf)>,
}

impl<I: Iterator<Item = RusticResult<(PathBuf, Node)>>> TreeRestorer<I> {
    /// Creates everything up to the next file with content, which the caller writes.
    fn next_file(&mut self) -> Result<Option<(PathBuf, Node)>, String> {
        while let Some(entry) = self.entries.next() {
            let (path, node) = entry.map_err(|error| failed(&self.folder, error.display_log()))?;
            if !path.components().all(|part| matches!(part, Component::Normal(_))) {
                return Err(failed(
                    &self.folder,
                    format_args!("the backup contains the path {}", path.display()),
                ));
            }
            let path = self.folder.join(path);
            match node.node_type {
                NodeType::File => match self.original(&path, &node) {
                    Some(original) => self.links.push((original, path)),
                    None => return Ok(Some((path, node))),
                },
                NodeType::Dir => {
                    fs::create_dir(&path).map_err(|error| failed(&path, error))?;
                    self.folders.push((path, node));
                }
                _ => {
                    let made = file_metadata::create_special(&path, &node)
                        .and_then(|()| file_metadata::apply(&path, &node));
                    made.map_err(|error| failed(&path, error))?;
                }
            }
        }
        Ok(None)
    }

    /// Returns the path of an earlier hard link to the same file.
    fn original(&mut self, path: &Path, node: &Node) -> Option<PathBuf> {
        let meta = &node.meta;
        if meta.links < 2 || meta.device_id == 0 {
            return None;
        }
        let key = (meta.device_id, meta.inode);
        let known = self.originals.get(&key).cloned();
        if known.is_none() {
            self.originals.insert(key, path.to_owned());
        }
        known
    }

    fn finish(self) -> Result<(), String> {
        for (original, link) in self.links {
            fs::hard_link(&original, &link).map_err(|error| failed(&link, error))?;
        }
        for (path, node) in self.folders.iter().rev() {
            file_metadata::apply(path, node).map_err(|error| failed(path, error))?;
        }
        Ok(())
    }
}

/// Writes a file sequentially, leaving holes in place of zero blocks.
struct SparseFileWriter {
    file: File,
    end: u64,
}

impl Write for SparseFileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let is_hole = is_zero(&rest[..HOLE.min(rest.len())]);
            let alike = rest.chunks(HOLE).take_while(|part| is_zero(part) == is_hole);
            let (part, after) = rest.split_at(alike.map(<[u8]>::len).sum());
            if !is_hole {
                self.file.write_all_at(part, self.end)?;
            }
            self.end += part.len() as u64;
            rest = after;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_zero(part: &[u8]) -> bool {
    part == &[0; HOLE][..part.len()]
}

struct ProgressWriter<'a, W> {
    writer: W,
    progress: &'a ProgressReporter,
}

impl<W: Write> Write for ProgressWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let size = self.writer.write(bytes)?;
        self.progress.add_bytes(size as u64);
        Ok(size)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}
