//! Copies real directories that change between the passes.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skein_volumes_protocol::VolumeDirectory;

use super::{receiver::VolumeReceiver, sender::VolumeSender, *};
use crate::{file_metadata::describe, progress::ProgressReporter};

struct SharedStream<'a>(&'a RefCell<Vec<u8>>);

impl Write for SharedStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn volume(folder: &Path) -> Vec<VolumeDirectory> {
    vec![VolumeDirectory { name: "data".to_owned(), folder: folder.to_owned() }]
}

fn receive(stream: &[u8], target: &Path) -> io::Result<()> {
    VolumeReceiver::new(volume(target)).receive(&mut &stream[..], || Ok(()))
}

/// Returns the size of the last pass.
fn copy(source: &Path, target: &Path, change: impl FnOnce()) -> usize {
    let stream = RefCell::default();
    let mut sender =
        VolumeSender::new(volume(source), SharedStream(&stream), ProgressReporter::default()).unwrap();
    sender.catch_up().unwrap();
    let before = stream.borrow().len();
    change();
    sender.complete().unwrap();
    let stream = stream.take();
    receive(&stream, target).unwrap();
    stream.len() - before
}

fn contents(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut found, mut open) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = open.pop() {
        let seen = fs::symlink_metadata(&path).unwrap();
        if seen.is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let file = seen.is_file().then(|| (seen.nlink(), blake3::hash(&fs::read(&path).unwrap())));
        let attribute = xattr::get(&path, "user.note").ok().flatten();
        let text = format!(
            "{:?}",
            (seen.mode(), seen.modified().unwrap(), file, fs::read_link(&path).ok(), attribute)
        );
        found.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    found
}

/// Few names, so that entries often replace others of another type. Impossible changes fail, and are skipped.
fn change_randomly(random: &mut StdRng, root: &Path) {
    for _ in 0..40 {
        let [path, other] = [(); 2].map(|()| {
            let names = (0..random.random_range(1..3))
                .map(|_| [&b"a"[..], b"b", b"\xff\n"][random.random_range(0..3)]);
            root.join(names.map(OsStr::from_bytes).collect::<PathBuf>())
        });
        let (offset, length) = (random.random_range(0..3 * BLOCK as u64), random.random_range(0..2 * BLOCK));
        let open = || File::options().write(true).create(true).truncate(false).open(&path);
        let _ = match random.random_range(0..12) {
            0..=2 => {
                open().and_then(|file| file.write_all_at(&vec![random.random_range(0..3); length], offset))
            }
            3 => open().and_then(|file| file.set_len(offset)),
            4 => fs::create_dir(&path),
            5 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
            6 => fs::rename(&path, &other),
            7 if !path.is_symlink() => fs::hard_link(&path, &other),
            8 => symlink("/missing/target", &path),
            9 => fs::set_permissions(&path, fs::Permissions::from_mode(0o700 | random.random_range(0..0o77))),
            10 => xattr::set(&path, "user.note", b"text"),
            _ => xattr::remove(&path, "user.note"),
        };
    }
}

#[test]
fn the_copy_equals_the_source_after_random_changes() {
    for seed in 0..60 {
        let (directory, mut random) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let [source, target] = ["source", "target"].map(|name| directory.path().join(name));
        fs::create_dir(&source).unwrap();
        change_randomly(&mut random, &source);
        copy(&source, &target, || change_randomly(&mut random, &source));
        assert_eq!(contents(&target), contents(&source), "seed {seed}");
    }
}

#[test]
fn the_last_pass_sends_only_changed_blocks_and_holes_stay() {
    let directory = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| directory.path().join(name));
    fs::create_dir(&source).unwrap();
    let table = File::create(source.join("table")).unwrap();
    table.write_all_at(&vec![1; 1 << 20], 8 << 20).unwrap();
    let last_pass = copy(&source, &target, || table.write_all_at(b"row", 8 << 20).unwrap());
    assert!((BLOCK..2 * BLOCK).contains(&last_pass), "{last_pass}");
    assert_eq!(contents(&target), contents(&source));
    assert!(target.join("table").metadata().unwrap().blocks() * 512 < 2 << 20);
}

#[test]
fn a_stream_that_ends_early_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let mut stream = Vec::new();
    fs::create_dir(directory.path().join("source")).unwrap();
    let sender = VolumeSender::new(volume(&directory.path().join("source")), &mut stream, Default::default());
    sender.unwrap().catch_up().unwrap();
    assert!(receive(&stream, &directory.path().join("target")).is_err());
}

#[test]
fn a_volume_that_does_not_fit_is_rejected_before_it_is_written() {
    let (directory, mut stream) = (tempfile::tempdir().unwrap(), Vec::new());
    Record::Size(u64::MAX).write(&mut stream).unwrap();
    let error = receive(&stream, &directory.path().join("target")).unwrap_err();
    assert!(error.to_string().contains("MiB free"), "{error}");
}

#[test]
fn no_path_leads_out_of_the_new_directory() {
    let directory = tempfile::tempdir().unwrap();
    let [file, link, target] = ["file", "link", "target"].map(|name| directory.path().join(name));
    fs::write(&file, "kept").unwrap();
    symlink(directory.path(), &link).unwrap();
    let entry = |name: &str, like: &Path| {
        let found = like.symlink_metadata().unwrap();
        let node = describe(like, name.as_ref(), &found, &Default::default()).unwrap();
        Record::Entry(StreamPath::new(name.as_ref()), Box::new(node))
    };
    for name in ["/data/link/file", "/data/../file", "/data/..", "/file"] {
        let mut stream = Vec::new();
        let remove = Record::Remove(StreamPath::new(name.as_ref()));
        for record in [entry("/data", directory.path()), entry("/data/link", &link), remove] {
            record.write(&mut stream).unwrap();
        }
        let error = receive(&stream, &target).unwrap_err();
        assert!(error.to_string().ends_with("its directory has not been sent"), "{name}: {error}");
        fs::remove_dir_all(&target).unwrap();
    }
    assert_eq!(fs::read_to_string(file).unwrap(), "kept");
}
