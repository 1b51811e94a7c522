//! Tests that `skein backup` leaves only complete files, and shows what is in them.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc};

use skein_common::{ClusterId, Revision, Timestamp};
use skein_master_backup::{FileKey, Header, file};
use skein_master_state::ClusterState;
use skein_proto::v1::{self, backup_service_server::BackupService};
use skein_security::ClusterKey;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{
    CliOutput,
    fake::{FakeMasterServer, serve},
    skein_in, world,
};

type BackupChunkStream = ReceiverStream<Result<v1::SaveBackupResponse, Status>>;

#[tonic::async_trait]
impl BackupService for FakeMasterServer {
    type SaveBackupStream = BackupChunkStream;

    async fn save_backup(
        &self,
        request: Request<v1::SaveBackupRequest>,
    ) -> Result<Response<BackupChunkStream>, Status> {
        let key = request.into_inner().consistency().as_str_name();
        let parts = self.call("save_backup", key)?.backup.clone();
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            for content in parts {
                if content.is_empty() {
                    sender.closed().await;
                }
                let _ = sender.send(Ok(v1::SaveBackupResponse { content: content.into() })).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn get_backup_key(
        &self,
        request: Request<v1::GetBackupKeyRequest>,
    ) -> Result<Response<v1::GetBackupKeyResponse>, Status> {
        let salt = request.into_inner().salt;
        drop(self.call("get_backup_key", &salt)?);
        let key = FileKey::of(&cluster_key(), &salt).bytes().to_vec().into();
        Ok(Response::new(v1::GetBackupKeyResponse { key }))
    }

    async fn list_backups(
        &self,
        _: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        Ok(Response::new(self.call("list_backups", "")?.backups.clone()))
    }

    async fn get_recovery(
        &self,
        _: Request<v1::GetRecoveryRequest>,
    ) -> Result<Response<v1::GetRecoveryResponse>, Status> {
        Ok(Response::new(self.call("get_recovery", "")?.recovery.clone()))
    }

    async fn finish_recovery(
        &self,
        request: Request<v1::FinishRecoveryRequest>,
    ) -> Result<Response<v1::FinishRecoveryResponse>, Status> {
        let findings = self.call("finish_recovery", request.into_inner().discard)?.recovery.findings.clone();
        Ok(Response::new(v1::FinishRecoveryResponse { findings }))
    }

    async fn confirm_tokens(
        &self,
        _: Request<v1::ConfirmTokensRequest>,
    ) -> Result<Response<v1::ConfirmTokensResponse>, Status> {
        let confirmed = self.call("confirm_tokens", "")?.recovery.suspended_tokens;
        Ok(Response::new(v1::ConfirmTokensResponse { confirmed }))
    }
}

/// Always the same key.
fn cluster_key() -> ClusterKey {
    static KEY: std::sync::OnceLock<ClusterKey> = std::sync::OnceLock::new();
    KEY.get_or_init(ClusterKey::generate).clone()
}

fn content(key: Option<&ClusterKey>) -> Vec<u8> {
    let header = Header {
        cluster: Some(ClusterId::from_random(1)),
        revision: Revision(42),
        created_at: Timestamp::from_unix_ms(1_700_000_000_000),
        master: "m1".to_owned(),
        ..Header::default()
    };
    let mut content = Vec::new();
    file::write(&mut content, &header, key, &ClusterState::default()).expect("memory");
    content
}

async fn run(folder: &Path, address: &str, line: &str) -> CliOutput {
    skein_in(folder, &[address], line, std::future::pending()).await
}

/// Returns the names and contents of the files in a directory.
fn files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry"));
    let file = |entry: fs::DirEntry| {
        (entry.file_name().to_string_lossy().into_owned(), fs::read(entry.path()).expect("a file"))
    };
    entries.map(file).collect()
}

#[tokio::test]
async fn a_cluster_before_0_7_can_be_saved() {
    let (world, folder) = (world(), tempfile::tempdir().expect("a folder"));
    world.lock().unwrap().status = super::fake::master_status(6, 6);
    world.lock().unwrap().backup = vec![content(None)];
    let ended = run(folder.path(), &serve("a", &world).await, "backup save b").await;
    assert_eq!((ended.code, files(folder.path()).len()), (0, 1), "{ended:?}");
}

#[tokio::test]
async fn backup_save_is_atomic() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    let content = content(None);
    let (begin, end) = content.split_at(content.len() / 2);
    let saved = |content: &[u8]| BTreeMap::from([("b".to_owned(), content.to_vec())]);

    world.lock().unwrap().backup = vec![begin.to_vec(), end.to_vec()];
    let ended = run(folder.path(), &a, "backup save b --stale").await;
    assert_eq!((ended.code, ended.out.starts_with("b saved: revision 42, ")), (0, true), "{ended:?}");
    assert_eq!(files(folder.path()), saved(&content));
    let mode = fs::metadata(folder.path().join("b")).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(world.lock().unwrap().calls[0].key, "CONSISTENCY_STALE");

    fs::write(folder.path().join("b"), "older").expect("a file");
    world.lock().unwrap().backup = vec![begin.to_vec()];
    let ended = run(folder.path(), &a, "backup save b").await;
    assert_eq!(ended.code, 1);
    assert!(ended.err.contains("the file is truncated; b was not written"), "{ended:?}");
    assert_eq!(files(folder.path()), saved(b"older"));

    world.lock().unwrap().backup = vec![begin.to_vec(), Vec::new()];
    let asked = Arc::clone(&world);
    let interrupt = async move {
        while asked.lock().unwrap().calls.len() < 3 {
            tokio::task::yield_now().await;
        }
    };
    let ended = skein_in(folder.path(), &[&a], "backup save b", interrupt).await;
    assert_eq!(ended.code, 130, "{ended:?}");
    assert_eq!(files(folder.path()), saved(b"older"));
}

#[tokio::test]
async fn unwritable_target_fails_before_any_request() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    for (target, reason) in [("missing/b", "No such file or directory"), (".", "is a directory")] {
        let ended = run(folder.path(), &a, &format!("backup save {target}")).await;
        let begin = format!("skein: failed to write {target}: {reason}");
        assert!(ended.code == 1 && ended.err.starts_with(&begin), "{ended:?}");
    }
    assert_eq!(world.lock().unwrap().calls, []);
}

/// A new master waits to be added while its operator checks the backup that it is to be restored from.
#[tokio::test]
async fn a_slow_file_is_not_blamed_on_a_master() {
    let world = world();
    world.lock().unwrap().status.waits_to_be_added = true;
    let a = serve("a", &world).await;
    let directory = tempfile::tempdir().expect("a directory");
    let script = "mkfifo b && { (exec 3>b; sleep 1) >/dev/null 2>&1 & }";
    assert!(
        std::process::Command::new("sh")
            .args(["-c", script])
            .current_dir(&directory)
            .status()
            .unwrap()
            .success()
    );
    let ended = run(directory.path(), &a, "backup verify b").await;
    assert!(ended.code == 1 && ended.err.starts_with("skein: b"), "{ended:?}");
}

#[tokio::test]
async fn verify_uses_a_key_from_a_file_or_a_master() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    cluster_key().save(&folder.path().join("key")).expect("a file");
    ClusterKey::generate().save(&folder.path().join("other")).expect("a file");
    fs::write(folder.path().join("b"), content(Some(&cluster_key()))).expect("a file");
    let shown = run(folder.path(), &a, "backup verify b --cluster-key-file key").await;
    assert_eq!(world.lock().unwrap().calls, []);
    assert!(shown.out.starts_with("b is complete and can be restored.\n"), "{shown:?}");
    assert!(shown.out.contains("\nrevision   42\ncreated    2023-11-14T22:13:20Z ("), "{shown:?}");
    assert!(shown.out.contains("\nservices   0\n"), "{shown:?}");
    assert_eq!(run(folder.path(), &a, "backup verify b").await.out, shown.out);
    assert_eq!(world.lock().unwrap().calls[0].method, "get_backup_key");

    let ended = run(folder.path(), &a, "backup verify b --cluster-key-file other").await;
    let short = cluster_key().pin().short();
    let expected =
        format!("skein: b: the backup was encrypted with cluster key {short}, not with the given key\n");
    assert_eq!((ended.code, ended.err), (1, expected));
    let mut damaged = content(None);
    damaged[300] ^= 1;
    fs::write(folder.path().join("b"), damaged).expect("a file");
    let ended = run(folder.path(), &a, "backup verify b").await;
    assert_eq!((ended.code, ended.err.as_str()), (1, "skein: b: the backup is corrupt: checksum mismatch\n"));
}

#[tokio::test]
async fn backup_list_shows_the_location_and_failures() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = run(Path::new("/"), &a, "backup ls").await;
    assert!(ended.err.contains("start all masters with --backup-dir DIR"), "{ended:?}");
    let backup = v1::Backup { file: "b".to_owned(), size_bytes: 2048, revision: 7, ..Default::default() };
    world.lock().unwrap().backups = v1::ListBackupsResponse {
        backups: vec![backup],
        master: "m1".to_owned(),
        folder: "/backups".to_owned(),
        problem: "disk full".to_owned(),
        restore_test: None,
        local: false,
    };
    let ended = run(Path::new("/"), &a, "backup ls").await;
    let row: Vec<&str> = ended.out.lines().last().expect("a row").split_whitespace().collect();
    assert_eq!(row, ["b", "2K", "7"], "{ended:?}");
    assert_eq!(ended.err, "These files are in /backups on m1.\nThe last backup failed: disk full\n");
    world.lock().unwrap().backups = v1::ListBackupsResponse {
        folder: "s3://shop/masters".to_owned(),
        restore_test: Some(v1::RestoreTest { ended_at: None, problem: "b is damaged".to_owned() }),
        ..Default::default()
    };
    let ended = run(Path::new("/"), &a, "backup ls").await;
    let (place, test) = ended.err.split_once('\n').expect("two lines");
    assert_eq!(place, "These files are in s3://shop/masters.");
    assert!(
        test.starts_with("The last restore test failed (") && test.ends_with("): b is damaged\n"),
        "{test}"
    );
}

#[tokio::test]
async fn a_recovery_is_shown_and_finished() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = run(Path::new("/"), &a, "recovery finish").await;
    assert_eq!(ended.err, "No recovery is in progress: the masters are operating normally.\n");

    let finding = v1::RecoveryFinding {
        instance_name: "shop_web.2".to_owned(),
        instance_id: "i2".to_owned(),
        node_name: "n1".to_owned(),
        action: v1::RecoveryAction::Adopt.into(),
        ..Default::default()
    };
    let absent = v1::RecoveryFinding {
        node_name: "n2".to_owned(),
        action: v1::RecoveryAction::GiveUp.into(),
        reason: "it has not connected".to_owned(),
        needs_discard: true,
        ..Default::default()
    };
    world.lock().unwrap().recovery = v1::GetRecoveryResponse {
        backup_created_at: Some(prost_types::Timestamp { seconds: 1_700_000_000, nanos: 0 }),
        findings: vec![finding, absent],
        suspended_tokens: 2,
    };
    let ended = run(Path::new("/"), &a, "recovery ls").await;
    let rows: Vec<Vec<&str>> = ended.out.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[1], ["shop_web.2", "n1", "adopt"]);
    assert_eq!(rows[2][..4], ["(all)", "n2", "give", "up"]);
    assert!(ended.err.contains("Containers would be lost"), "{ended:?}");
    let ended = run(Path::new("/"), &a, "recovery finish --discard").await;
    assert_eq!(ended.out, "Recovery finished: 1 instance adopted, 0 removed, 0 restarted.\n");
    assert_eq!(world.lock().unwrap().keys("finish_recovery"), ["false", "true"]);
    assert!(ended.err.contains("skein recovery confirm"), "{ended:?}");
    let ended = run(Path::new("/"), &a, "recovery confirm").await;
    assert_eq!(ended.out, "2 tokens confirmed.\n");
}
