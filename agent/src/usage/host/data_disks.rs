//! Measures the file systems that hold the data of containers, and the backups.
//!
//! Invariant: any of them may hang, so each path is measured by a thread that nothing waits for, and has at most one. A
//! reading is therefore one sample old, and is missing while its file system hangs.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
};

use skein_common::service::{Mount, MountKind};

use super::filesystem::{self, FileSystem};

#[derive(Debug, Default)]
pub struct DataDisks(BTreeMap<PathBuf, JoinHandle<Option<FileSystem>>>);

/// Where a container writes through this mount. `engine` is the engine's data directory, below which it also mounts the
/// devices of volumes.
pub fn written_path(mount: &Mount, engine: &Path) -> Option<PathBuf> {
    match mount.kind {
        _ if mount.read_only || mount.source.is_empty() => None,
        MountKind::Volume => Some(engine.join("volumes").join(&mount.source).join("_data")),
        _ => mount.storage().is_user_path().then(|| PathBuf::from(&mount.source)),
    }
}

impl DataDisks {
    /// Returns the measurements that have finished since the last call, and starts the next ones.
    pub fn sample(&mut self, paths: &BTreeSet<PathBuf>) -> Vec<FileSystem> {
        self.sample_with(paths, |path, known| {
            // The path may have moved to another disk, but reading all mounts takes much longer than a measurement.
            let mount = known.filter(|known| known.mount.is_current()).map(|known| known.mount);
            mount.or_else(|| filesystem::mounts(&[path]).pop())?.measure()
        })
    }

    fn sample_with(
        &mut self,
        paths: &BTreeSet<PathBuf>,
        measure: fn(&Path, Option<FileSystem>) -> Option<FileSystem>,
    ) -> Vec<FileSystem> {
        let finished = self.0.extract_if(.., |_, thread| thread.is_finished());
        let found =
            BTreeMap::from_iter(finished.filter_map(|(path, thread)| Some((path, thread.join().ok()??))));
        for path in paths {
            let (own, known) = (path.clone(), found.get(path).cloned());
            if !self.0.contains_key(path)
                && let Ok(thread) = thread::Builder::new().spawn(move || measure(&own, known))
            {
                self.0.insert(path.clone(), thread);
            }
        }
        found.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[test]
    fn a_hanging_mount_costs_one_thread_and_no_other_reading() {
        static HUNG: AtomicUsize = AtomicUsize::new(0);
        let measure = |path: &Path, _| {
            if path == Path::new("/hangs") {
                HUNG.fetch_add(1, Relaxed);
                loop {
                    thread::park();
                }
            }
            filesystem::mounts(&[path]).pop()?.measure()
        };
        let (mut disks, paths) = (DataDisks::default(), ["/", "/hangs"].map(PathBuf::from).into());
        let mut readings = 0;
        while readings < 5 || HUNG.load(Relaxed) == 0 {
            readings += disks.sample_with(&paths, measure).len();
            thread::yield_now();
        }
        assert_eq!(HUNG.load(Relaxed), 1);
    }
}
