//! Backups: restoring a cluster from scratch with the commands in the manual, and scheduled backups on the leader.

use std::{
    fs,
    io::Cursor,
    path::{Path, PathBuf},
    process::Command,
};

use skein_common::{
    Revision,
    service::{PortPublishing, Route},
};
use skein_master::{
    backup::BackupPlan,
    backup::restore::{RestoreError, restore},
    config::MasterInvocation,
    server::{Master, MasterConfig, MasterHandle, joining::KeySource},
};
use skein_master_backup::Backup;
use skein_master_consensus::{
    raft::recover::{RecoverCause, recover},
    store::FatalHandler,
};
use skein_master_planner::testing::{publishing, replicated};
use skein_proto::v1::{
    self, Consistency, access_service_client::AccessServiceClient,
    backup_service_client::BackupServiceClient, join_service_client::JoinServiceClient,
    secret_service_client::SecretServiceClient, service_service_client::ServiceServiceClient,
    session_request,
};
use skein_security::{ClusterKey, ConnectionTrust};
use tempfile::TempDir;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use super::{
    agent::{ScriptedAgent, hello},
    harness::{MasterTestCluster, apply_request, reason, until, within_timeout},
};

/// A machine with one master of a secured cluster.
struct BackupTestHost {
    folder: TempDir,
}

impl BackupTestHost {
    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    async fn start(&self, create: bool) -> MasterHandle {
        self.start_with(create, KeySource { create, ..KeySource::default() }).await
    }

    async fn start_with(&self, create: bool, cluster_key: KeySource) -> MasterHandle {
        let mut config = MasterConfig::new("m1", self.path("data"));
        config.socket = Some(self.path("m1.sock"));
        config.cluster_key = cluster_key;
        let backups = self.path("backups");
        config.backup = backups.exists().then(|| BackupPlan::new(backups, "0 3 * * *").unwrap());
        config.fatal = FatalHandler::new(|reason| panic!("{reason}"));
        let bound = Master::bind(config).await.unwrap();
        let masters = vec![("m1".to_owned(), bound.cluster_address().to_string())];
        let masters = if create { masters } else { Vec::new() };
        let master = bound.with_initial_masters(masters).start().await.unwrap();
        until("a leader", async || {
            let leads = master.store().leadership().borrow().is_self;
            (leads && master.store().linearize().await.is_ok()).then_some(())
        })
        .await;
        master
    }

    /// Connects as root over this machine's Unix socket.
    fn root(&self) -> Channel {
        let socket = self.path("m1.sock");
        Endpoint::from_shared(format!("unix:{}", socket.display())).unwrap().connect_lazy()
    }

    /// Runs a command from the manual, with this machine's files and directories.
    async fn run(&self, command: &str) {
        let data = self.path("data").display().to_string();
        let words = command.split_whitespace().map(|word| match word {
            "/var/lib/skein/master" => data.clone(),
            "cluster.backup" | "cluster.key" => self.path(word).display().to_string(),
            word => word.to_owned(),
        });
        let words: Vec<String> = words.collect();
        if words[0] == "skein-master" {
            let MasterInvocation::Restore(options) = MasterInvocation::parse(&words).unwrap() else {
                panic!("{command}")
            };
            let restored = restore(&options).await.unwrap();
            assert!(restored.to_string().starts_with("m1 is now the only master"), "{restored}");
            assert!(restored.to_string().contains("skein recovery confirm"), "{restored}");
            return;
        }
        let mut skein = Command::new(skein_program());
        skein.arg("--master").arg(format!("unix:{}", self.path("m1.sock").display())).args(&words[1..]);
        skein.env_clear().current_dir(self.folder.path());
        let ended = tokio::task::spawn_blocking(move || skein.output()).await.unwrap();
        let ended = ended.expect("the program `skein`, which `make build` builds");
        assert!(ended.status.success(), "{command}: {}", String::from_utf8_lossy(&ended.stderr));
    }
}

/// `make test` builds it before the tests.
fn skein_program() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    test.parent().unwrap().with_file_name("skein")
}

/// The Skein commands in the shell blocks under a heading of a page of the manual.
fn commands(page: &str, heading: &str) -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page);
    let page = fs::read_to_string(page).unwrap();
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).expect(heading);
    let chapter = rest.split("\n## ").next().unwrap();
    let lines = chapter.lines().map(str::trim).filter(|line| line.starts_with("skein"));
    lines.map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_commands_restore_a_cluster_from_scratch() {
    let machine = BackupTestHost { folder: tempfile::tempdir().unwrap() };
    let master = machine.start(true).await;
    ServiceServiceClient::new(machine.root())
        .apply_service(apply_request(&replicated("web", 3)))
        .await
        .unwrap();
    let secret = v1::SetSecretRequest {
        name: "password".to_owned(),
        content: b"correct horse".as_slice().into(),
        ..Default::default()
    };
    let mut secrets = SecretServiceClient::new(machine.root());
    secrets.set_secret(secret.clone()).await.unwrap();
    let before = master.store().snapshot();

    let save = commands("operate/backup.md", "Take a backup manually");
    assert_eq!(save.len(), 2);
    for command in save {
        machine.run(&command).await;
    }
    fs::copy(machine.path("data/cluster.key"), machine.path("cluster.key")).unwrap();
    let content = fs::read(machine.path("cluster.backup")).unwrap();
    assert!(!content.windows(3).any(|part| part == b"web"), "it is not encrypted");

    let commands = commands("recover/restore-cluster.md", "Restore");
    assert_eq!(commands.len(), 1);
    let words = commands[0].replace("/var/lib/skein/master", machine.path("data").to_str().unwrap());
    let words = words.replace(" cluster.", &format!(" {}/cluster.", machine.folder.path().display()));
    let MasterInvocation::Restore(options) = MasterInvocation::parse(words.split(' ')).unwrap() else {
        panic!("{words}")
    };
    let refused = restore(&options).await.unwrap_err();
    assert!(matches!(refused, RestoreError::Running { .. }), "{refused}");

    master.halt().await;
    fs::remove_dir_all(machine.path("data")).unwrap();
    machine.run(&commands[0]).await;
    let master = machine.start(false).await;
    let after = master.store().snapshot();
    assert_eq!(after.cluster_id(), before.cluster_id());
    assert_eq!(after.service_by_name("web").unwrap().spec, before.service_by_name("web").unwrap().spec);
    assert!(after.revision() > Revision(1 << 32));
    let again = secrets.set_secret(secret).await.unwrap().into_inner();
    assert!(!again.changed, "the cluster key is another one");
    let first = master.store().status();
    assert!(after.recovery().is_some());
    let end = self::commands("recover/restore-cluster.md", "Finish the recovery");
    assert_eq!(end, ["skein recovery ls", "skein recovery finish"]);
    for command in end {
        machine.run(&command).await;
    }
    assert_eq!(master.store().snapshot().recovery(), None);
    master.halt().await;

    // Restoring the same backup again yields a higher term and revision, so agents accept the new master.
    machine.run(&commands[0]).await;
    let master = machine.start(false).await;
    let second = master.store().status();
    assert!(second.term > first.term && master.store().snapshot().revision().0 > first.last_log);
    let kept = fs::read_dir(machine.folder.path()).unwrap().filter_map(Result::ok);
    let kept = kept.filter(|one| one.file_name().to_string_lossy().starts_with("data.before-restore-"));
    assert_eq!(kept.count(), 1);
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_master_keeps_its_cluster_key() {
    let machine = BackupTestHost { folder: tempfile::tempdir().unwrap() };
    machine.start(true).await.halt().await;
    let key = ClusterKey::load(&machine.path("data/cluster.key")).unwrap();
    let recovered = recover(&machine.path("data"), RecoverCause::LostQuorum).await.unwrap();
    assert!(recovered.kept.join("cluster.key").exists());
    assert_eq!(ClusterKey::load(&machine.path("data/cluster.key")).unwrap(), key);
    assert!(machine.path("data/audit.jsonl").exists());
    let master = machine.start(false).await;
    assert_eq!(master.store().snapshot().recovery(), None, "its data is the newest");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_finishes_only_after_nodes_have_reported() {
    let machine = BackupTestHost { folder: tempfile::tempdir().unwrap() };
    let master = machine.start_with(true, KeySource::default()).await;
    let (agent, _) = ScriptedAgent::join(master.api_address(), hello(1)).await;
    let content = backup(machine.root(), Consistency::Linearizable).await.unwrap();
    fs::write(machine.path("cluster.backup"), content).unwrap();
    master.halt().await;
    drop(agent);
    let (file, folder) = (machine.path("cluster.backup"), machine.path("data"));
    let words = ["skein-master", "restore", file.to_str().unwrap(), "--data-dir", folder.to_str().unwrap()];
    let MasterInvocation::Restore(options) = MasterInvocation::parse(words).unwrap() else {
        panic!("{words:?}")
    };
    restore(&options).await.unwrap();
    let master = machine.start_with(false, KeySource::default()).await;
    let finish = async || {
        let request = v1::FinishRecoveryRequest { discard: true, ..Default::default() };
        BackupServiceClient::new(machine.root()).finish_recovery(request).await
    };
    let refused =
        until("the leader", async || finish().await.err().filter(|status| reason(status).1 != "NO_LEADER"))
            .await;
    assert_eq!(reason(&refused), (Code::Unavailable, "NODES_NOT_REPORTED".to_owned()));
    assert!(refused.message().contains("what these nodes are running: n1."), "{refused}");

    let agent = ScriptedAgent::connect(master.api_address(), hello(1)).await;
    assert!(finish().await.is_err(), "it has not told its assignments");
    agent.send(session_request::Message::Assigned(v1::AssignmentSet::default())).await;
    until("the end of the recovery", async || finish().await.ok()).await;
    assert_eq!(master.store().snapshot().recovery(), None);
    master.halt().await;
}

/// Takes a backup, stops the master, and restores the backup in its place.
async fn restore_in_place(machine: &BackupTestHost, master: MasterHandle) {
    let content = backup(machine.root(), Consistency::Linearizable).await.unwrap();
    fs::write(machine.path("cluster.backup"), content).unwrap();
    master.halt().await;
    machine.run("skein-master restore cluster.backup --data-dir /var/lib/skein/master").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_tokens_are_suspended_until_root_confirms_them() {
    let machine = BackupTestHost { folder: tempfile::tempdir().unwrap() };
    let master = machine.start(true).await;
    machine.run("skein user add ann --role admin").await;
    let create = async |kind: v1::TokenKind, user: &str| {
        let request =
            v1::CreateTokenRequest { kind: kind.into(), user: user.to_owned(), ..Default::default() };
        AccessServiceClient::new(machine.root()).create_token(request).await.unwrap().into_inner().token
    };
    let old = create(v1::TokenKind::Api, "ann").await;
    let (login, join) = (create(v1::TokenKind::Login, "ann").await, create(v1::TokenKind::Master, "").await);
    restore_in_place(&machine, master).await;
    let master = machine.start(false).await;
    machine.run("skein recovery finish").await;

    let pin = ClusterKey::load(&machine.path("data/cluster.key")).unwrap().pin();
    let endpoint = Endpoint::from_shared(format!("http://{}", master.api_address())).unwrap();
    let channel = ConnectionTrust::cluster(pin).unwrap().connect_lazy(&endpoint);
    let confirm = async |token: &str| {
        let mut request = tonic::Request::new(v1::ConfirmTokensRequest {});
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        BackupServiceClient::new(channel.clone()).confirm_tokens(request).await.unwrap_err()
    };
    let join = v1::JoinMasterRequest { token: join, name: "m2".to_owned() };
    for refused in [
        confirm(&old).await,
        AccessServiceClient::new(channel.clone()).login(v1::LoginRequest { token: login }).await.unwrap_err(),
        JoinServiceClient::new(channel.clone()).join_master(join).await.unwrap_err(),
    ] {
        assert!(refused.message().contains("the token is suspended"), "{refused}");
    }
    let new = create(v1::TokenKind::Api, "ann").await;
    assert_eq!(reason(&confirm(&new).await).1, "PERMISSION_DENIED", "a new token is valid, but is not root");
    machine.run("skein recovery confirm").await;
    assert_eq!(reason(&confirm(&old).await).1, "PERMISSION_DENIED", "the old token is valid again");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_reopens_a_route_only_on_request() {
    let machine = BackupTestHost { folder: tempfile::tempdir().unwrap() };
    let master = machine.start_with(true, KeySource::default()).await;
    let (agent, _) = ScriptedAgent::join(master.api_address(), hello(1)).await;
    let mut web = publishing(replicated("web", 1), 80, PortPublishing::Ingress { port: None });
    web.routes.push(Route::new("shop.example", "/", 80));
    ServiceServiceClient::new(machine.root()).apply_service(apply_request(&web)).await.unwrap();
    restore_in_place(&machine, master).await;
    drop(agent);
    let master = machine.start_with(false, KeySource::default()).await;
    let finish = async |reopen| {
        let request = v1::FinishRecoveryRequest { discard: true, reopen, resume_backups: false };
        BackupServiceClient::new(machine.root()).finish_recovery(request).await
    };
    until("the leader", async || finish(false).await.err().filter(|one| reason(one).1 != "NO_LEADER")).await;

    let agent = ScriptedAgent::connect(master.api_address(), hello(1)).await;
    let served = Some(v1::EndpointsUpdate::default());
    agent.send(session_request::Message::Assigned(v1::AssignmentSet { served, ..Default::default() })).await;
    let refused = until("the agent's routes", async || {
        finish(false).await.err().filter(|status| status.code() == Code::FailedPrecondition)
    })
    .await;
    assert!(refused.message().contains("no longer serve route shop.example/ on port 80"), "{refused}");
    finish(true).await.unwrap();
    assert_eq!(master.store().snapshot().recovery(), None);
    master.halt().await;
}

async fn backup(channel: Channel, consistency: Consistency) -> Result<Vec<u8>, tonic::Status> {
    let request = v1::SaveBackupRequest { consistency: consistency.into() };
    let mut parts = BackupServiceClient::new(channel).save_backup(request).await?.into_inner();
    let mut content = Vec::new();
    while let Some(part) = parts.message().await? {
        content.extend_from_slice(&part.content);
    }
    Ok(content)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_master_takes_local_backups_of_the_formed_cluster() {
    let cluster = MasterTestCluster::start_with(3, |config| {
        let plan = BackupPlan::new(config.data_dir.join("backups"), "0 3 * * *").unwrap();
        config.backup = Some(BackupPlan { is_local: true, ..plan });
    })
    .await;
    for index in 0..3 {
        let mut client = BackupServiceClient::new(cluster.channel(index));
        let request = v1::ListBackupsRequest { consistency: Consistency::Stale.into() };
        let listed =
            until("a backup", async || client.list_backups(request).await.ok()?.into_inner().backups.pop())
                .await;
        let file = fs::File::open(cluster.master(index).store().data_dir().join("backups").join(listed.file))
            .unwrap();
        assert!(Backup::open(file).unwrap().state(None).unwrap().cluster_id().is_some());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_takes_scheduled_backups_and_stale_backup_needs_no_quorum() {
    let folder = tempfile::tempdir().unwrap();
    let plan = BackupPlan::new(folder.path().join("backups"), "0 3 * * *").unwrap();
    let mut cluster = MasterTestCluster::start_with(3, |config| config.backup = Some(plan.clone())).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let mut asked = BackupServiceClient::new(cluster.channel(follower));
    let listed = until("a first backup", async || {
        let answer = asked.list_backups(v1::ListBackupsRequest::default()).await.ok()?.into_inner();
        (!answer.backups.is_empty()).then_some(answer)
    })
    .await;
    let name = cluster.master(leader).name();
    assert_eq!((listed.master.as_str(), listed.problem.as_str()), (name, ""));
    assert_eq!((listed.backups.len(), listed.backups[0].scheduled), (1, true));
    let file = fs::File::open(folder.path().join("backups").join(&listed.backups[0].file)).unwrap();
    let cluster_id = cluster.master(leader).store().snapshot().cluster_id();
    assert_eq!(Backup::open(file).unwrap().state(None).unwrap().cluster_id(), cluster_id);

    cluster.apply(leader, &replicated("web", 1)).await;
    let newest =
        within_timeout("a backup", backup(cluster.channel(follower), Consistency::Linearizable)).await;
    let state = Backup::open(Cursor::new(newest.unwrap())).unwrap().state(None).unwrap();
    assert!(state.service_by_name("web").is_some());

    for index in (0..3).filter(|index| *index != follower) {
        cluster.halt(index).await;
    }
    let refused = backup(cluster.channel(follower), Consistency::Linearizable).await.unwrap_err();
    assert_eq!(reason(&refused), (Code::Unavailable, "NO_LEADER".to_owned()));
    let alone = backup(cluster.channel(follower), Consistency::Stale).await.unwrap();
    let state = Backup::open(Cursor::new(alone)).unwrap().state(None).unwrap();
    assert!(state.service_by_name("web").is_some());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_master_lists_only_its_own_backups_and_takes_none_during_the_recovery() {
    let machine = BackupTestHost { folder: tempfile::tempdir().unwrap() };
    let master = machine.start(true).await;
    fs::write(
        machine.path("cluster.backup"),
        backup(machine.root(), Consistency::Linearizable).await.unwrap(),
    )
    .unwrap();
    master.halt().await;

    // The reader of the summary has exited, as with `| head`.
    let (_, closed_pipe) = std::io::pipe().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_skein-master"));
    command
        .env_clear()
        .arg("restore")
        .arg(machine.path("cluster.backup"))
        .arg("--data-dir")
        .arg(machine.path("data"));
    let output = command.stdout(closed_pipe).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    fs::create_dir(machine.path("backups")).unwrap();
    let foreign = skein_master_backup::Header {
        cluster: Some(skein_common::ClusterId::from_random(7)),
        ..Default::default()
    };
    let file = fs::File::create(machine.path("backups/foreign.backup")).unwrap();
    skein_master_backup::file::write(file, &foreign, None, &Default::default()).unwrap();

    let master = machine.start(false).await;
    let during_recovery = master.store().snapshot().revision();
    machine.run("skein recovery finish").await;
    let mut client = BackupServiceClient::new(machine.root());
    let listed = until("a tested backup", async || {
        let response = client.list_backups(v1::ListBackupsRequest::default()).await.ok()?.into_inner();
        (response.restore_test.is_some() && !response.backups.is_empty()).then_some(response.backups)
    })
    .await;
    assert!(matches!(&listed[..], [only] if only.revision > during_recovery.0), "{listed:?}");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_write_failure_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("file"), "").unwrap();
    let plan = BackupPlan::new(folder.path().join("file/backups"), "0 3 * * *").unwrap();
    let cluster = MasterTestCluster::start_with(1, |config| config.backup = Some(plan.clone())).await;
    let problem = until("the reason", async || {
        let mut client = BackupServiceClient::new(cluster.channel(0));
        let answer = client.list_backups(v1::ListBackupsRequest::default()).await.ok()?.into_inner();
        Some(answer.problem).filter(|problem| problem.starts_with("cannot write"))
    })
    .await;
    assert!(problem.contains("Not a directory"), "{problem}");
    cluster.stop().await;
}
