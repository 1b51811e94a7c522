//! Tests the way of a project's directory to a node, and its updates there.

mod properties;
mod takeover;
mod writes;

use std::{
    collections::BTreeMap,
    os::unix::fs::{PermissionsExt as _, symlink},
    time::{Duration, SystemTime},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{removed_files::KEPT_FOR, *};
use crate::{MAX_PROJECT_BYTES, PackCache, WritableMount, git::tests::git, pack_files};

/// The checkout's directory `project` is mounted, and `node` is the content of its volume.
struct Test {
    folder: tempfile::TempDir,
    store: BlobStore,
    copy: ProjectCopy,
    owner: Option<(u32, u32)>,
    origin: Option<String>,
    sent: u64,
    /// The arguments of `git add` before each push; `None` = there is no repository.
    adds: Option<&'static str>,
}

impl Test {
    fn new() -> Self {
        // An update can sync the file system.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let path = |name| folder.path().join(name);
        ["project", "node", "agent"].into_iter().for_each(|name| fs::create_dir(path(name)).unwrap());
        let copy = ProjectCopy { directory: path("agent"), volume: Some(path("node")) };
        Self {
            store: BlobStore::new(path("blobs")),
            folder,
            copy,
            owner: None,
            origin: None,
            sent: 0,
            adds: None,
        }
    }

    fn with_git() -> Self {
        let test = Self { adds: Some("--all"), ..Self::new() };
        git(test.folder.path(), "init");
        test
    }

    /// Writes files, as in `a=1 b/c=2`.
    fn fill(&self, root: &str, files: &str) {
        for (path, content) in files.split(' ').filter_map(|file| file.split_once('=')) {
            self.write(&format!("{root}/{path}"), content);
        }
    }

    fn remove(&self, path: &str) {
        let _ = fs::remove_dir_all(self.path(path)).or_else(|_| fs::remove_file(self.path(path)));
    }

    /// Deploys a checkout with only these files.
    fn deploy_only(&mut self, files: &str) -> Vec<String> {
        self.remove("project");
        self.fill("project", files);
        self.deploy()
    }

    fn files(&self, root: &str) -> BTreeMap<String, String> {
        let files = self.tree(root).into_iter().filter(|(path, _)| self.path(root).join(path).is_file());
        files
            .map(|(path, (_, content))| (path.display().to_string(), String::from_utf8(content).unwrap()))
            .collect()
    }

    fn on_node(&self) -> String {
        Vec::from_iter(self.files("node").iter().map(|(path, content)| format!("{path}={content}"))).join(" ")
    }

    fn duplicate(&self, from: &str, to: &str) {
        for path in self.tree(from).into_keys() {
            let (from, to) = (self.path(from).join(&path), self.path(to).join(path));
            if from.is_dir() {
                fs::create_dir(to).unwrap();
            } else {
                fs::copy(&from, &to).unwrap();
                File::open(to).unwrap().set_modified(from.metadata().unwrap().modified().unwrap()).unwrap();
            }
        }
    }

    fn back_up(&self, name: &str) {
        self.duplicate("node", name);
        fs::copy(self.path(VOLUME_RECORD), self.path(name).join(VOLUME_RECORD)).unwrap();
    }

    fn restore(&self, name: &str) {
        self.duplicate(name, "restored");
        self.remove("node");
        fs::rename(self.path("restored"), self.path("node")).unwrap();
    }

    fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join(path)
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), content).unwrap();
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }

    /// Returns the conflicts.
    fn deploy(&mut self) -> Vec<String> {
        let manifest = self.push("project");
        self.apply(manifest.as_ref())
    }

    fn apply(&self, manifest: Option<&ImageManifest>) -> Vec<String> {
        self.copy.update(&self.store, "reference", manifest).unwrap().conflicts
    }

    fn push(&mut self, checkout: &str) -> Option<ImageManifest> {
        let mount = WritableMount {
            project: self.folder.path().to_owned(),
            owner: self.owner,
            origin: self.origin.clone(),
        };
        let root = Some(self.path(checkout)).filter(|root| root.exists())?;
        if let Some(arguments) = self.adds {
            git(self.folder.path(), &format!("add {arguments} {checkout}"));
        }
        let image =
            pack_files(&root, &[], Some(&mount), &mut PackCache::default(), tempfile::tempfile().unwrap())
                .unwrap()
                .image;
        self.sent = 0;
        for mut status in self.store.find(image.manifest.blobs()).unwrap() {
            self.sent += status.blob.size - status.length;
            while status.length < status.blob.size {
                let chunk = image.read(&status.blob, status.length).unwrap();
                status.length = self.store.write(&status.blob, status.length, &chunk).unwrap();
            }
        }
        Some(image.manifest)
    }

    fn is_written(&self) -> bool {
        has_written_files(&self.path("node")).unwrap()
    }

    fn tree(&self, root: &str) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
        let (root, mut found) = (self.path(root), BTreeMap::new());
        let mut open = vec![root.clone()];
        while let Some(path) = open.pop() {
            let metadata = fs::symlink_metadata(&path).unwrap();
            let link = fs::read_link(&path).map(|target| target.into_os_string().into_encoded_bytes());
            let content = link.or_else(|_| fs::read(&path)).unwrap_or_default();
            found.insert(path.strip_prefix(&root).unwrap().to_owned(), (metadata.mode(), content));
            if metadata.is_dir() {
                open.extend(fs::read_dir(path).unwrap().map(|child| child.unwrap().path()));
            }
        }
        found
    }
}

#[test]
fn an_unwritten_directory_follows_random_changes() {
    let (mut test, mut random) = (Test::with_git(), StdRng::seed_from_u64(1));
    let names = ["a".to_owned(), "b c".to_owned(), "é".repeat(80)];
    test.write(".gitignore", "");
    for _ in 0..30 {
        for _ in 0..8 {
            let parts = (0..random.random_range(1..4)).map(|_| &names[random.random_range(0..3)]);
            let path = test.path("project").join(parts.collect::<PathBuf>());
            let _ = fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path));
            let mode = fs::Permissions::from_mode(0o700 | random.random_range(0..0o100));
            let _ =
                fs::create_dir_all(path.parent().unwrap()).and_then(|()| match random.random_range(0..4) {
                    0 => symlink("..//missing/./target", &path),
                    1 => fs::create_dir(&path),
                    _ => fs::write(&path, [random.random()]).and_then(|()| fs::set_permissions(&path, mode)),
                });
        }
        // As in Git, no directory is empty.
        for path in test.tree("project").into_keys() {
            let _ = fs::write(test.path("project").join(path).join("file"), "");
        }
        assert_eq!((test.deploy(), test.is_written()), (Vec::new(), false));
        assert_eq!(test.tree("node"), test.tree("project"));
    }
}

#[test]
fn only_source_files_change() {
    // The rules, the first checkout, a container's writes, the second checkout, the result, and the conflicts.
    #[rustfmt::skip]
    let cases: [(_, _, _, _, _, &[&str]); 19] = [
        ("", "b=1", "a.db=c", "a.db-wal=2 b=2", "a.db=c b=2", &["a.db-wal"]),
        ("other", "a.template=1", "a=c", "a.template=2", "a=c a.template=2", &[]),
        ("", "a.db=1", "a.db-wal=c", "a.db=2", "a.db=1 a.db-wal=c", &["a.db"]),
        ("other", "a=1 b=1", "a=1 b=1", "a=2 b=1", "a=2 b=1", &[]),
        ("", "a=1 b=1 c=1", "d=c", "a=2 b=1", "a=2 b=1 c=1 d=c", &["c"]),
        ("project", "", "base/1= control=c", "base/1=2 base/2=2", "base/1= control=c", &[""]),
        ("", "", "base/1= control=c", "base/1=2 base/2=2 control=2", "base/1= control=c", &["", "base/1", "control"]),
        ("", "a=1 db/a=1 db/b=1", "db/a=c", "a=2 db/a=2 db/b=2 db/c=2", "a=2 db/a=c db/b=1", &["db", "db/a"]),
        ("", "a=1 b=1", "a=", "a=2 b=2", "a= b=1", &["", "a"]),
        ("db/\ndist", "db/a=1 dist/a=1", "db/b=c", "db/a=2 dist/a=2", "db/a=1 db/b=c dist/a=2", &["db"]),
        ("/project/db/*\n!a.conf", "db/a.conf=1", "db/x/a=c", "db/a.conf=2 db/y=2", "db/a.conf=2 db/x/a=c", &["db"]),
        ("*.db*\n.env", ".env=1 a.db=1 b=1", "a.db-wal=c", ".env=2 a.db=2 b=2", ".env=2 a.db=1 a.db-wal=c b=2", &["a.db"]),
        (".env\nup", ".env=1 a=1 old/a=1 up/a=1", "", "a=2", ".env=1 a=2 up/a=1", &[]),
        ("", "a=1 b=1", "", "", "a=1 b=1", &[""]),
        ("other", "a=1 b=1", "c=c", ".gitkeep= b=1", ".gitkeep= b=1 c=c", &[]),
        ("", "a=1 b=1 up/a=1", "", "a=2 b=2", "a=2 b=2 up/a=1", &["up"]),
        ("other", "a=1 up/a=1", "up/b=c", "a=2", "a=2 up/b=c", &[]),
        ("", "a=1 b=1 index=1", "c=c", "index=1", "a=1 b=1 c=c index=1", &["a", "b"]),
        ("cache", "a=1 old/a=1", "old/cache/a=c", "a=2", "a=2 old/cache/a=c", &[]),
    ];
    for case @ (rules, first, written, second, result, conflicts) in cases {
        let mut test = if matches!(rules, "" | "project") { Test::new() } else { Test::with_git() };
        if !rules.is_empty() {
            test.write(".gitignore", rules);
        }
        test.deploy_only(first);
        test.fill("node", written);
        assert_eq!(test.deploy_only(second), conflicts, "{case:?}");
        test.deploy();
        assert_eq!((test.on_node().as_str(), test.is_written()), (result, true), "{case:?}");
    }
}

#[test]
fn a_tracked_file_is_source_even_if_a_pattern_matches_it() {
    for rules in ["project/*", "project/"] {
        let mut test = Test { adds: Some("--force"), ..Test::with_git() };
        test.write(".gitignore", rules);
        test.deploy_only("settings=1");
        test.fill("node", "state=c");
        assert_eq!(
            (test.deploy_only("settings=2").len(), test.on_node().as_str()),
            (0, "settings=2 state=c")
        );
    }
}

#[test]
fn only_a_file_that_git_tracked_is_removed() {
    let mut test = Test::with_git();
    test.deploy_only("a=1 old/a=1 released=1");
    test.adds = Some("--update");
    test.deploy_only("a=1 old/a=1 released=1 uploads/a=1");
    test.write(".gitignore", "released");
    assert_eq!(test.deploy_only("a=2"), ["uploads"]);
    assert_eq!(test.on_node(), "a=2 released=1 uploads/a=1");
}

#[test]
fn emptying_or_deleting_a_reported_file_resolves_its_conflict() {
    let mut test = Test::new();
    test.deploy_only("a=1 b=1 c=1");
    test.fill("node", "a=c b=c");
    assert_eq!(test.deploy_only("a=2 b=2 c=2"), ["", "a", "b"]);
    test.write("node/a", "");
    assert_eq!(test.deploy(), ["", "b"]);
    test.remove("node/b");
    assert_eq!((test.deploy().len(), test.on_node().as_str()), (0, "a=2 b=2 c=2"));
}

#[test]
fn a_rollback_revives_nothing_even_after_a_move() {
    let mut test = Test::new();
    test.deploy_only("a=1 b=1");
    test.remove("node/a");
    test.deploy_only("");
    test.back_up("backup");
    test.remove(VOLUME_RECORD);
    test.restore("backup");
    assert_eq!((test.deploy_only("a=1 b=1").len(), test.on_node().as_str()), (0, "b=1"));
    test.deploy_only("c=1");
    assert_eq!(test.on_node(), "b=1 c=1");
}

#[test]
fn a_restored_directory_gets_the_whole_deployed_version() {
    for (has_record, result) in [(true, "a=2 new=2 upload=c"), (false, "a=2 new=2 old=1 upload=c")] {
        let mut test = Test::with_git();
        test.deploy_only("a=1 old=1");
        test.fill("node", "upload=c");
        if has_record {
            test.back_up("backup");
        } else {
            test.duplicate("node", "backup");
        }
        test.deploy_only("a=2 new=2");
        test.restore("backup");
        assert_eq!(test.copy.version().unwrap(), None);
        assert_eq!((test.deploy().len(), test.on_node().as_str()), (0, result));
    }
}

#[test]
fn the_first_checkout_decides_owners_modes_and_times() {
    let (mut test, time) = (Test::new(), SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000));
    test.fill("project", "a=1 up/a=1 up.txt=1");
    fs::create_dir(test.path("project/empty")).unwrap();
    for path in ["project/up/a", "project/up", "project/a", "project"].map(|path| test.path(path)) {
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).unwrap();
        File::open(path).unwrap().set_modified(time).unwrap();
    }
    test.owner = Some((2000, 2000));
    test.deploy();
    let stat = |test: &Test, path: &str| test.path("node").join(path).metadata().unwrap();
    assert_eq!(["", "up", "up/a", "a"].map(|path| stat(&test, path).mtime()), [1_000_000; 4]);
    test.owner = Some((1001, 1001));
    test.deploy_only("a=2 up/a=1 up/new/a=2");
    let owner = Some(rustix::process::geteuid().as_raw()).filter(|own| *own != 0).unwrap_or(2000);
    assert_eq!(["", "a", "empty", "up", "up/new/a"].map(|path| stat(&test, path).uid()), [owner; 5]);
    assert_eq!(["", "up"].map(|path| stat(&test, path).mode() & 0o777), [0o777; 2]);
}

#[test]
fn removed_files_are_kept_for_a_week() {
    let mut test = Test::with_git();
    for files in ["a=1 b=2 c=3", "a=1 c=3", "a=1"] {
        test.deploy_only(files);
    }
    let kept = |after| {
        expire_removed_files(&test.path("node"), now() + after).unwrap();
        test.files("removed-files").into_values().collect::<String>()
    };
    assert_eq!(kept(KEPT_FOR - Duration::from_hours(1)), "23");
    assert_eq!(kept(KEPT_FOR + Duration::from_hours(1)), "");
}

#[test]
fn a_single_file_moves_into_its_volume_and_stays_a_file() {
    for (is_written, expected) in [(true, "rows"), (false, "2")] {
        let mut test = Test::new();
        let volume = test.copy.volume.take();
        test.remove("project");
        test.write("project", "1");
        test.deploy();
        if is_written {
            test.write("agent/content", "rows");
        }
        test.copy.volume = volume;
        test.copy.move_file_into_volume().unwrap();
        assert!(test.copy.has_moved_into_volume() && test.copy.file_outside_volume().is_none());
        test.write("project", "2");
        assert_eq!((!test.deploy().is_empty(), test.is_written()), (is_written, is_written));
        for clone in ["", "a=1"] {
            test.deploy_only(clone);
            assert_eq!(fs::read_to_string(test.copy.bind_source().unwrap().unwrap()).unwrap(), expected);
        }
        fs::write(test.copy.bind_source().unwrap().unwrap(), "more").unwrap();
        assert_eq!(test.on_node(), format!("{SINGLE_FILE}=more"));
    }
}

#[test]
fn a_record_of_version_0_4_is_used() {
    let mut test = Test::with_git();
    test.deploy_only("a=1 b=1 c=1");
    let Record { files, conflicts, inode, .. } = test.copy.load().unwrap();
    let old = rmp_serde::to_vec(&("old", files, conflicts, inode)).unwrap();
    test.write("agent/record", record::FORMAT.encode(&old));
    [VOLUME_RECORD, "node/b"].iter().for_each(|path| test.remove(path));
    assert_eq!(test.copy.version().unwrap().unwrap().reference, "old");
    assert_eq!(test.deploy_only("a=2 b=1"), ["c"], "it does not say what Git tracked");
    assert_eq!(test.on_node(), "a=2 c=1");
}

#[test]
fn the_content_decides_if_a_time_was_restored() {
    let mut test = Test::new();
    test.deploy_only("a=1");
    let time = fs::metadata(test.path("node/a")).unwrap().modified().unwrap();
    test.write("node/a", "3");
    File::open(test.path("node/a")).unwrap().set_modified(time).unwrap();
    assert!(!test.deploy_only("a=2").is_empty());
    assert_eq!(test.on_node(), "a=3");
}

#[test]
fn a_write_during_an_update_is_kept() {
    for path in ["node/changed", "node/new", "node/removed"] {
        let mut test = Test::with_git();
        test.deploy_only("changed=1 removed=1");
        test.fill("other", "changed=2 new=2");
        let manifest = test.push("other");
        let (update, mut record) = test.copy.begin(&test.store, manifest.as_ref()).unwrap();
        test.write(path, "c");
        assert!(update.run(&mut record).is_err());
        test.apply(manifest.as_ref());
        assert_eq!(test.read(path).unwrap(), "c");
    }
}

#[test]
fn a_link_that_a_container_has_planted_is_not_followed() {
    let mut test = Test::new();
    test.write("project/sub/file", "1");
    test.write("outside/file", "");
    test.deploy();
    fs::remove_dir_all(test.path("node/sub")).unwrap();
    symlink(test.path("outside"), test.path("node/sub")).unwrap();
    test.write("project/sub/file", "2");
    assert_eq!(
        (test.deploy(), test.read("outside/file")),
        (vec!["sub/file".to_owned()], Some(String::new()))
    );
}

#[test]
fn an_edit_sends_a_small_part_and_a_touch_changes_nothing() {
    let mut test = Test::new();
    (0..100).for_each(|number| test.write(&format!("project/{number}"), vec![number; 40_000]));
    test.write("project/large", vec![0; 2 << 20]);
    test.deploy();
    let (all, before) = (test.sent, test.push("project").unwrap());
    File::open(test.path("project/7")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(test.push("project").unwrap().config, before.config);
    assert!(test.sent < 2048, "only the times are sent");
    let details = test.store.open(before.layers.last().unwrap()).unwrap();
    assert_eq!(tar::Archive::new(details).entries_with_seek().unwrap().count(), 0, "old agents skip them");
    test.write("project/7", "edited");
    test.deploy();
    assert!(test.sent < all / 5, "{} of {all}", test.sent);
}

#[test]
fn a_known_layer_is_read_only_for_its_changed_files_and_never_unverified() {
    let mut test = Test::new();
    test.write("project/large", vec![b'a'; 1 << 20]);
    test.write("project/small", "1");
    test.deploy();
    test.write("project/small", "2");
    let manifest = test.push("project").unwrap();
    let large = &manifest.layers[1];
    let blob = format!("blobs/{}-{}", large.digest.hex(), large.size);
    test.write(&blob, vec![0; usize::try_from(large.size).unwrap()]);
    test.apply(Some(&manifest));
    assert_eq!(test.tree("node"), test.tree("project"));

    let copy = ProjectCopy { directory: test.path("agent"), volume: None };
    let error = copy.update(&test.store, "reference", Some(&manifest)).unwrap_err();
    assert!(error.to_string().contains("does not match its digest"), "{error}");
    assert!(!test.path("agent/content").exists() && !test.path(&format!("{blob}.index")).exists());
}

#[test]
fn a_corrupt_index_is_replaced() {
    let mut test = Test::new();
    test.fill("project", "a=1");
    let manifest = test.push("project").unwrap();
    for index in [&b""[..], b"SKEINIDX and other bytes"] {
        test.store.write_index(&manifest.layers[0], index);
        test.apply(Some(&manifest));
        assert_eq!(test.on_node(), "a=1");
        assert_ne!(test.store.read_index(&manifest.layers[0]).unwrap(), index);
    }
    manifest.blobs().into_iter().for_each(|blob| test.store.delete(blob).unwrap());
    assert_eq!(fs::read_dir(test.path("blobs")).unwrap().count(), 0);
}

#[test]
fn the_file_system_is_synced_only_after_many_changes_or_an_interruption() {
    let mut test = Test::new();
    let many: String = (0..200).map(|number| format!("{number}=1 ")).collect();
    for (files, is_individual) in [("a=1 b/c=1 d=1", true), ("a=2 b/c=1", true), (many.as_str(), false)] {
        test.remove("project");
        test.fill("project", files);
        let manifest = test.push("project");
        for expected in [is_individual, false] {
            let (update, mut record) = test.copy.begin(&test.store, manifest.as_ref()).unwrap();
            let changes = record.pending.clone();
            update.run(&mut record).unwrap();
            assert_eq!(update.sync_individually(&changes).unwrap(), expected, "{files}");
        }
        test.apply(manifest.as_ref());
    }
}

#[test]
fn a_directory_above_the_limit_is_rejected_before_it_is_read() {
    let test = Test::new();
    File::create(test.path("project/sparse")).unwrap().set_len(MAX_PROJECT_BYTES + 1).unwrap();
    let error = pack_files(
        &test.path("project"),
        &[],
        None,
        &mut PackCache::default(),
        tempfile::tempfile().unwrap(),
    )
    .unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
}

#[test]
fn an_ignored_directory_binds_its_replica_before_any_write() {
    for (rules, is_on_node, binds) in
        [("project", false, true), ("uploads", true, true), ("uploads", false, false), (".env", true, false)]
    {
        let mut test = Test::new();
        test.origin = is_on_node.then(|| "n1:/shop".to_owned());
        test.write(".gitignore", rules);
        test.deploy_only(".env=1 uploads/photo=1");
        assert_eq!(test.is_written(), binds, "{rules}");
    }
}

#[test]
fn build_output_that_a_backup_has_excluded_is_unpacked_again() {
    let mut test = Test::new();
    test.write(".gitignore", "vendor");
    test.deploy_only("a=1 vendor/b=1");
    test.back_up("backup");
    test.remove("backup/vendor");
    test.restore("backup");
    assert_eq!((test.deploy(), test.on_node().as_str()), (Vec::new(), "a=1 vendor/b=1"));
}
