//! Remembers the digests of a mounted path's layers, so that unchanged files are not read again.
//!
//! Invariant: the cache never hides an edit. A layer is identified by the inodes, sizes, modification times and change
//! times of its files, and is remembered only if any later edit must get another change time. A cache that is corrupt,
//! or that another user could have written, counts as empty.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, Metadata},
    io::{self, Read as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
    time::SystemTime,
};

use rustix::process::geteuid;
use skein_common::image::{BlobDigest, ImageBlob};
use skein_images::digest::digest_of_bytes;
use skein_os::durable_file::{self, FileFormat};

const FORMAT: FileFormat = FileFormat { mark: *b"SKEINPAK", version: 1 };
/// A second edit can get the time of the first, so a more recent change time proves nothing. Git calls this racy.
const RACY_SECONDS: i64 = 2;
/// File systems without finer times, such as FAT and SSHFS, may also lack a change time.
const COARSE_NANOS: i64 = 10_000_000;

/// The default is empty, and is not saved.
#[derive(Debug, Default)]
pub struct PackCache {
    file: Option<PathBuf>,
    /// In Unix seconds. It is taken before any file is examined.
    pub(crate) racy_from: i64,
    known: BTreeMap<BlobDigest, ImageBlob>,
    current: BTreeMap<BlobDigest, ImageBlob>,
}

fn is_own(metadata: &Metadata) -> bool {
    metadata.uid() == geteuid().as_raw()
}

fn read(path: &Path) -> Option<BTreeMap<BlobDigest, ImageBlob>> {
    let (mut file, mut bytes) = (File::open(path).ok()?, Vec::new());
    file.metadata().ok().filter(|found| is_own(found) && found.mode() & 0o022 == 0)?;
    file.read_to_end(&mut bytes).ok()?;
    rmp_serde::from_slice(FORMAT.decode(&bytes).ok()?).ok()
}

impl PackCache {
    /// Reads the cache for one mounted path.
    #[must_use]
    pub fn open(directory: &Path, root: &Path, mount_points: &[PathBuf]) -> Self {
        let name = digest_of_bytes(format!("{root:?} {mount_points:?}").as_bytes());
        let file = name.ok().map(|name| directory.join(name.hex()));
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let known = file.as_deref().and_then(read).unwrap_or_default();
        Self { file, racy_from: now - RACY_SECONDS, known, current: BTreeMap::new() }
    }

    /// Forgets all layers, so that they are packed again.
    pub fn clear(&mut self) {
        self.known.clear();
    }

    /// Returns the layer with these entries, from the cache or else from `pack`.
    pub(crate) fn layer(
        &mut self,
        entries: &[(&Path, Option<&Metadata>)],
        pack: impl FnOnce() -> io::Result<ImageBlob>,
    ) -> io::Result<ImageBlob> {
        let Some(key) = self.key(entries) else { return pack() };
        let layer = self.known.get(&key).cloned().map_or_else(pack, Ok)?;
        self.current.insert(key, layer.clone());
        Ok(layer)
    }

    /// `None` = an edit might not change the metadata.
    fn key(&self, entries: &[(&Path, Option<&Metadata>)]) -> Option<BlobDigest> {
        let mut key = Vec::new();
        for (path, found) in entries {
            key.extend(path.as_os_str().as_bytes());
            key.push(0);
            let access = found.map_or([0; 3], |found| [found.mode(), found.uid(), found.gid()]);
            key.extend(access.map(u32::to_le_bytes).as_flattened());
            // The archive has nothing else about a directory.
            let Some(found) = found.filter(|found| !found.is_dir()) else { continue };
            if found.ctime() >= self.racy_from || found.ctime_nsec() % COARSE_NANOS == 0 {
                return None;
            }
            key.extend([found.dev(), found.ino(), found.len()].map(u64::to_le_bytes).as_flattened());
            let times = [found.mtime(), found.mtime_nsec(), found.ctime(), found.ctime_nsec()];
            key.extend(times.map(i64::to_le_bytes).as_flattened());
        }
        digest_of_bytes(&key).ok()
    }

    /// Replaces the cache with the layers that were requested. A failure only makes the next command slower.
    pub fn save(&self) -> Option<()> {
        let file = self.file.as_ref().filter(|_| self.current != self.known)?;
        let directory = file.parent()?;
        // With `sudo -E`, root must not create directories in a user's home.
        directory.ancestors().find_map(|one| fs::metadata(one).ok()).filter(is_own)?;
        DirBuilder::new().recursive(true).mode(0o700).create(directory).ok()?;
        let bytes = FORMAT.encode(&rmp_serde::to_vec(&self.current).ok()?);
        durable_file::replace_private(directory, file.file_name()?.to_str()?, &bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;
    use crate::pack_files;

    struct Project(tempfile::TempDir);

    impl Project {
        /// `large` has a layer of its own.
        fn new() -> Self {
            let project = Self(tempfile::tempdir().unwrap());
            fs::create_dir(project.path("")).unwrap();
            fs::write(project.path("small"), "1").unwrap();
            fs::write(project.path("large"), vec![0; 1 << 20]).unwrap();
            project
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join("project").join(name)
        }

        fn cache(&self) -> PackCache {
            PackCache::open(&self.0.path().join("cache/files"), &self.path(""), &[])
        }

        /// Returns how many layers were read. The result must be the same as without a cache.
        fn pack(&self, racy_from: i64) -> usize {
            let pack = |cache: &mut PackCache| {
                pack_files(&self.path(""), &[], None, cache, tempfile::tempfile().unwrap()).unwrap().image
            };
            let mut cache = PackCache { racy_from, ..self.cache() };
            let image = pack(&mut cache);
            cache.save();
            assert_eq!(image.manifest, pack(&mut PackCache::default()).manifest);
            image.manifest.layers.iter().filter(|layer| image.provide(layer)).count()
        }
    }

    #[test]
    fn every_kind_of_edit_is_noticed_and_other_layers_are_not_read() {
        let project = Project::new();
        let (small, other) = (project.path("small"), project.path("other"));
        assert_eq!((project.pack(i64::MAX), project.pack(i64::MAX)), (2, 0));
        let before = small.metadata().unwrap();
        let changed = |found: &Metadata| (found.ctime(), found.ctime_nsec());
        let edits: [&dyn Fn(); 6] = [
            &|| {
                while changed(&small.metadata().unwrap()) == changed(&before) {
                    fs::write(&small, "2").unwrap();
                    File::open(&small).unwrap().set_modified(before.modified().unwrap()).unwrap();
                }
            },
            &|| fs::set_permissions(&small, fs::Permissions::from_mode(0o700)).unwrap(),
            &|| fs::rename(&small, &other).unwrap(),
            &|| symlink("target", &small).unwrap(),
            &|| fs::remove_file(&other).unwrap(),
            &|| fs::create_dir(&other).unwrap(),
        ];
        for edit in edits {
            edit();
            assert_eq!((project.pack(i64::MAX), project.pack(i64::MAX)), (1, 0));
        }
    }

    #[test]
    fn a_file_that_has_just_changed_is_read_again() {
        let project = Project::new();
        let racy_from = project.cache().racy_from;
        fs::write(project.path("small"), "2").unwrap();
        project.pack(racy_from);
        assert!(project.pack(i64::MAX) > 0);
    }

    #[test]
    fn a_corrupt_or_foreign_cache_is_ignored_and_replaced() {
        let (project, other) = (Project::new(), Project::new());
        let [file, other_file] = [&project, &other].map(|one| {
            one.pack(i64::MAX);
            one.cache().file.unwrap()
        });
        let mut flipped = fs::read(&file).unwrap();
        *flipped.last_mut().unwrap() ^= 1;
        for content in [flipped, Vec::new(), fs::read(other_file).unwrap()] {
            fs::write(&file, content).unwrap();
            assert_eq!((project.pack(i64::MAX), project.pack(i64::MAX)), (2, 0));
        }
        fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
        assert_eq!((project.pack(i64::MAX), project.pack(i64::MAX)), (2, 0));
    }
}
