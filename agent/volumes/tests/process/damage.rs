//! Tests of repositories that lose or corrupt data.

use skein_volumes_protocol::BackupScope;

use super::*;

impl RepositoryFixture {
    fn verify(&self) -> Result<Vec<Backup>, String> {
        self.run(RepositoryOperation::Verify { scope: BackupScope::default(), sample_bytes: u64::MAX })
    }

    fn keep_last(&self) -> Result<Vec<Backup>, String> {
        let keep = BackupRetentionRules { last: 1, ..BackupRetentionRules::default() };
        let service = replica().service;
        self.run(RepositoryOperation::Prune {
            service,
            keep,
            scope: BackupScope::default(),
            protected: Vec::new(),
        })
    }

    fn packs(&self) -> Vec<PathBuf> {
        entries(&self.repository().join("data")).iter().flat_map(|directory| entries(directory)).collect()
    }

    fn largest_pack(&self) -> PathBuf {
        self.packs().into_iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap()
    }

    fn with_photo() -> Self {
        let site = Self::new();
        fs::write(site.path("data/photo"), noise(100_000)).unwrap();
        site
    }
}

#[test]
fn the_next_backup_replaces_lost_and_truncated_packs() {
    let site = RepositoryFixture::with_photo();
    let first = site.save();
    File::create(site.largest_pack()).unwrap();
    for reason in [site.verify().unwrap_err(), site.restore(&first, "restored").unwrap_err()] {
        let expected = format!("backup {} of shop_db lacks the data of \"/shop_data/photo\"", &first.id[..8]);
        assert!(reason.contains(&expected), "{reason}");
    }
    assert!(!site.path("restored").exists());
    // This one has the directories.
    fs::remove_file(site.largest_pack()).unwrap();

    let second = site.save();
    assert_eq!(site.verify(), Ok(vec![second.clone()]), "the first backup is complete again");
    assert_eq!(site.keep_last(), Ok(vec![second.clone()]));
    site.assert_restores(&second);
}

#[test]
fn a_backup_fails_if_it_loses_data_before_it_is_saved() {
    let site = RepositoryFixture::with_photo();
    let lose_a_pack = || {
        let mut process = site.start(site.back_up());
        assert_eq!(process.next(), FromProcess::Copied);
        fs::remove_file(site.largest_pack()).unwrap();
        process.line(&ToProcess::End);
        let reason = process.finish().0.unwrap_err();
        assert!(reason.contains("lost the data of \"/shop_data/photo\""), "{reason}");
    };
    // First a pack that it has written, then one that it reuses.
    lose_a_pack();
    let saved = site.save();
    lose_a_pack();
    assert_eq!(site.backups(), [saved]);
}

#[test]
fn verification_names_a_corrupt_pack() {
    let site = RepositoryFixture::with_photo();
    let saved = site.save();
    let pack = site.largest_pack();
    File::options().write(true).open(&pack).unwrap().write_all_at(b"corrupt", 500).unwrap();
    let reason = site.verify().unwrap_err();
    let file = pack.strip_prefix(site.repository()).unwrap().display();
    assert!(reason.contains(&format!("needs the corrupt file {file}")), "{reason}");
    let reason = site.restore(&saved, "restored").unwrap_err();
    assert!(reason.contains("contains corrupt data") && !reason.contains('\n'), "{reason}");
}

#[test]
fn prune_keeps_the_last_complete_backup() {
    let site = RepositoryFixture::with_photo();
    let good = site.save();
    fs::write(site.path("data/video"), noise(200_000)).unwrap();
    site.save();
    fs::remove_file(site.largest_pack()).unwrap();
    let reason = site.keep_last().unwrap_err();
    assert!(reason.contains("lacks the data of \"/shop_data/video\""), "{reason}");
    site.restore(&good, "restored").unwrap();

    fs::remove_file(site.path("data/video")).unwrap();
    let next = site.save();
    assert_eq!(site.keep_last(), Ok(vec![next]));
}

#[test]
fn prune_keeps_the_last_backup_in_which_a_volume_had_data() {
    let site = RepositoryFixture::with_photo();
    fs::create_dir(site.path("logs")).unwrap();
    fs::write(site.path("logs/log"), "line").unwrap();
    let volumes =
        vec![site.volume("data"), VolumeDirectory { name: "logs".to_owned(), folder: site.path("logs") }];
    let work = RepositoryOperation::BackUp { replica: replica(), volumes, options: Default::default() };
    site.run(work.clone()).unwrap();
    fs::remove_file(site.path("data/photo")).unwrap();
    site.run(work).unwrap();
    assert_eq!(site.keep_last().unwrap().len(), 2);
}

/// Each blob in it is authentic, so only its hash shows that it is the wrong one.
#[test]
fn a_restore_rejects_the_pack_of_another_backup() {
    let site = RepositoryFixture::with_photo();
    let (saved, pack) = (site.save(), site.largest_pack());
    let known = site.packs();
    fs::write(site.path("data/photo"), Vec::from_iter(noise(100_000).into_iter().rev())).unwrap();
    site.save();
    let size = |path: &Path| path.metadata().unwrap().len();
    let other = site.packs().into_iter().find(|one| !known.contains(one) && size(one) == size(&pack));
    fs::rename(other.unwrap(), pack).unwrap();
    let reason = site.restore(&saved, "restored").unwrap_err();
    assert!(reason.contains("contains corrupt data"), "{reason}");
}

#[test]
fn a_restore_rejects_a_backup_that_has_less_than_it_recorded() {
    let site = RepositoryFixture::with_photo();
    let saved = site.save();
    let repository = open(&site);
    let mut snapshot = repository.get_all_snapshots().unwrap().remove(0);
    snapshot.summary.as_mut().unwrap().total_bytes_processed += 1;
    let original = snapshot.id;
    repository.save_snapshots(vec![snapshot]).unwrap();
    repository.delete_snapshots(&[original]).unwrap();
    let reason = site.restore(&site.backups()[0], "restored").unwrap_err();
    assert!(
        reason.contains(&format!("has 1 files with {} bytes, but recorded", saved.size_bytes)),
        "{reason}"
    );
    assert!(!site.path("restored").exists());
}

fn open(site: &RepositoryFixture) -> rustic_core::Repository<rustic_core::OpenStatus> {
    use rustic_core::{Credentials, Repository, RepositoryBackends, RepositoryOptions};
    let files = directory::DirectoryBackend::open(site.repository().to_str().unwrap()).unwrap();
    let backends = RepositoryBackends::new(std::sync::Arc::new(files), None);
    let repository = Repository::new(&RepositoryOptions::default().no_cache(true), &backends).unwrap();
    repository.open(&Credentials::Password("secret".to_owned())).unwrap()
}

/// Prunes as if all packs were old enough to be repacked or marked for deletion.
fn prune_a_day_later(site: &RepositoryFixture) {
    use rustic_core::PruneOptions;
    let repository = open(site);
    let options = PruneOptions::default().repack_all(true).max_repack(rustic_core::LimitOption::Unlimited);
    repository.prune(&options, repository.prune_plan(&options).unwrap()).unwrap();
}

#[test]
fn backups_and_restores_survive_a_concurrent_prune() {
    let site = RepositoryFixture::with_photo();
    let mut backup = site.start(site.back_up());
    assert_eq!(backup.next(), FromProcess::Copied);
    // No snapshot refers to the packs yet, so they are all marked.
    prune_a_day_later(&site);
    backup.line(&ToProcess::End);
    let backup = backup.finish().0.unwrap().remove(0).id;

    let options = RestoreOptions { waits_for_start: true, path: None };
    let mut restore =
        site.start(RepositoryOperation::Restore { backup, volumes: vec![site.volume("restored")], options });
    assert_eq!(restore.next(), FromProcess::Opened);
    site.save();
    assert_eq!(site.keep_last().unwrap().len(), 1);
    assert!(!site.path("restored").exists());
    restore.line(&ToProcess::Start);
    restore.finish().0.unwrap();
    assert_eq!(contents(&site.path("restored")), contents(&site.path("data")));
}

#[test]
fn a_file_and_a_directory_with_the_same_id_are_both_kept() {
    let site = RepositoryFixture::new();
    fs::write(site.path("data/a.json"), "{\"nodes\":[]}\n").unwrap();
    // A pack is full at 10,000 blobs. So the file is indexed before the directory is reached.
    for number in 0..12_000 {
        fs::write(site.path(&format!("data/b{number}")), number.to_string()).unwrap();
    }
    fs::create_dir(site.path("data/z")).unwrap();
    let backup = site.save();
    let old_packs = site.packs();
    prune_a_day_later(&site);
    for pack in old_packs {
        fs::remove_file(pack).unwrap();
    }
    let verify = RepositoryOperation::Verify { scope: BackupScope::default(), sample_bytes: 1 };
    assert_eq!(site.run(verify), Ok(vec![backup]));
}
