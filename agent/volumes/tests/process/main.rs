//! Tests of the process as the agent uses it: with messages on its pipes, and real files.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // helper functions too

mod bucket;
mod cluster;
mod costs;
mod damage;
#[allow(dead_code)]
#[path = "../../src/directory.rs"]
mod directory;
mod s3_server;
mod selection;

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    thread,
};

use skein_volumes_protocol::{
    Backup, BackupRetentionRules, FromProcess, Replica, RepositoryConfig, RepositoryOperation,
    RepositoryTask, RestoreOptions, ToProcess, VolumeDirectory,
};
use tempfile::TempDir;

const MIB: usize = 1 << 20;

struct VolumesChildProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl VolumesChildProcess {
    fn start(repository: RepositoryConfig, work: RepositoryOperation) -> Self {
        Self::start_with(repository, work, &[])
    }

    fn start_with(
        repository: RepositoryConfig,
        work: RepositoryOperation,
        environment: &[(&str, PathBuf)],
    ) -> Self {
        Self::start_task(&RepositoryTask { repository, work, keys: None }, environment)
    }

    fn start_task(task: &RepositoryTask, environment: &[(&str, PathBuf)]) -> Self {
        let program = env!("CARGO_BIN_EXE_skein-volumes");
        let (input, output) = (Stdio::piped(), Stdio::piped());
        let mut child = Command::new(program)
            .env_clear()
            .envs(environment.to_vec())
            .stdin(input)
            .stdout(output)
            .spawn()
            .unwrap();
        let (input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let mut process = Self { child, input, output: BufReader::new(output) };
        process.line(task);
        process
    }

    fn line(&mut self, message: &impl serde::Serialize) {
        let mut line = serde_json::to_vec(message).unwrap();
        line.push(b'\n');
        self.input.write_all(&line).unwrap();
    }

    /// Returns the next message, skipping progress reports.
    fn next(&mut self) -> FromProcess {
        loop {
            let mut line = String::new();
            assert_ne!(self.output.read_line(&mut line).unwrap(), 0, "it ended without a result");
            let message = serde_json::from_str(&line).unwrap();
            if !matches!(message, FromProcess::Progress(_)) {
                return message;
            }
        }
    }

    /// Confirms the backup when asked. Returns the result and any data received before it.
    fn finish(mut self) -> (Result<Vec<Backup>, String>, Vec<u8>) {
        let mut content = Vec::new();
        loop {
            match self.next() {
                FromProcess::Data(size) => {
                    let mut part = vec![0; size];
                    self.output.read_exact(&mut part).unwrap();
                    content.append(&mut part);
                }
                FromProcess::Opened => self.line(&ToProcess::Start),
                FromProcess::Copied => self.line(&ToProcess::End),
                FromProcess::Done(backups) => return (Ok(backups), content),
                FromProcess::Failed(reason) => return (Err(reason), content),
                other => panic!("unexpected {other:?}"),
            }
        }
    }
}

/// A repository and a volume.
struct RepositoryFixture {
    directory: TempDir,
}

impl RepositoryFixture {
    fn new() -> Self {
        let site = Self { directory: tempfile::tempdir().unwrap() };
        fs::create_dir(site.repository()).unwrap();
        fs::create_dir(site.path("data")).unwrap();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn repository(&self) -> PathBuf {
        self.path("repository")
    }

    fn start(&self, work: RepositoryOperation) -> VolumesChildProcess {
        VolumesChildProcess::start(in_directory(&self.repository(), "secret"), work)
    }

    fn run(&self, work: RepositoryOperation) -> Result<Vec<Backup>, String> {
        self.start(work).finish().0
    }

    fn back_up(&self) -> RepositoryOperation {
        RepositoryOperation::BackUp {
            replica: replica(),
            volumes: vec![self.volume("data")],
            options: Default::default(),
        }
    }

    fn volume(&self, directory: &str) -> VolumeDirectory {
        VolumeDirectory { name: "shop_data".to_owned(), folder: self.path(directory) }
    }

    fn restore(&self, backup: &Backup, directory: &str) -> Result<Vec<Backup>, String> {
        self.run(RepositoryOperation::Restore {
            backup: backup.id.clone(),
            volumes: vec![self.volume(directory)],
            options: Default::default(),
        })
    }

    fn save(&self) -> Backup {
        self.run(self.back_up()).unwrap().remove(0)
    }

    fn assert_restores(&self, backup: &Backup) {
        self.restore(backup, "restored").unwrap();
        assert_eq!(contents(&self.path("restored")), contents(&self.path("data")));
    }

    fn backups(&self) -> Vec<Backup> {
        self.run(RepositoryOperation::List { service: Some("shop_db".to_owned()), slot: None }).unwrap()
    }
}

fn in_directory(directory: &Path, password: &str) -> RepositoryConfig {
    RepositoryConfig {
        location: directory.to_str().unwrap().to_owned(),
        password: password.to_owned(),
        ..RepositoryConfig::default()
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn replica() -> Replica {
    Replica { service: "shop_db".to_owned(), slot: 1, node: "n1".to_owned(), ..Replica::default() }
}

/// Describes everything that a restore must preserve, by path.
fn contents(directory: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    let mut open = vec![directory.to_owned()];
    while let Some(path) = open.pop() {
        let seen = fs::symlink_metadata(&path).unwrap();
        let detail = if seen.is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            String::new()
        } else if seen.is_symlink() {
            format!("-> {}", fs::read_link(&path).unwrap().display())
        } else if seen.is_file() {
            let bytes = fs::read(&path).unwrap();
            let sum = bytes.iter().fold(7_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add((*byte).into()));
            format!("{} names, {} bytes, sum {sum}", seen.nlink(), bytes.len())
        } else {
            "special".to_owned()
        };
        let owner = (seen.uid(), seen.gid());
        let time = (seen.mtime(), seen.mtime_nsec());
        let name = path.strip_prefix(directory).unwrap().to_owned();
        found.insert(name, format!("{:o} {owner:?} {time:?} {detail}", seen.mode()));
    }
    found
}

/// Returns incompressible bytes.
fn noise(size: usize) -> Vec<u8> {
    let mut state = 88_172_645_463_325_252_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[3]
    };
    (0..size).map(|_| next()).collect()
}

fn fill(directory: &Path) {
    let write = |name: &str, bytes: &[u8]| fs::write(directory.join(name), bytes).unwrap();
    write("large", &noise(3 * MIB));
    write("empty", b"");
    write("script", b"#!/bin/sh\n");
    fs::set_permissions(directory.join("script"), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::write(directory.join(OsStr::from_bytes(b"no \xff text")), b"x").unwrap();
    fs::create_dir_all(directory.join("a/b/c")).unwrap();
    fs::set_permissions(directory.join("a/b"), fs::Permissions::from_mode(0o2770)).unwrap();
    write("a.txt", b"sorts between a and a/b");
    write("a/b/inner", b"inner");
    fs::hard_link(directory.join("a/b/inner"), directory.join("z")).unwrap();
    symlink("a/b/inner", directory.join("link")).unwrap();
    symlink("/nowhere", directory.join("a/broken")).unwrap();
    rustix::fs::mknodat(
        rustix::fs::CWD,
        directory.join("pipe"),
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR,
        0,
    )
    .unwrap();
    let sparse = File::create(directory.join("sparse")).unwrap();
    sparse.write_all_at(b"begin", 0).unwrap();
    sparse.write_all_at(b"end", 64 * MIB as u64).unwrap();
    // The mode of the volume's root matters: a database refuses to start unless the directory is private to it.
    fs::set_permissions(directory, fs::Permissions::from_mode(0o700)).unwrap();
}

#[test]
fn files_round_trip_and_backups_are_incremental() {
    let site = RepositoryFixture::new();
    fill(&site.path("data"));
    let first = site.run(site.back_up()).unwrap().remove(0);
    assert_eq!((first.replica.clone(), first.volumes.clone()), (replica(), vec!["shop_data".to_owned()]));
    assert!(first.added_bytes > 3 * MIB as u64 && first.size_bytes > 64 * MIB as u64, "{first:?}");

    fs::write(site.path("data/new"), b"one more").unwrap();
    let second = site.run(site.back_up()).unwrap().remove(0);
    assert!(second.added_bytes < 10_000, "{second:?}");
    let ids = |backups: &[Backup]| backups.iter().map(|one| one.id.clone()).collect::<Vec<_>>();
    assert_eq!(ids(&site.backups()), ids(&[second.clone(), first]));

    site.restore(&second, "restored").unwrap();
    assert_eq!(contents(&site.path("restored")), contents(&site.path("data")));
    let sparse = fs::metadata(site.path("restored/sparse")).unwrap();
    assert!(sparse.blocks() * 512 < MIB as u64, "{} blocks", sparse.blocks());
    let again = site.restore(&second, "restored").unwrap_err();
    assert!(again.contains("failed to restore ") && again.contains("restored: File exists"), "{again}");
}

#[test]
fn command_output_round_trips_on_every_backup() {
    let site = RepositoryFixture::new();
    for content in [noise(3 * MIB), b"a shorter one".to_vec(), Vec::new()] {
        let mut process = site.start(RepositoryOperation::BackUp {
            replica: replica(),
            volumes: Vec::new(),
            options: Default::default(),
        });
        for part in content.chunks(100_000) {
            process.line(&ToProcess::Data(part.len()));
            process.input.write_all(part).unwrap();
        }
        process.line(&ToProcess::End);
        let backup = process.finish().0.unwrap().remove(0);
        assert_eq!((backup.size_bytes, backup.volumes.len()), (content.len() as u64, 0));
        let (done, restored) = site
            .start(RepositoryOperation::Restore {
                backup: backup.id.clone(),
                volumes: Vec::new(),
                options: Default::default(),
            })
            .finish();
        assert_eq!(done, Ok(vec![backup.clone()]));
        assert!(restored == content, "{} bytes instead of {}", restored.len(), content.len());
        let reason = site.restore(&backup, "restored").unwrap_err();
        assert!(reason.ends_with("is the output of a command: restore it with `load`"), "{reason}");
    }
}

#[test]
fn canceled_backup_is_not_saved() {
    let site = RepositoryFixture::new();
    fs::write(site.path("data/large"), noise(3 * MIB)).unwrap();
    let mut process = site.start(site.back_up());
    assert_eq!(process.next(), FromProcess::Copied);
    drop(process.input);
    assert!(!process.child.wait().unwrap().success());

    let mut process = site.start(RepositoryOperation::BackUp {
        replica: replica(),
        volumes: Vec::new(),
        options: Default::default(),
    });
    process.line(&ToProcess::Data(5));
    process.input.write_all(b"begin").unwrap();
    drop(process.input);
    assert!(!process.child.wait().unwrap().success());
    assert_eq!(site.backups(), []);

    // The next backup reuses the data that was already written.
    let next = site.run(site.back_up()).unwrap().remove(0);
    assert!(next.added_bytes < 10_000, "{next:?}");
    assert_eq!(site.backups().len(), 1);
}

#[test]
fn errors_name_the_cause_and_the_next_step() {
    let site = RepositoryFixture::new();
    let list = || RepositoryOperation::List { service: None, slot: None };
    assert_eq!(site.run(list()), Ok(Vec::new()), "an empty directory has no backups");
    site.run(site.back_up()).unwrap();
    let repository = site.repository();
    let fail = |location: &Path, password| {
        VolumesChildProcess::start(in_directory(location, password), list()).finish().0.unwrap_err()
    };
    assert_eq!(
        fail(&repository, "other"),
        format!(
            "wrong password for repository {}: use the password that it was created with",
            repository.display()
        )
    );
    let missing = fail(&site.path("missing"), "secret");
    assert!(
        missing.ends_with(
            "no such directory on this node; mount the directory, or create it for a new repository"
        ),
        "{missing}"
    );
    let s3 = fail(Path::new("s3://bucket/folder"), "secret");
    assert_eq!(s3, "repository s3://bucket/folder: an access key is required for an S3 bucket");

    let unknown = Backup { id: "0".repeat(64), ..site.backups().remove(0) };
    let reason = site.restore(&unknown, "restored").unwrap_err();
    assert!(reason.contains(&format!("has no backup {}", unknown.id)), "{reason}");

    // If a missing directory were treated as empty, pruning would delete the data of every backup.
    fs::rename(repository.join("snapshots"), site.path("elsewhere")).unwrap();
    let prune = RepositoryOperation::Prune {
        service: "shop_db".to_owned(),
        keep: BackupRetentionRules::default(),
        scope: Default::default(),
        protected: Vec::new(),
    };
    let reason = site.run(prune).unwrap_err();
    assert!(reason.contains("a file is missing"), "{reason}");
}

#[test]
fn concurrent_first_backups_share_one_repository() {
    let site = RepositoryFixture::new();
    fs::write(site.path("data/file"), b"content").unwrap();
    thread::scope(|scope| {
        let all = || site.run(site.back_up());
        let running: Vec<_> = (0..4).map(|_| scope.spawn(all)).collect();
        for one in running {
            one.join().unwrap().unwrap();
        }
    });
    assert_eq!(site.backups().len(), 4);
    assert_eq!(fs::read_dir(site.repository().join("keys")).unwrap().count(), 1);
}

#[test]
fn copy_is_deduplicated_and_not_listed_as_a_backup() {
    let site = RepositoryFixture::new();
    fs::write(site.path("data/file"), noise(3 * MIB)).unwrap();
    let backup = site.run(site.back_up()).unwrap().remove(0);
    fs::write(site.path("data/new"), b"one more").unwrap();
    let save = RepositoryOperation::SaveCopy { node: "n1".to_owned(), volumes: vec![site.volume("data")] };
    let copy = site.run(save).unwrap().remove(0);
    assert!(copy.added_bytes < 10_000 && copy.size_bytes == 3 * MIB as u64 + 8, "{copy:?}");
    assert_eq!(site.backups(), std::slice::from_ref(&backup));
    assert_eq!(site.run(RepositoryOperation::List { service: None, slot: None }).unwrap().len(), 1);

    // The copy is as recent as the backup, so a rule that keeps one snapshot could have chosen it instead.
    let keep = BackupRetentionRules { last: 1, ..BackupRetentionRules::default() };
    let left = site
        .run(RepositoryOperation::Prune {
            service: "shop_db".to_owned(),
            keep,
            scope: Default::default(),
            protected: Vec::new(),
        })
        .unwrap();
    assert_eq!(left, std::slice::from_ref(&backup));
    site.restore(&copy, "copied").unwrap();
    assert_eq!(contents(&site.path("copied")), contents(&site.path("data")));

    for one in [&copy, &backup] {
        assert_eq!(site.run(RepositoryOperation::DeleteCopy { backup: one.id.clone() }), Ok(Vec::new()));
    }
    assert!(site.restore(&copy, "again").unwrap_err().contains("has no backup"));
    site.restore(&backup, "restored").unwrap();
}

#[test]
fn repeated_copy_reuses_its_data() {
    let site = RepositoryFixture::new();
    fs::write(site.path("data/file"), noise(3 * MIB)).unwrap();
    let save = || {
        let work =
            RepositoryOperation::SaveCopy { node: "n1".to_owned(), volumes: vec![site.volume("data")] };
        site.run(work).unwrap().remove(0)
    };
    let first = save();
    assert!(first.added_bytes > 3 * MIB as u64, "{first:?}");
    site.run(RepositoryOperation::DeleteCopy { backup: first.id }).unwrap();
    site.run(RepositoryOperation::Prune {
        service: String::new(),
        keep: BackupRetentionRules::default(),
        scope: Default::default(),
        protected: Vec::new(),
    })
    .unwrap();
    let second = save();
    assert!(second.added_bytes < 10_000, "{second:?}");
    site.restore(&second, "copied").unwrap();
    assert_eq!(contents(&site.path("copied")), contents(&site.path("data")));
}

#[test]
fn prune_keeps_retained_backups_and_their_data() {
    let site = RepositoryFixture::new();
    for number in 0..3 {
        fs::write(site.path("data/file"), noise(MIB + number)).unwrap();
        site.run(site.back_up()).unwrap();
    }
    let keep = BackupRetentionRules { last: 1, ..BackupRetentionRules::default() };
    let newest = site.backups().remove(0);
    let other = RepositoryOperation::Prune {
        service: "shop_web".to_owned(),
        keep,
        scope: Default::default(),
        protected: Vec::new(),
    };
    assert_eq!((site.run(other), site.backups().len()), (Ok(Vec::new()), 3));
    let left = site
        .run(RepositoryOperation::Prune {
            service: "shop_db".to_owned(),
            keep,
            scope: Default::default(),
            protected: Vec::new(),
        })
        .unwrap();
    assert_eq!(left, std::slice::from_ref(&newest));
    site.restore(&newest, "restored").unwrap();
    assert_eq!(contents(&site.path("restored")), contents(&site.path("data")));
}
