//! Tests of what is saved and restored, and when: excludes, single paths, attributes and the start signal.

use skein_volumes_protocol::BackupOptions;

use super::*;

fn names(directory: &Path) -> Vec<String> {
    contents(directory).into_keys().skip(1).map(|path| path.display().to_string()).collect()
}

#[test]
fn excludes_and_paths_are_relative_to_the_volume() {
    let site = RepositoryFixture::new();
    for name in ["cache/x", "a/cache/x", "a/old.log", "a/keep.log", "b"] {
        let path = site.path("data").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name).unwrap();
    }
    let excludes = ["/cache/", "*.log", "!keep.log", "shop_*"].map(str::to_owned).to_vec();
    let options = BackupOptions { excludes, ..BackupOptions::default() };
    let backup = site.run(RepositoryOperation::BackUp {
        replica: replica(),
        volumes: vec![site.volume("data")],
        options,
    });
    let backup = backup.unwrap().remove(0).id;
    let restore = |path: &str, into| {
        let options = RestoreOptions { path: Some(path.into()), waits_for_start: false };
        let work = RepositoryOperation::Restore {
            backup: backup.clone(),
            volumes: vec![site.volume(into)],
            options,
        };
        site.run(work).map(|_| names(&site.path(into)))
    };
    assert_eq!(restore("/", "all").unwrap(), ["a", "a/cache", "a/cache/x", "a/keep.log", "b"]);
    assert_eq!(restore("a/cache/", "directory").unwrap(), ["a", "a/cache", "a/cache/x"]);
    assert_eq!(restore("./a/keep.log", "file").unwrap(), ["a", "a/keep.log"]);
    let original = contents(&site.path("data"));
    assert!(contents(&site.path("file")).iter().all(|(path, restored)| original[path] == *restored));
    assert!(restore("a/../b", "none").unwrap_err().contains("has no \"a/../b\" in shop_data"));
}

#[test]
fn special_files_keep_their_hard_links_and_omitted_attributes_are_reported() {
    let site = RepositoryFixture::new();
    rustix::fs::mkfifoat(rustix::fs::CWD, site.path("data/pipe"), rustix::fs::Mode::RUSR).unwrap();
    symlink("nowhere", site.path("data/link")).unwrap();
    for name in ["pipe", "link"] {
        fs::hard_link(site.path("data").join(name), site.path(&format!("data/second-{name}"))).unwrap();
    }
    xattr::set(site.path("data"), "user.plain", b"1").unwrap();
    xattr::set(site.path("data"), OsStr::from_bytes(b"user.\xff"), b"2").unwrap();
    let backup = site.save();
    let warning = backup.warnings.last().unwrap();
    assert!(warning.ends_with(r#"attribute "user.\xFF" was not saved: its name is not UTF-8"#), "{warning}");
    site.assert_restores(&backup);
    for name in ["pipe", "link"] {
        assert_eq!(site.path("restored").join(name).symlink_metadata().unwrap().nlink(), 2, "{name}");
    }
    assert_eq!(xattr::get(site.path("restored"), "user.plain").unwrap().unwrap(), b"1");
    assert_eq!(site.backups(), [backup]);
}

#[test]
fn a_backup_starts_only_after_the_repository_has_proved_writable() {
    let site = RepositoryFixture::new();
    let replica = Replica { cluster: "c1".to_owned(), stack: "shop".to_owned(), ..replica() };
    let start = |volumes| {
        let options = BackupOptions { waits_for_start: true, ..BackupOptions::default() };
        site.start(RepositoryOperation::BackUp { replica: replica.clone(), volumes, options })
    };
    let mut process = start(vec![site.volume("data")]);
    assert_eq!(process.next(), FromProcess::Opened);
    fs::write(site.path("data/late"), "late").unwrap();
    process.line(&ToProcess::Start);
    assert_eq!(process.finish().0.unwrap()[0].size_bytes, 4);
    assert_eq!(site.backups()[0].replica, replica);

    let mut dump = start(Vec::new());
    assert_eq!(dump.next(), FromProcess::Opened);
    dump.line(&ToProcess::Start);
    dump.line(&ToProcess::End);
    dump.finish().0.unwrap();

    // Unlike a file mode, this also stops root.
    let probe = site.repository().join("skein.write-test");
    fs::remove_file(&probe).and_then(|()| fs::create_dir(&probe)).unwrap();
    assert!(matches!(start(vec![site.volume("data")]).next(), FromProcess::Failed(_)));
}

#[test]
fn a_staged_backup_has_the_files_as_they_were_during_the_pause() {
    let site = RepositoryFixture::new();
    let data = site.path("data");
    fill(&data);
    fs::remove_file(data.join("sparse")).unwrap();
    let options = BackupOptions {
        waits_for_start: true,
        staging: vec![site.path("")],
        pause_limit: std::time::Duration::from_mins(1),
        ..BackupOptions::default()
    };
    let mut process = site.start(RepositoryOperation::BackUp {
        replica: replica(),
        volumes: vec![site.volume("data")],
        options,
    });
    assert_eq!(process.next(), FromProcess::Opened);

    let large = File::options().write(true).open(data.join("large")).unwrap();
    large.write_all_at(&vec![0; MIB], 5).unwrap();
    large.write_all_at(b"appended", 3 * MIB as u64).unwrap();
    fs::write(data.join("a.txt"), noise(20_000)).unwrap();
    fs::write(data.join("z"), "in").unwrap();
    fs::rename(data.join("a"), data.join("renamed")).unwrap();
    fs::remove_file(data.join("empty")).unwrap();
    let paused = contents(&data);
    process.line(&ToProcess::Start);
    assert_eq!(process.next(), FromProcess::Copied);
    assert!(entries(&site.repository().join("index")).is_empty(), "nothing is uploaded during the pause");

    large.write_all_at(b"later", 0).unwrap();
    fs::remove_dir_all(&data).unwrap();
    process.line(&ToProcess::End);
    site.restore(&process.finish().0.unwrap()[0], "restored").unwrap();
    assert_eq!(contents(&site.path("restored")), paused);
}
