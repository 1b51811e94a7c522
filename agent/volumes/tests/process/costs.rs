//! Tests that the work and the disk space follow the real data, and that keys are derived only once.

use skein_volumes_protocol::{BackupOptions, KnownKey};

use super::*;

const GIB: u64 = 1 << 30;

impl RepositoryFixture {
    fn shortage(&self, backup: &Backup, reserved_bytes: u64) -> Vec<String> {
        let (backup, volumes) = (backup.id.clone(), vec![self.volume("new/volume")]);
        let work = RepositoryOperation::CheckSpace { backup, volumes, path: None, reserved_bytes };
        self.run(work).unwrap().remove(0).warnings
    }
}

/// The bytes that a running process has read from files and pipes.
fn bytes_read(process: &VolumesChildProcess) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{}/io", process.child.id())).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

#[test]
fn holes_are_skipped_and_hard_links_are_read_once() {
    for is_staged in [false, true] {
        let site = RepositoryFixture::new();
        let marks = [0, 3 * MIB as u64 - 2, GIB + 17];
        let sparse = File::create(site.path("data/sparse")).unwrap();
        marks.iter().for_each(|offset| sparse.write_all_at(b"mark", *offset).unwrap());
        sparse.set_len(4 * GIB + 5).unwrap();
        fs::write(site.path("data/photo"), noise(MIB)).unwrap();
        for number in 0..50 {
            fs::hard_link(site.path("data/photo"), site.path(&format!("data/link{number}"))).unwrap();
        }
        let staging = Vec::from_iter(is_staged.then(|| site.path("")));
        let options =
            BackupOptions { staging, pause_limit: std::time::Duration::from_mins(1), ..Default::default() };
        let volumes = vec![site.volume("data")];
        let mut process = site.start(RepositoryOperation::BackUp { replica: replica(), volumes, options });
        assert_eq!(process.next(), FromProcess::Copied);
        assert!(bytes_read(&process) < 20 * MIB as u64, "{}", bytes_read(&process));
        process.line(&ToProcess::End);
        let backup = process.finish().0.unwrap().remove(0);
        assert_eq!((backup.size_bytes, backup.file_count), (4 * GIB + 5 + 51 * MIB as u64, 52));
        assert!((MIB as u64..10 * MIB as u64).contains(&backup.disk_bytes[0]), "{backup:?}");

        assert_eq!(site.restore(&backup, "restored").unwrap()[0].warnings, [""; 0]);
        assert_eq!(site.path("restored/link7").metadata().unwrap().nlink(), 51);
        assert_eq!(fs::read(site.path("restored/photo")).unwrap(), noise(MIB));
        let restored = File::open(site.path("restored/sparse")).unwrap();
        let found = restored.metadata().unwrap();
        assert!(found.len() == 4 * GIB + 5 && found.blocks() * 512 < 10 * MIB as u64, "{found:?}");
        for offset in marks {
            let mut text = [1; 5];
            restored.read_exact_at(&mut text, offset).unwrap();
            assert_eq!(&text, b"mark\0");
        }
    }
}

#[test]
fn the_space_check_counts_real_data_and_other_restores() {
    let site = RepositoryFixture::new();
    File::create(site.path("data/sparse")).unwrap().set_len(GIB).unwrap();
    let backup = site.save();
    let disk = rustix::fs::statvfs(site.path("")).unwrap();
    assert_eq!(site.shortage(&backup, 0), [""; 0]);
    let warnings = site.shortage(&backup, disk.f_blocks * disk.f_frsize);
    assert!(warnings[0].contains("must stay free"), "{warnings:?}");
    assert!(!site.path("new").exists());
}

#[test]
fn a_known_key_saves_its_derivation_but_needs_the_password_and_the_key_file() {
    let site = RepositoryFixture::new();
    site.save();
    let list = |password, keys: Vec<KnownKey>| {
        let (repository, work) = (
            in_directory(&site.repository(), password),
            RepositoryOperation::List { service: None, slot: None },
        );
        VolumesChildProcess::start_task(&RepositoryTask { repository, work, keys: Some(keys) }, &[]).next()
    };
    let FromProcess::Key(key) = list("secret", Vec::new()) else { panic!("it reported no key") };
    assert!(matches!(list("secret", vec![key.clone()]), FromProcess::Done(backups) if backups.len() == 1));
    assert!(matches!(list("other", vec![key.clone()]), FromProcess::Failed(_)));
    fs::remove_file(&entries(&site.repository().join("keys"))[0]).unwrap();
    assert!(matches!(list("secret", vec![key]), FromProcess::Failed(_)));
}
