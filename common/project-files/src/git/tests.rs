//! Tests the digest of tracked files, and builds repositories for other tests.

use super::*;

pub fn git(top: &Path, line: &str) {
    let mut command = Command::new("git");
    command.args(["-c", "user.name=test", "-c", "user.email=test@example.org"]).args(line.split(' '));
    let output = command.env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(top).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Writes files, as in `a=1 b/c=2`.
pub fn fill(root: &Path, files: &str) {
    for (path, content) in files.split(' ').filter_map(|file| file.split_once('=')) {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), content).unwrap();
    }
}

#[test]
fn only_tracked_files_change_the_digest() {
    let directory = tempfile::tempdir().unwrap();
    let top = directory.path();
    let digests = || {
        ["", "app", "app/code", "data"].map(|path| tracked_digest(top, &join(top, path.as_ref())).unwrap())
    };
    fill(top, ".gitignore=app/* app/code=1 data/rows=1 data/.gitkeep=");
    assert_eq!(digests(), [""; 4]);
    ["init", "add --force app/code data/.gitkeep", "-C data init", "-C data add rows"]
        .into_iter()
        .for_each(|line| git(top, line));
    fill(top, ".git/config=[core]\nfsmonitor=>ran\n");
    let before = digests();
    assert_eq!(before[3], "");
    fill(top, "app/upload=1 data/rows=2");
    assert_eq!(digests(), before);
    fill(top, "app/code=2");
    assert_eq!(
        Vec::from_iter(before.iter().zip(digests()).map(|(old, new)| *old == new)),
        [false, false, false, true]
    );
    assert!(!top.join("ran").exists());
}

#[test]
fn a_commit_is_dirty_while_a_tracked_file_of_the_project_differs() {
    let directory = tempfile::tempdir().unwrap();
    let top = directory.path();
    let suffix = || commit_of(&top.join("shop")).map(|commit| commit[40..].to_owned());
    fill(top, "shop/compose.yaml=1 other/code=1");
    git(top, "init");
    git(top, "add .");
    assert_eq!(suffix(), None);
    git(top, "commit -m first");
    fill(top, "shop/upload=1 other/code=22");
    assert_eq!(suffix().as_deref(), Some(""));
    fill(top, "shop/compose.yaml=22");
    assert_eq!(suffix().as_deref(), Some("-dirty"));
    git(top, "add shop/compose.yaml");
    assert_eq!(suffix().as_deref(), Some("-dirty"));
}
