//! This node's copy of the backup repository in the cluster: a directory in restic's layout, with a disk budget.
//!
//! Invariant: a file appears under its name only when all of it is on disk. Once a task has listed the files, no request
//! from an earlier turn changes them.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::{DirBuilderExt as _, FileExt as _},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use skein_common::{ClusterId, cluster::VolumeBackupConfig};
use skein_proto::v1::{
    BackupFileAction as Action, BackupFileRequest as Request, BackupFileResponse as Response, BackupFileTask,
};
use skein_volumes_protocol::relay::CHUNK_BYTES;

use crate::host::if_present;

const DIRECTORY: &str = "backups";
/// In the agent's data directory: a link to the shared directory that the latest backup has used, if any.
const SHARED_LOCATION: &str = "backup-location";
/// The directory of incomplete files, which restic ignores.
const PARTIAL: &str = "partial";
/// Backups leave a tenth of the file system free, or this much on a large one.
const MAX_RESERVE_BYTES: u64 = 5 << 30;

#[derive(Debug, Default)]
pub(crate) struct BackupFiles {
    /// The latest term and turn. It is locked during each request of a task that writes.
    turn: Mutex<(u64, u64)>,
}

/// The directories in which this node may store backups.
pub(crate) fn directories(data_dir: &Path) -> [PathBuf; 2] {
    [DIRECTORY, SHARED_LOCATION].map(|name| data_dir.join(name))
}

/// Has the disk of a shared directory monitored. Blocks.
pub(crate) fn record_location(data_dir: &Path, location: &Path) -> io::Result<()> {
    let link = data_dir.join(SHARED_LOCATION);
    if link.read_link().is_ok_and(|known| known == location) {
        return Ok(());
    }
    let _missing = std::fs::remove_file(&link);
    if location.is_absolute() { std::os::unix::fs::symlink(location, link) } else { Ok(()) }
}

impl BackupFiles {
    /// Blocks.
    pub(crate) fn serve(&self, data_dir: &Path, mut task: BackupFileTask) -> io::Result<Response> {
        let (request, invalid) = (task.request.take().unwrap_or_default(), io::ErrorKind::InvalidInput);
        let cluster: ClusterId = task.cluster_id.parse().map_err(|_| invalid)?;
        let copy = RepositoryCopy { root: data_dir.join(DIRECTORY).join(cluster.to_string()), task };
        let (own, may_write) = ((copy.task.term, copy.task.turn), copy.task.turn > 0);
        let mut turn = may_write.then(|| self.turn.lock());
        if let Some(latest) = turn.as_deref_mut().filter(|latest| **latest != own) {
            if own < *latest {
                return Err(io::Error::other("a later task has taken over the backups: retry"));
            }
            if_present(fs::remove_dir_all(copy.root.join(PARTIAL)))?;
            *latest = own;
        }
        let (_, within_repository) = VolumeBackupConfig::split_path(&request.path);
        match request.action() {
            Action::List if within_repository.bytes().all(|byte| byte.is_ascii_lowercase()) => {
                copy.list(&request.path)
            }
            _ if !is_repository_file(&request.path) => Err(invalid.into()),
            Action::Read => copy.read(&request),
            Action::Write if may_write => copy.write(&request).map(|()| Response::default()),
            Action::Remove if may_write => copy.remove(&request.path).map(|()| Response::default()),
            _ => Err(invalid.into()),
        }
    }
}

struct RepositoryCopy {
    root: PathBuf,
    task: BackupFileTask,
}

impl RepositoryCopy {
    fn list(&self, path: &str) -> io::Result<Response> {
        let mut files = self.sizes(path)?;
        let limit_bytes = if path.is_empty() { self.limit(files.values().sum())? } else { 0 };
        files.retain(|path, _| is_repository_file(path));
        Ok(Response { files: files.into_iter().collect(), limit_bytes, ..Response::default() })
    }

    /// The files at or below a path.
    fn sizes(&self, path: &str) -> io::Result<BTreeMap<String, u64>> {
        let (mut files, mut unread) = (BTreeMap::new(), vec![PathBuf::from(path)]);
        while let Some(path) = unread.pop() {
            let Some(found) = if_present(fs::metadata(self.root.join(&path)))? else { continue };
            if found.is_dir() {
                for entry in fs::read_dir(self.root.join(&path))? {
                    unread.push(path.join(entry?.file_name()));
                }
            } else {
                files.insert(path.to_string_lossy().into_owned(), found.len());
            }
        }
        Ok(files)
    }

    fn limit(&self, used: u64) -> io::Result<u64> {
        let disk =
            rustix::fs::statvfs(self.root.ancestors().find(|path| path.exists()).unwrap_or(&self.root))?;
        let (total, free) = (disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);
        let spare = free.saturating_sub(MAX_RESERVE_BYTES.min(total / 10));
        Ok((total / 100 * u64::from(self.task.disk_percent)).min(used + spare))
    }

    fn read(&self, request: &Request) -> io::Result<Response> {
        let Some(mut file) = if_present(File::open(self.root.join(&request.path)))? else {
            return Ok(Response { missing: true, ..Response::default() });
        };
        let mut data = Vec::new();
        file.seek(SeekFrom::Start(request.offset))?;
        file.take(request.size.min(CHUNK_BYTES as u64)).read_to_end(&mut data)?;
        Ok(Response { data: data.into(), ..Response::default() })
    }

    fn write(&self, request: &Request) -> io::Result<()> {
        let target = self.root.join(&request.path);
        let partial = self.root.join(PARTIAL).join(target.file_name().unwrap_or_default());
        if request.offset == 0 {
            self.check_space(request)?;
            for directory in [&partial, &target].into_iter().filter_map(|path| path.parent()) {
                DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            }
        } else if !partial.exists() && fs::metadata(&target).is_ok_and(|found| found.len() == request.size) {
            // The last chunk has arrived twice.
            return Ok(());
        }
        let file = File::options().write(true).create(request.offset == 0).truncate(false).open(&partial)?;
        // From now on, the whole file counts toward the budget.
        file.set_len(request.size)?;
        file.write_all_at(&request.data, request.offset)?;
        if request.offset + request.data.len() as u64 == request.size {
            file.sync_all()?;
            fs::rename(&partial, &target)?;
            // All directories up to the agent's own may be new.
            let depth = request.path.split('/').count() + 2;
            target
                .ancestors()
                .skip(1)
                .take(depth)
                .try_for_each(|directory| File::open(directory)?.sync_all())?;
        }
        Ok(())
    }

    fn check_space(&self, request: &Request) -> io::Result<()> {
        // A prune must write an index before it can free anything.
        if self.task.exclusive && !VolumeBackupConfig::split_path(&request.path).1.starts_with("data/") {
            return Ok(());
        }
        let used: u64 = self.sizes("")?.values().sum();
        let limit = self.limit(used)?;
        let limit = if self.task.exclusive { limit } else { VolumeBackupConfig::share_of_backups(limit) };
        if used.saturating_add(request.size) <= limit {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the backups would exceed the {} MiB that their budget and the free space allow: free disk space, raise \
             volume_backups.disk_percent (now {}) with skein cluster config --set, run skein volume forget for \
             removed services, set x-skein.backup: false on a large one, or back up to a bucket",
            limit >> 20,
            self.task.disk_percent
        )))
    }

    /// Syncs, so that a snapshot does not return after a power loss without its data.
    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        let directory = if_present(fs::remove_file(&path))?.and(path.parent());
        directory.map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    }
}

fn is_repository_file(path: &str) -> bool {
    let is_id = |name: &str| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    match VolumeBackupConfig::split_path(path).1.split('/').collect::<Vec<_>>()[..] {
        ["config"] => true,
        ["keys" | "index" | "snapshots", name] => is_id(name),
        ["data", prefix, name] => is_id(name) && name[..2] == *prefix,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Holder(BackupFiles, tempfile::TempDir);

    impl Holder {
        fn new() -> Self {
            Self(BackupFiles::default(), tempfile::tempdir().unwrap())
        }

        fn ask(&self, (term, turn): (u64, u64), action: Action, request: Request) -> io::Result<Response> {
            let request = Some(Request { action: action.into(), ..request });
            let cluster_id = ClusterId::from_random(1).to_string();
            let task = BackupFileTask { request, cluster_id, disk_percent: 0, term, turn, exclusive: true };
            self.0.serve(self.1.path(), task)
        }

        fn files(&self, turn: (u64, u64)) -> usize {
            self.ask(turn, Action::List, Request::default()).unwrap().files.len()
        }
    }

    fn chunk(offset: u64, data: &'static str) -> Request {
        Request { path: format!("index/{:064}", 0), offset, size: 4, data: data.into(), ..Request::default() }
    }

    #[test]
    fn a_file_appears_with_its_last_chunk_even_if_chunks_arrive_twice() {
        let holder = Holder::new();
        for (offset, data, files) in [(0, "ab", 0), (0, "ab", 0), (2, "cd", 1), (2, "cd", 1)] {
            holder.ask((1, 1), Action::Write, chunk(offset, data)).unwrap();
            assert_eq!(holder.files((1, 0)), files);
        }
        assert_eq!(holder.ask((1, 0), Action::Read, chunk(1, "")).unwrap().data, "bcd");
    }

    #[test]
    fn the_repository_of_a_rotated_key_is_stored_and_listed_separately() {
        let holder = Holder::new();
        let write = |directory| {
            let path = format!("{directory}/index/{:064}", 0);
            holder.ask((1, 1), Action::Write, Request { path, ..chunk(0, "abcd") }).is_ok()
        };
        assert_eq!(["key-0a", "key-0a/..", "key-..", "other"].map(write), [true, false, false, false]);
        for (path, files) in [("", 1), ("key-0a/index", 1), ("index", 0)] {
            let request = Request { path: path.to_owned(), ..Request::default() };
            assert_eq!(holder.ask((1, 0), Action::List, request).unwrap().files.len(), files, "{path}");
        }
    }

    #[test]
    fn a_write_does_not_continue_after_a_restart() {
        let mut holder = Holder::new();
        holder.ask((1, 1), Action::Write, chunk(0, "ab")).unwrap();
        holder.0 = BackupFiles::default();
        assert!(holder.ask((1, 1), Action::Write, chunk(2, "cd")).is_err());
        assert_eq!(holder.files((1, 1)), 0);
    }

    #[test]
    fn readers_and_earlier_turns_cannot_delete() {
        let holder = Holder::new();
        holder.ask((1, 9), Action::Write, chunk(0, "abcd")).unwrap();
        for (turn, left) in [((1, 9), 1), ((2, 1), 1), ((3, 0), 1), ((2, 2), 0)] {
            holder.files((2, 2));
            assert_eq!(holder.ask(turn, Action::Remove, chunk(0, "")).is_ok(), left == 0);
            assert_eq!(holder.files((2, 2)), left);
        }
    }

    #[test]
    fn foreign_paths_and_data_beyond_the_budget_are_rejected() {
        let holder = Holder::new();
        let write =
            |path| holder.ask((1, 1), Action::Write, Request { path, ..chunk(0, "abcd") }).unwrap_err();
        assert_eq!(write("../config".to_owned()).kind(), io::ErrorKind::InvalidInput);
        assert!(write(format!("data/00/{:064}", 0)).to_string().contains("volume_backups.disk_percent"));
    }
}
