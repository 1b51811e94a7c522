//! Tests of the repository in the cluster, with an agent that keeps its files in memory.

use std::{
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixListener, UnixStream},
    },
    sync::Arc,
};

use parking_lot::Mutex;
use skein_volumes_protocol::{
    BackupScope,
    relay::{FileRequest, FileResponse, RelayAccess},
};

use super::*;

type Files = BTreeMap<String, Vec<u8>>;

#[derive(Default)]
struct Holder {
    files: Files,
    partial: Files,
    limit: usize,
    /// The files after each change.
    history: Vec<Files>,
}

impl Holder {
    fn serve(&mut self, mut process: &UnixStream) {
        let (mut input, mut line) = (BufReader::new(process), String::new());
        input.read_exact(&mut [0; 16]).unwrap();
        input.read_line(&mut line).unwrap();
        let (mut response, mut data) = (FileResponse::default(), Vec::new());
        match serde_json::from_str(&line).unwrap() {
            FileRequest::List { path } => {
                let files = self.files.iter().filter(|(name, _)| name.starts_with(&path));
                response.files = files.map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect();
                response.limit_bytes = self.limit as u64;
            }
            FileRequest::Read { path, offset, length } => {
                data.extend(self.files[&path][usize::try_from(offset).unwrap()..].iter().take(length));
                response.length = data.len();
            }
            FileRequest::Write { path, offset, length, size } => {
                input.take(length as u64).read_to_end(self.partial.entry(path.clone()).or_default()).unwrap();
                if offset + length as u64 == size {
                    self.files.extend(self.partial.remove_entry(&path));
                    self.history.push(self.files.clone());
                }
            }
            FileRequest::Remove { path } => {
                self.files.remove(&path);
                self.history.push(self.files.clone());
            }
        }
        process.write_all(&[serde_json::to_vec(&response).unwrap(), vec![b'\n'], data].concat()).unwrap();
    }
}

struct ClusterFixture {
    site: RepositoryFixture,
    config: RepositoryConfig,
    holder: Arc<Mutex<Holder>>,
}

impl ClusterFixture {
    fn new() -> Self {
        let socket = format!("skein-test-{}", rand::random::<u64>());
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&socket).unwrap()).unwrap();
        let holder = Arc::<Mutex<Holder>>::default();
        let served = holder.clone();
        thread::spawn(move || listener.incoming().for_each(|process| served.lock().serve(&process.unwrap())));
        let relay = Some(RelayAccess { socket, token: [0; 16] });
        let config = RepositoryConfig { relay, ..in_directory(Path::new("cluster"), "secret") };
        Self { site: RepositoryFixture::new(), config, holder }
    }

    fn run(&self, work: RepositoryOperation) -> Vec<Backup> {
        VolumesChildProcess::start(self.config.clone(), work).finish().0.unwrap()
    }

    /// Saves versions of a 1 MiB file next to one that does not change. Returns them latest first.
    fn save(&self, versions: usize) -> Vec<Backup> {
        fs::write(self.site.path("data/constant"), "forces a prune to repack").unwrap();
        for version in noise(versions * MIB).chunks(MIB) {
            fs::write(self.site.path("data/table"), version).unwrap();
            self.run(self.site.back_up());
        }
        self.run(RepositoryOperation::List { service: None, slot: None })
    }

    fn prune(&self, last: u32, limit: usize) -> Vec<Backup> {
        self.holder.lock().limit = limit;
        let (service, keep) = (replica().service, BackupRetentionRules { last, ..Default::default() });
        self.run(RepositoryOperation::Prune {
            service,
            keep,
            scope: BackupScope::default(),
            protected: Vec::new(),
        });
        self.run(RepositoryOperation::List { service: None, slot: None })
    }

    fn rotate_key(&mut self) {
        self.config.rotated.passwords = vec![("key-0a".to_owned(), "new secret".to_owned())];
        "key-0a".clone_into(&mut self.config.rotated.current_directory);
    }

    fn mebibytes(&self) -> usize {
        self.holder.lock().files.values().map(Vec::len).sum::<usize>() / MIB
    }

    fn verify(&self) -> Vec<Backup> {
        self.run(RepositoryOperation::Verify { scope: BackupScope::default(), sample_bytes: u64::MAX })
    }
}

#[test]
fn the_budget_removes_the_oldest_backups_but_never_the_latest() {
    let cluster = ClusterFixture::new();
    let all = cluster.save(4);
    for (limit, kept) in [(15 * MIB / 2, 4), (9 * MIB / 2, 2), (0, 1)] {
        assert_eq!(cluster.prune(10, limit), all[..kept]);
        assert_eq!(cluster.mebibytes(), kept);
    }
    for (service, kept) in [("shop", 1), ("shop_db", 0)] {
        cluster
            .run(RepositoryOperation::Forget { service: service.to_owned(), scope: BackupScope::default() });
        assert_eq!((cluster.verify(), cluster.mebibytes()), (all[..kept].to_vec(), kept));
    }
}

#[test]
fn the_old_key_opens_no_later_backup_and_earlier_ones_stay_until_they_expire() {
    let mut cluster = ClusterFixture::new();
    let (old_key, earlier) = (cluster.config.clone(), cluster.save(2));
    let saved = contents(&cluster.site.path("data"));
    cluster.rotate_key();
    assert_eq!(cluster.prune(2, 100 * MIB), earlier, "the new repository does not exist yet");
    let all = cluster.save(1);
    assert_eq!((&all[1..], cluster.verify()), (&earlier[..], all[..1].to_vec()));

    let list = |config| {
        VolumesChildProcess::start(config, RepositoryOperation::List { service: None, slot: None }).finish().0
    };
    assert_eq!(list(old_key).unwrap(), earlier);
    let mut guessed = cluster.config.clone();
    guessed.rotated.passwords[0].1 = guessed.password.clone();
    assert!(list(guessed).unwrap_err().starts_with("wrong password"));

    for (backup, expected) in [(&all[0], contents(&cluster.site.path("data"))), (&all[1], saved)] {
        let (backup, options) = (backup.id.clone(), RestoreOptions::default());
        let restored = cluster.site.path(&backup);
        let volumes = vec![cluster.site.volume(&backup)];
        cluster.run(RepositoryOperation::Restore { backup, volumes, options });
        assert_eq!(contents(&restored), expected);
    }
    assert_eq!(cluster.prune(2, 100 * MIB), all[..2]);
    assert_eq!((cluster.prune(2, 0), cluster.mebibytes()), (all[..1].to_vec(), 1));
}

#[test]
fn backups_of_the_old_key_do_not_expire_in_favor_of_an_incomplete_one() {
    let mut cluster = ClusterFixture::new();
    cluster.save(1);
    cluster.rotate_key();
    let all = cluster.save(1);
    cluster.holder.lock().files.retain(|path, bytes| !path.starts_with("key-0a/data") || bytes.len() < MIB);
    let prune = RepositoryOperation::Prune {
        service: replica().service,
        keep: BackupRetentionRules { last: 1, ..Default::default() },
        scope: BackupScope::default(),
        protected: Vec::new(),
    };
    assert!(VolumesChildProcess::start(cluster.config.clone(), prune).finish().0.is_err());
    assert_eq!(cluster.run(RepositoryOperation::List { service: None, slot: None }), all);
}

#[test]
fn a_prune_can_be_interrupted_after_any_change() {
    let cluster = ClusterFixture::new();
    let all = cluster.save(2);
    cluster.holder.lock().history.clear();
    cluster.prune(1, 100 * MIB);
    let history = std::mem::take(&mut cluster.holder.lock().history);
    assert!(history.len() >= 6, "it deletes a snapshot, repacks, and replaces the index");
    for files in history {
        cluster.holder.lock().files = files;
        assert_eq!(cluster.prune(1, 100 * MIB), all[..1]);
        assert_eq!((cluster.verify().len(), cluster.mebibytes()), (1, 1));
    }
}

#[test]
fn the_last_backup_before_a_loss_stays_until_new_backups_need_its_space() {
    let cluster = ClusterFixture::new();
    let real = cluster.save(2).remove(0);
    fs::write(cluster.site.path("data/table"), "initialized again").unwrap();
    let [_, latest] = [(); 2].map(|()| cluster.run(cluster.site.back_up()).remove(0));
    for limit in [100 * MIB, 3 * MIB / 2] {
        assert_eq!(cluster.prune(1, limit), [latest.clone(), real.clone()]);
    }
    assert_eq!(cluster.prune(1, MIB), [latest]);
}

#[test]
fn an_upload_copies_each_backup_once_and_keeps_its_id() {
    let mut cluster = ClusterFixture::new();
    let to = Box::new(in_directory(&cluster.site.repository(), "secret"));
    let scope = BackupScope { cluster: replica().cluster, untagged_since: 0 };
    let upload = RepositoryOperation::Upload { to, scope };
    cluster.save(2);
    cluster.run(upload.clone());
    cluster.rotate_key();
    let saved = cluster.save(1);
    cluster.run(upload);
    assert_eq!((saved.len(), cluster.site.backups()), (3, saved.clone()));
    cluster.site.assert_restores(&saved[0]);
}
