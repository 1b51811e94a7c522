//! Backups to a bucket. An in-process S3 server runs behind a proxy that drops connections at points that the test
//! chooses.

use std::{
    collections::VecDeque,
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use s3s::{
    auth::SimpleAuth,
    service::{S3Service, S3ServiceBuilder},
};
use s3s_fs::FileSystem;
use skein_common::{ClusterId, Timestamp};
use skein_master::{
    backup::restore::restore,
    backup::{
        BackupManager, BackupPlan,
        bucket::{BucketPrefix, BucketSettings},
    },
    config::MasterInvocation,
    security::Security,
};
use skein_master_backup::{Header, file};
use skein_master_planner::testing::replicated;
use skein_master_state::ClusterState;
use skein_proto::v1::{self, backup_service_client::BackupServiceClient};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, duplex},
    net::{TcpListener, TcpStream},
};

use super::harness::{MasterTestCluster, until, within_timeout};

/// What happens to one connection.
enum ConnectionFault {
    Open,
    /// The server responds with these bytes.
    Answers(&'static str),
    /// The connection drops after the server has received this many bytes of the request.
    BreaksAfter(u64),
}

/// An S3 server with the bucket `shop`.
struct TestS3Server {
    folder: TempDir,
    url: String,
    gates: Arc<Mutex<VecDeque<ConnectionFault>>>,
}

impl TestS3Server {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("shop")).unwrap();
        fs::write(folder.path().join("keys"), "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret\n")
            .unwrap();
        let mut builder = S3ServiceBuilder::new(FileSystem::new(folder.path()).unwrap());
        builder.set_auth(SimpleAuth::from_single("id", "secret"));
        let service = builder.build();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let gates = Arc::new(Mutex::new(VecDeque::new()));
        let next = Arc::clone(&gates);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let gate = next.lock().unwrap().pop_front().unwrap_or(ConnectionFault::Open);
                tokio::spawn(serve(stream, service.clone(), gate));
            }
        });
        Self { folder, url, gates }
    }

    /// What happens to the next connections.
    fn next(&self, gates: impl IntoIterator<Item = ConnectionFault>) {
        self.gates.lock().unwrap().extend(gates);
    }

    fn settings(&self) -> BucketSettings {
        BucketSettings {
            endpoint: Some(self.url.clone()),
            region: None,
            credentials_file: Some(self.folder.path().join("keys")),
        }
    }

    fn bucket(&self, url: &str) -> BucketPrefix {
        // A failed call is retried twice, without delay.
        BucketPrefix::new(url, &self.settings()).unwrap().with_retry_delays(&[Duration::ZERO; 2])
    }

    fn plan(&self) -> BackupPlan {
        BackupPlan::new(self.bucket("s3://shop/masters"), "0 3 * * *").unwrap()
    }

    /// The directory on the server's disk that backs the bucket prefix.
    fn masters(&self) -> PathBuf {
        self.folder.path().join("shop/masters")
    }

    /// The sorted names of the files under the prefix.
    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.masters()).into_iter().flatten();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

async fn serve(mut client: TcpStream, service: S3Service, gate: ConnectionFault) {
    match gate {
        ConnectionFault::Open => {
            // One request per connection, so that each request meets the next fault.
            drop(
                http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(client), service).await,
            );
        }
        ConnectionFault::Answers(answer) => {
            let mut asked = Vec::new();
            while !asked.windows(4).any(|part| part == b"\r\n\r\n") {
                assert!(client.read_buf(&mut asked).await.unwrap() > 0);
            }
            client.write_all(answer.as_bytes()).await.unwrap();
        }
        ConnectionFault::BreaksAfter(bytes) => {
            let (mut near, far) = duplex(64 * 1024);
            let beginning = async {
                copy(&mut client.take(bytes), &mut near).await.unwrap();
                drop(near);
            };
            let served = http1::Builder::new().serve_connection(TokioIo::new(far), service);
            let _ = tokio::join!(served, beginning);
        }
    }
}

const BUSY: ConnectionFault = ConnectionFault::Answers(
    "HTTP/1.1 503 Slow Down\r\nConnection: close\r\n\r\n<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>",
);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_restored_from_a_scheduled_backup_in_s3() {
    let server = TestS3Server::start().await;
    let cluster = MasterTestCluster::start_with(1, |config| config.backup = Some(server.plan())).await;
    let mut client = BackupServiceClient::new(cluster.channel(0));
    let listed = until("a backup that was tested", async || {
        let answer = client.list_backups(v1::ListBackupsRequest::default()).await.ok()?.into_inner();
        answer.restore_test.is_some().then_some(answer)
    })
    .await;
    assert_eq!((listed.folder.as_str(), listed.problem.as_str()), ("s3://shop/masters", ""));
    assert_eq!(listed.restore_test.unwrap().problem, "");
    let names: Vec<String> = listed.backups.into_iter().map(|backup| backup.file).collect();
    assert_eq!(names, server.files());
    cluster.stop().await;

    let folder = tempfile::tempdir().unwrap();
    let keys = server.folder.path().join("keys");
    let options = |name: &str| {
        let file = format!("s3://shop/masters/{name}");
        let words = ["skein-master", "restore", &file, "--backup-endpoint", &server.url, "--data-dir"];
        let mut words: Vec<PathBuf> = words.iter().map(PathBuf::from).collect();
        words.extend([folder.path().join("data"), "--backup-credentials-file".into(), keys.clone()]);
        let MasterInvocation::Restore(options) = MasterInvocation::parse(words).unwrap() else {
            panic!("another command")
        };
        options
    };
    let refused = restore(&options("other")).await.unwrap_err().to_string();
    assert_eq!(
        refused,
        format!("s3://shop/masters: there is no file \"other\"; the location contains {}", names[0])
    );
    let restored = restore(&options(&names[0])).await.unwrap();
    assert!(restored.to_string().starts_with("m1 is now the only master"), "{restored}");
}

/// Writes a backup under the bucket prefix.
fn put(server: &TestS3Server, name: &str, header: &Header) {
    fs::create_dir_all(server.masters()).unwrap();
    let out = fs::File::create(server.masters().join(name)).unwrap();
    file::write(out, header, None, &ClusterState::default()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_backups_by_two_leaders_lose_nothing() {
    let server = TestS3Server::start().await;
    let cluster = MasterTestCluster::start(2).await;
    let own = cluster.master(0).store().snapshot().cluster_id();
    let day = |day: u64| Timestamp::default() + Duration::from_hours(24 * (20_000 + day));
    let header = |cluster, at, scheduled| Header { cluster, created_at: at, scheduled, ..Header::default() };
    for number in 0..40 {
        put(&server, &format!("old-{number:02}"), &header(own, day(number), true));
    }
    put(&server, "by-hand", &header(own, day(0), false));
    put(&server, "other", &header(Some(ClusterId::from_random(7)), day(0), true));
    fs::write(server.masters().join("notes"), "no backup").unwrap();
    fs::write(server.masters().join("empty"), "").unwrap();

    let plan = server.plan();
    let leaders = [0, 1].map(|index| {
        BackupManager::new(cluster.master(index).store().clone(), Security::default(), Some(plan.clone()))
    });
    let (one, two) = tokio::join!(leaders[0].save(&plan), leaders[1].save(&plan));
    one.unwrap();
    two.unwrap();
    let files = server.files();
    let new: Vec<&String> = files.iter().filter(|name| name.starts_with("skein-")).collect();
    assert_eq!(new.len(), 2, "{files:?}");
    assert!(new[0].ends_with("-m1.backup") != new[1].ends_with("-m1.backup"), "{new:?}");
    for kept in ["by-hand", "other", "notes", "empty", "old-39", "old-35"] {
        assert!(files.iter().any(|name| name == kept), "{kept}: {files:?}");
    }
    let old = files.iter().filter(|name| name.starts_with("old-")).count();
    assert!((6..10).contains(&old), "{files:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_or_corrupt_upload_leaves_no_file() {
    let server = TestS3Server::start().await;
    let cluster = MasterTestCluster::start(1).await;
    let plan = server.plan();
    let backups =
        BackupManager::new(cluster.master(0).store().clone(), Security::default(), Some(plan.clone()));

    // Listing succeeds. Every upload is interrupted within the body, which is longer than 1 kB.
    cluster.apply(0, &replicated("web", 3)).await;
    server.next([
        ConnectionFault::Open,
        ConnectionFault::BreaksAfter(1_500),
        ConnectionFault::BreaksAfter(1_500),
        ConnectionFault::BreaksAfter(1_500),
    ]);
    let failed = backups.save(&plan).await.unwrap_err().to_string();
    assert!(failed.starts_with("s3://shop/masters: 127.0.0.1:"), "{failed}");
    assert!(
        failed.ends_with("check backup-endpoint, and the network between this master and the server"),
        "{failed}"
    );
    assert_eq!((server.files(), backups.problem()), (Vec::new(), Some(failed)));

    // A retried upload succeeds, but reading it back returns the wrong data.
    let wrong =
        ConnectionFault::Answers("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\nwrong");
    server.next([
        BUSY,
        ConnectionFault::Open,
        ConnectionFault::BreaksAfter(1_500),
        ConnectionFault::Open,
        wrong,
    ]);
    backups.save(&plan).await.unwrap_err();
    let problem = backups.problem().unwrap();
    assert_eq!(problem, "failed to read back the new backup file: the file is not a Skein backup");
    assert_eq!((server.files(), backups.last()), (Vec::new(), None));

    backups.save(&plan).await.unwrap();
    assert_eq!((server.files().len(), backups.problem()), (1, None));

    // The latest backup is corrupted after it was written.
    backups.test_restore(&plan).await.unwrap();
    let newest = server.masters().join(&server.files()[0]);
    let mut content = fs::read(&newest).unwrap();
    let last = content.len() - 1;
    content[last] ^= 1;
    fs::write(&newest, content).unwrap();
    backups.test_restore(&plan).await.unwrap_err();
    let problem = backups.restore_test().unwrap().problem.unwrap();
    assert!(problem.ends_with("the backup is corrupt: checksum mismatch"), "{problem}");
    assert_eq!(backups.facts().restore_failed, Some(true));
    cluster.stop().await;
}

#[tokio::test]
async fn s3_errors_report_the_cause_and_the_remedy() {
    let server = TestS3Server::start().await;
    let keys = server.folder.path().join("keys");
    let said = async |url: &str| server.bucket(url).list().await.unwrap_err().to_string();

    let missing = said("s3://warehouse/masters").await;
    assert!(missing.starts_with("s3://warehouse/masters: NoSuchBucket"), "{missing}");
    assert!(missing.ends_with("; create the bucket, or correct backup-dir"), "{missing}");
    server.next([BUSY, BUSY, BUSY]);
    assert_eq!(
        said("s3://shop/a").await,
        "s3://shop/a: SlowDown: Please reduce your request rate; check the S3 server's log"
    );
    server.next([BUSY, BUSY]);
    assert_eq!(server.bucket("s3://shop").list().await.unwrap(), [], "the third try counts");
    for (answer, advice) in [
        (
            "HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\n<Error><Code>AccessDenied</Code><Message>Request has expired</Message></Error>",
            "synchronize their clocks",
        ),
        ("HTTP/1.1 301 Moved\r\nContent-Length: 0\r\n\r\n", "set backup-region"),
        (
            "HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\nno",
            "check that backup-endpoint is the URL of an S3 server",
        ),
        ("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n<html></html>", "correct backup-endpoint"),
    ] {
        server.next([ConnectionFault::Answers(answer)]);
        let said = said("s3://shop/a").await;
        assert!(said.ends_with(advice), "{answer}: {said}");
    }
    for (text, advice) in [
        ("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=other", "correct AWS_SECRET_ACCESS_KEY"),
        ("AWS_ACCESS_KEY_ID=other\nAWS_SECRET_ACCESS_KEY=secret", "correct AWS_ACCESS_KEY_ID"),
    ] {
        fs::write(&keys, text).unwrap();
        let said = said("s3://shop/a").await;
        assert!(said.ends_with(advice), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_bucket_does_not_block_the_leader() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut server = TestS3Server::start().await;
    server.url = format!("http://{}", silent.local_addr().unwrap());
    let cluster = MasterTestCluster::start_with(1, |config| config.backup = Some(server.plan())).await;
    let asked = within_timeout("a question to the bucket", silent.accept()).await;
    cluster.apply(0, &replicated("web", 1)).await;
    cluster.stop().await;
    drop(asked);
}
