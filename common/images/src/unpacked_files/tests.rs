//! Tests the way of a project's directory to a node, and its updates there.

use std::{
    os::unix::fs::{PermissionsExt as _, symlink},
    path::PathBuf,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;
use crate::{MAX_PROJECT_BYTES, pack_files};

struct Test {
    folder: tempfile::TempDir,
    store: BlobStore,
    known: Option<UnpackedFiles>,
    sent: u64,
}

impl Test {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("project")).unwrap();
        Self { store: BlobStore::new(folder.path().join("blobs")), folder, known: None, sent: 0 }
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
        let image = pack_files(&self.path("project"), &[], tempfile::tempfile().unwrap()).unwrap().image;
        self.sent = 0;
        for mut status in self.store.find(image.manifest.blobs()).unwrap() {
            self.sent += status.blob.size - status.length;
            while status.length < status.blob.size {
                let chunk = image.read(&status.blob, status.length).unwrap();
                status.length = self.store.write(&status.blob, status.length, &chunk).unwrap();
            }
        }
        let (root, before) = (self.path("node"), self.known.take());
        let (known, conflicts) = unpack_files(&self.store, Some(&image.manifest), &root, before).unwrap();
        self.known = Some(known);
        conflicts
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
    let (mut test, mut random) = (Test::new(), StdRng::seed_from_u64(1));
    let names = ["a".to_owned(), "b c".to_owned(), "é".repeat(80)];
    for _ in 0..10 {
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
        assert_eq!((test.deploy(), test.is_written()), (Vec::new(), false));
        assert_eq!(test.tree("node"), test.tree("project"));
    }
}

#[test]
fn what_a_container_wrote_is_kept_and_reported() {
    let mut test = Test::new();
    let names = ["changed", "deleted", "removed", "updated"];
    names.iter().for_each(|name| test.write(&format!("project/{name}"), "1"));
    test.deploy();
    for name in ["changed", "removed", "new"] {
        test.write(&format!("node/{name}"), "container");
    }
    fs::remove_file(test.path("node/deleted")).unwrap();
    fs::remove_file(test.path("project/removed")).unwrap();
    for name in ["changed", "updated", "new"] {
        test.write(&format!("project/{name}"), "2");
    }
    assert_eq!((test.deploy(), test.is_written()), (vec!["changed".to_owned(), "new".to_owned()], true));
    let contents = names.map(|name| test.read(&format!("node/{name}")).unwrap_or_default());
    assert_eq!(contents, ["container", "", "container", "2"]);

    test.write("node/changed", "");
    assert_eq!((test.deploy(), test.read("node/changed")), (vec!["new".to_owned()], Some("2".to_owned())));
    // As after a restore on another node.
    test.known = None;
    assert_eq!((test.deploy(), test.read("node/deleted")), (vec!["deleted".to_owned()], None));
}

#[test]
fn a_written_directory_survives_the_removal_of_its_local_copy() {
    let mut test = Test::new();
    ["version", "table"].iter().for_each(|name| test.write(&format!("project/{name}"), "1"));
    test.deploy();
    test.write("node/table", "2");
    fs::remove_dir_all(test.path("project")).unwrap();
    test.write("project/.gitkeep", "");
    assert_eq!((test.deploy(), test.deploy()), (vec![String::new()], Vec::new()));
    assert_eq!(test.read("node/version").as_deref(), Some("1"));
}

#[test]
fn the_content_decides_if_a_time_was_restored() {
    let mut test = Test::new();
    ["changed", "restored"].iter().for_each(|name| test.write(&format!("project/{name}"), "1"));
    test.deploy();
    let time = fs::metadata(test.path("node/changed")).unwrap().modified().unwrap();
    let write = |test: &Test, path, content| {
        test.write(path, content);
        File::open(test.path(path)).unwrap().set_modified(time).unwrap();
    };
    write(&test, "node/changed", "3");
    ["changed", "restored"].iter().for_each(|name| test.write(&format!("project/{name}"), "2"));
    assert_eq!(
        (test.deploy(), test.read("node/changed").unwrap()),
        (vec!["changed".to_owned()], "3".to_owned())
    );
    write(&test, "node/restored", "1");
    test.deploy();
    assert_eq!(test.read("node/restored").unwrap(), "2");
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
fn an_edit_sends_a_small_part_and_a_touch_sends_nothing() {
    let mut test = Test::new();
    (0..100).for_each(|number| test.write(&format!("project/{number}"), vec![number; 40_000]));
    test.write("project/large", vec![0; 2 << 20]);
    test.deploy();
    let all = test.sent;
    test.write("project/7", vec![7; 40_000]);
    test.deploy();
    assert_eq!(test.sent, 0);
    test.write("project/7", "edited");
    test.deploy();
    assert!(test.sent < all / 5, "{} of {all}", test.sent);
}

#[test]
fn a_directory_above_the_limit_is_rejected_before_it_is_read() {
    let test = Test::new();
    File::create(test.path("project/sparse")).unwrap().set_len(MAX_PROJECT_BYTES + 1).unwrap();
    let error = pack_files(&test.path("project"), &[], tempfile::tempfile().unwrap()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
}
