//! Backups and copies of volumes: scripted agents save and restore, while the leader stops, moves and starts replicas.

mod names;
mod operations;
mod tasks;

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use skein_common::{
    Timestamp,
    instance::{
        DesiredState, InstancePhase, InstanceReport, ReportedStatus, Slot, assignment::AssignmentContent,
    },
    service::{BackupMethod, BackupPolicy, Mount, MountKind, MountOptions, NodeLossRestore, ServiceSpec},
};
use skein_master::server::{Master, MasterConfig, MasterHandle};
use skein_master_planner::{liveness::LivenessConfig, testing::replicated};
use skein_master_state::{
    Command, CommandKind, FeatureLevel,
    command::{Actor, RecoveryCommand},
};
use skein_proto::v1::{
    self, cluster_service_client::ClusterServiceClient, copy_volume_response::News as CopyNews,
    create_volume_backup_response::News as BackupNews, restore_volume_backup_response::News as RestoreNews,
    secret_service_client::SecretServiceClient, service_service_client::ServiceServiceClient,
    session_response::Message, volume_service_client::VolumeServiceClient, volume_task::Task,
};
use skein_security::ClusterKey;
use tempfile::TempDir;
use tokio::{
    sync::{RwLock, mpsc},
    task::JoinHandle,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use super::{
    agent::{ScriptedAgent, client, hello, report},
    harness::{apply_request, reason, restartable, until, within_timeout},
};

/// What all agents share: the repository, and the tasks that they were given.
#[derive(Default)]
struct FakeBackupRepository {
    backups: Vec<v1::VolumeBackup>,
    /// Each with the name of its node.
    tasks: Vec<(String, v1::VolumeTask)>,
    /// Nodes whose volume `data` was deleted.
    removed: Vec<String>,
    /// A kind of task that fails, and the error.
    problem: Option<(&'static str, &'static str)>,
    /// The failing task modifies volumes before it fails.
    changes: bool,
    /// Tasks that save a copy or restore a backup block while a test holds the write lock.
    copying: Arc<RwLock<()>>,
}

type SharedFakeRepository = Arc<Mutex<FakeBackupRepository>>;

/// One master with a cluster key, which still accepts agents and callers without TLS.
async fn start() -> (MasterHandle, TempDir) {
    start_with(LivenessConfig::default()).await
}

async fn start_with(liveness: LivenessConfig) -> (MasterHandle, TempDir) {
    let (master, folder, _) = start_at(liveness, FeatureLevel::NEWEST).await;
    (master, folder)
}

async fn start_at(liveness: LivenessConfig, level: FeatureLevel) -> (MasterHandle, TempDir, MasterConfig) {
    let folder = tempfile::tempdir().unwrap();
    let mut config = MasterConfig { liveness, ..restartable("m1", folder.path()) };
    config.version.level = level;
    let bound = Master::bind(config.clone()).await.unwrap();
    let masters = vec![("m1".to_owned(), bound.cluster_address().to_string())];
    let master = bound.with_initial_masters(masters).start().await.unwrap();
    until("a cluster", async || master.store().snapshot().cluster_id()).await;
    master.halt().await;
    ClusterKey::generate().save(&folder.path().join("cluster.key")).unwrap();
    let master = Master::start(config.clone()).await.unwrap();
    until("a leader", async || master.store().linearize().await.ok()).await;
    (master, folder, config)
}

fn channel(master: &MasterHandle) -> Channel {
    Endpoint::from_shared(format!("http://{}", master.api_address())).unwrap().connect_lazy()
}

/// Connects the agent of node `n<number>`, which executes assignments and tasks until it is aborted or the test ends.
async fn agent(master: &MasterHandle, number: u64, repository: &SharedFakeRepository) -> JoinHandle<()> {
    let (address, repository) = (master.api_address(), repository.clone());
    let (mut agent, _) = ScriptedAgent::join(address, hello(number)).await;
    let name = agent.hello.description.name.clone();
    tokio::spawn(async move {
        let mut beat = tokio::time::interval(Duration::from_millis(300));
        loop {
            let message = tokio::select! {
                message = agent.next() => message,
                _ = beat.tick() => {
                    agent.beat().await;
                    continue;
                }
            };
            match message {
                Ok(Message::StartVolumeTask(start)) => {
                    tokio::spawn(serve(address, start.stream_id, name.clone(), repository.clone()));
                }
                Ok(message) => complete_assignments(&mut agent, message).await,
                Err(_) => return,
            }
        }
    })
}

/// Reports assignments as completed.
pub async fn complete_assignments(agent: &mut ScriptedAgent, message: Message) {
    let Some(update) = agent.take(message) else { return };
    let assigned = match update.content {
        AssignmentContent::Full(all) => all,
        AssignmentContent::Delta { upserts, .. } => upserts,
    };
    let reports: Vec<_> = assigned
        .iter()
        .map(|one| match one.desired {
            DesiredState::Run => report(one.instance, 1, InstancePhase::Ready),
            DesiredState::Stop => report(one.instance, 1, InstancePhase::Stopped),
            DesiredState::Remove => InstanceReport { instance: one.instance, news: ReportedStatus::Gone },
        })
        .collect();
    agent.report(&reports).await;
}

/// Runs one task.
async fn serve(address: SocketAddr, stream_id: String, node: String, repository: SharedFakeRepository) {
    let (said, queue) = mpsc::channel(4);
    said.send(v1::ServeVolumeTaskRequest { stream_id, ..Default::default() }).await.unwrap();
    let call = client(address).await.serve_volume_task(ReceiverStream::new(queue)).await;
    let mut orders = call.unwrap().into_inner();
    let task = orders.message().await.unwrap().unwrap().task.unwrap();
    let progress = v1::VolumeProgress { done_bytes: 512, total_bytes: 1024, ..Default::default() };
    said.send(v1::ServeVolumeTaskRequest { progress: Some(progress), ..Default::default() }).await.unwrap();
    if ["save copy", "restore"].contains(&kind(&task)) {
        let copying = repository.lock().unwrap().copying.clone();
        drop(copying.read().await);
    }
    if let Some(Task::ReceiveVolumes(_)) = task.task {
        let copying = repository.lock().unwrap().copying.clone();
        drop(copying.read().await);
        said.send(v1::ServeVolumeTaskRequest { caught_up: true, ..Default::default() }).await.unwrap();
    }
    let answer = repository.lock().unwrap().carry_out(&node, task);
    // The master may have stopped. Otherwise it closes the call when it receives the response.
    let _ = said.send(answer).await;
    while let Ok(Some(_)) = orders.message().await {}
}

impl FakeBackupRepository {
    fn carry_out(&mut self, node: &str, task: v1::VolumeTask) -> v1::ServeVolumeTaskRequest {
        // Every deployment surveys the nodes.
        self.tasks.extend((kind(&task) != "survey").then(|| (node.to_owned(), task.clone())));
        if let Some((_, error)) = self.problem.filter(|(failing, _)| *failing == kind(&task)) {
            let (error, unchanged) = (error.to_owned(), !self.changes);
            return v1::ServeVolumeTaskRequest { error, unchanged, ..Default::default() };
        }
        let mut result = v1::VolumeTaskResult::default();
        match task.task.unwrap() {
            Task::Verify(_) => result.backups.clone_from(&self.backups),
            Task::BackUp(v1::BackUpVolumes { service, slot, volumes, .. }) => {
                let number = self.backups.len() + 1;
                let backup = v1::VolumeBackup {
                    id: format!("{number:064x}"),
                    created_at: Some(SystemTime::now().into()),
                    service,
                    slot,
                    node: node.to_owned(),
                    volumes,
                    size_bytes: 1024,
                    ..Default::default()
                };
                self.backups.insert(0, backup.clone());
                result.backups.push(backup);
            }
            Task::ListBackups(v1::ListVolumeBackups { service, slot }) => {
                let fits = |backup: &&v1::VolumeBackup| {
                    (service.is_empty() || backup.service == service)
                        && slot.is_none_or(|slot| backup.slot == slot)
                };
                result.backups = self.backups.iter().filter(fits).cloned().collect();
            }
            Task::Restore(v1::RestoreVolumes { volumes, .. }) => {
                result.moved_aside = volumes.iter().map(|name| format!("{name}.before")).collect();
            }
            Task::ListVolumes(_) if self.removed.iter().any(|removed| removed == node) => {}
            Task::ListVolumes(v1::ListNodeVolumes { name, .. }) if !["", "data"].contains(&name.as_str()) => {
            }
            Task::ListVolumes(_) => {
                let volume = v1::NodeVolume { name: "data".to_owned(), ..Default::default() };
                result.volumes.push(volume);
            }
            Task::RemoveVolume(_) => self.removed.push(node.to_owned()),
            Task::SaveCopy(_) => {
                let id = "c0ffee".to_owned();
                result.backups.push(v1::VolumeBackup { id, size_bytes: 1024, ..Default::default() });
            }
            Task::Open(_)
            | Task::Prune(_)
            | Task::RestoreCopy(_)
            | Task::DeleteCopy(_)
            | Task::Survey(_)
            | Task::CheckSpace(_)
            | Task::Upload(_)
            | Task::SendVolumes(_)
            | Task::ReceiveVolumes(_) => {}
        }
        v1::ServeVolumeTaskRequest { result: Some(result), ..Default::default() }
    }

    /// The kinds of tasks so far, with their nodes.
    fn kinds(&self) -> Vec<String> {
        self.tasks.iter().map(|(node, task)| format!("{} {node}", kind(task))).collect()
    }
}

fn kind(task: &v1::VolumeTask) -> &'static str {
    match task.task.as_ref().unwrap() {
        Task::Open(_) => "open",
        Task::Verify(_) => "verify",
        Task::Upload(_) => "upload",
        Task::Survey(_) | Task::CheckSpace(_) => "survey",
        Task::BackUp(_) => "backup",
        Task::Restore(_) => "restore",
        Task::ListBackups(_) => "list",
        Task::Prune(_) => "prune",
        Task::ListVolumes(_) => "volumes",
        Task::RemoveVolume(_) => "remove",
        Task::SaveCopy(_) => "save copy",
        Task::RestoreCopy(_) => "restore copy",
        Task::DeleteCopy(_) => "delete copy",
        Task::SendVolumes(_) | Task::ReceiveVolumes(_) => "move",
    }
}

fn db(backup: Option<BackupPolicy>) -> ServiceSpec {
    let mut spec = ServiceSpec { backup: backup.map(Box::new), ..replicated("db", 1) };
    spec.container.mounts.push(Mount {
        kind: MountKind::Volume,
        source: "data".to_owned(),
        target: "/data".to_owned(),
        read_only: false,
        options: MountOptions::default(),
    });
    spec
}

async fn set_location(channel: &Channel) {
    let backups = v1::VolumeBackupConfig { location: "/backup".to_owned(), ..Default::default() };
    let config = v1::ClusterConfig { volume_backups: Some(backups), ..Default::default() };
    let request = v1::UpdateClusterConfigRequest { config: Some(config), ..Default::default() };
    ClusterServiceClient::new(channel.clone()).update_cluster_config(request).await.unwrap();
}

async fn set_password(channel: &Channel) {
    let secret = v1::SetSecretRequest {
        name: "volume-backup-password".to_owned(),
        content: b"correct horse\n".as_slice().into(),
        ..Default::default()
    };
    SecretServiceClient::new(channel.clone()).set_secret(secret).await.unwrap();
}

/// The node on which the only replica of `db` is ready.
async fn ready(master: &MasterHandle) -> String {
    until("a ready replica", async || {
        let state = master.store().snapshot();
        let service = state.service_by_name("db")?.id;
        let node = state.instances_of(service).find(|one| one.is_live() && one.is_ready())?.node?;
        Some(state.node_name(node))
    })
    .await
}

async fn back_up(volumes: &mut VolumeServiceClient<Channel>) -> Result<Vec<BackupNews>, tonic::Status> {
    let request = v1::CreateVolumeBackupRequest { target: "db".to_owned(), fresh_start: false };
    let mut answers = volumes.create_volume_backup(request).await?.into_inner();
    let mut news = Vec::new();
    while let Some(answer) = within_timeout("news of a backup", answers.message()).await? {
        assert_eq!(answer.replica, "db.1");
        news.extend(answer.news);
    }
    Ok(news)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_is_backed_up_and_restored_on_another_node() {
    let (master, _folder) = start().await;
    let (repository, channel) = (SharedFakeRepository::default(), channel(&master));
    agent(&master, 1, &repository).await;
    agent(&master, 2, &repository).await;
    ServiceServiceClient::new(channel.clone()).apply_service(apply_request(&db(None))).await.unwrap();
    let home = ready(&master).await;
    let mut volumes = VolumeServiceClient::new(channel.clone());

    // Each error reports what is missing.
    for next in
        ["skein cluster config --set volume_backups.location", "skein secret set volume-backup-password"]
    {
        let refused = back_up(&mut volumes).await.unwrap_err();
        assert_eq!(reason(&refused), (Code::FailedPrecondition, "NO_REPOSITORY".to_owned()));
        assert!(refused.message().contains(next), "{refused}");
        set_location(&channel).await;
    }
    set_password(&channel).await;
    assert!(repository.lock().unwrap().tasks.is_empty());

    let news = back_up(&mut volumes).await.unwrap();
    let [BackupNews::Progress(progress), BackupNews::Backup(backup)] = news.as_slice() else {
        panic!("{news:?}")
    };
    assert_eq!((progress.done_bytes, backup.volumes.as_slice()), (512, &["data".to_owned()][..]));
    let (node, task) = repository.lock().unwrap().tasks[0].clone();
    let expected = v1::VolumeRepository {
        location: "/backup".to_owned(),
        password: "correct horse".to_owned(),
        ..Default::default()
    };
    assert_eq!((node, task.repository), (home.clone(), Some(expected)));
    let listed = volumes.list_volumes(v1::ListVolumesRequest::default()).await.unwrap().into_inner();
    let listed: Vec<_> = listed.volumes.iter().map(|one| (&one.node, one.last_backup_at.is_some())).collect();
    let other = if home == "n1" { "n2" } else { "n1" }.to_owned();
    assert!(listed.contains(&(&home, true)) && listed.contains(&(&other, false)), "{listed:?}");
    let remove = v1::RemoveVolumeRequest { node: home.clone(), name: "data".into(), ..Default::default() };
    let refused = volumes.remove_volume(remove.clone()).await.unwrap_err();
    assert!(refused.message().contains("holds data for db.1"), "{refused}");

    let moved_aside = vec!["data.before".to_owned()];
    let restored =
        RestoreNews::Restored(v1::VolumesRestored { node: other.clone(), moved_aside, notes: Vec::new() });
    assert_eq!(restore(&mut volumes, &other).await.unwrap().last(), Some(&restored));
    assert_eq!(ready(&master).await, other);

    // The replica may use its previous node again when its old volume is gone.
    let former = || {
        let state = master.store().snapshot();
        let service = state.service_by_name("db").unwrap().id;
        let nodes = state.volumes().former_copies(service, Slot::Number(1)).into_iter();
        nodes.map(|node| state.node_name(node)).collect::<Vec<_>>()
    };
    assert_eq!(former(), std::slice::from_ref(&home));
    volumes.remove_volume(remove).await.unwrap();
    assert_eq!(former(), Vec::<String>::new());

    // After a failed restore the replica restarts, unless its volumes were modified. In that case a user must decide.
    repository.lock().unwrap().problem = Some(("restore", "disk full"));
    let refused = restore(&mut volumes, "").await.unwrap_err();
    assert_eq!(refused.message(), format!("{other}: disk full"));
    assert_eq!(ready(&master).await, other);
    repository.lock().unwrap().changes = true;
    restore(&mut volumes, "").await.unwrap_err();
    until("the reason", async || {
        let state = master.store().snapshot();
        let service = state.service_by_name("db")?.id;
        state.instances_of(service).find(|one| one.explanation.contains("disk full; run skein")).map(drop)
    })
    .await;
    let release = v1::ReleaseVolumesRequest { replica: "db.1".to_owned() };
    volumes.release_volumes(release).await.unwrap();
    assert_eq!(ready(&master).await, other);

    // During a recovery, the restore would wait forever for the instance to stop.
    let open = CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: Timestamp::from_unix_ms(1) });
    master.store().propose(Command::by(Actor::User, open)).await.unwrap().outcome.unwrap();
    let refused = restore(&mut volumes, "").await.unwrap_err();
    assert!(refused.message().contains(&format!("skein node rm {other} --force")), "{refused}");
    master.halt().await;
}

async fn restore(
    volumes: &mut VolumeServiceClient<Channel>,
    node: &str,
) -> Result<Vec<RestoreNews>, tonic::Status> {
    let (replica, node) = ("db.1".to_owned(), node.to_owned());
    let request = v1::RestoreVolumeBackupRequest { replica, node, ..Default::default() };
    let mut answers = volumes.restore_volume_backup(request).await?.into_inner();
    let mut news = Vec::new();
    while let Some(answer) = within_timeout("news of a restore", answers.message()).await? {
        news.extend(answer.news);
    }
    Ok(news)
}

/// A copy of the volume `data` of n1.
fn copy_request(to_node: &str, new_name: &str) -> v1::CopyVolumeRequest {
    let (node, name) = ("n1".to_owned(), "data".to_owned());
    let (to_node, new_name) = (to_node.to_owned(), new_name.to_owned());
    v1::CopyVolumeRequest { node, name, to_node, new_name, while_used: true }
}

async fn copy(
    volumes: &mut VolumeServiceClient<Channel>,
    to_node: &str,
    new_name: &str,
) -> Result<Vec<CopyNews>, tonic::Status> {
    let mut answers = volumes.copy_volume(copy_request(to_node, new_name)).await?.into_inner();
    let mut news = Vec::new();
    while let Some(answer) = within_timeout("news of a copy", answers.message()).await? {
        news.extend(answer.news);
    }
    Ok(news)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volume_copy_cleans_up_the_repository() {
    let (master, _folder) = start().await;
    let (repository, channel) = (SharedFakeRepository::default(), channel(&master));
    agent(&master, 1, &repository).await;
    agent(&master, 2, &repository).await;
    let mut volumes = VolumeServiceClient::new(channel.clone());
    let refused = copy(&mut volumes, "n2", "new").await.unwrap_err();
    assert_eq!(reason(&refused), (Code::FailedPrecondition, "NO_REPOSITORY".to_owned()));
    assert!(refused.message().contains("skein cluster config --set volume_backups.location"), "{refused}");
    set_location(&channel).await;
    set_password(&channel).await;

    let refused = copy(&mut volumes, "n2", "../new").await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    let refused = copy(&mut volumes, "n2", "data").await.unwrap_err();
    assert_eq!(reason(&refused), (Code::AlreadyExists, "ALREADY_EXISTS".to_owned()));
    assert!(refused.message().ends_with("skein volume rm data --node n2"), "{refused}");
    assert_eq!(std::mem::take(&mut repository.lock().unwrap().tasks).len(), 1, "nothing was saved");

    let news = copy(&mut volumes, "n2", "new").await.unwrap();
    let [CopyNews::Saved(_), CopyNews::Written(_), CopyNews::Copied(copied)] = news.as_slice() else {
        panic!("{news:?}")
    };
    let volume = copied.volume.clone().unwrap();
    assert_eq!(
        (volume.name, volume.node, volume.size_bytes),
        ("new".to_owned(), "n2".to_owned(), Some(1024))
    );
    let kinds = || repository.lock().unwrap().kinds();
    let copied = ["volumes n2", "open n1", "save copy n1", "restore copy n2", "delete copy n2", "prune n2"];
    until("the end of the work", async || (kinds() == copied).then_some(())).await;
    let saved = v1::SaveVolumeCopy { volume: "data".to_owned(), while_used: true };
    let written = v1::RestoreVolumeCopy {
        backup_id: "c0ffee".to_owned(),
        source: "data".to_owned(),
        volume: "new".to_owned(),
    };
    let tasks = std::mem::take(&mut repository.lock().unwrap().tasks);
    let tasks: Vec<_> = tasks.into_iter().filter_map(|(_, task)| task.task).collect();
    assert_eq!(tasks[2..4], [Task::SaveCopy(saved), Task::RestoreCopy(written)]);

    // The copy is also deleted after a failure, and when the caller disconnects.
    repository.lock().unwrap().problem = Some(("restore copy", "disk full"));
    let refused = copy(&mut volumes, "", "new").await.unwrap_err();
    assert_eq!(refused.message(), "n1: disk full");
    assert_eq!(kinds(), ["volumes n1", "open n1", "save copy n1", "restore copy n1", "delete copy n1"]);
    repository.lock().unwrap().problem = Some(("delete copy", "no route"));
    let news = copy(&mut volumes, "n2", "new").await.unwrap();
    let left = matches!(news.last(), Some(CopyNews::Copied(copied)) if copied.not_deleted == "n2: no route");
    assert!(left, "{news:?}");
    assert_eq!(kinds()[9..], ["delete copy n2"]);
    repository.lock().unwrap().problem = None;
    drop(volumes.copy_volume(copy_request("", "new")).await.unwrap());
    until("the end of the copy", async || (kinds().len() == 15).then_some(())).await;
    assert_eq!(kinds()[14], "delete copy n1");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_queued_while_a_copy_reads_the_volume() {
    let (master, _folder) = start().await;
    let (repository, channel) = (SharedFakeRepository::default(), channel(&master));
    agent(&master, 1, &repository).await;
    set_location(&channel).await;
    set_password(&channel).await;
    ServiceServiceClient::new(channel.clone()).apply_service(apply_request(&db(None))).await.unwrap();
    ready(&master).await;
    let mut volumes = VolumeServiceClient::new(channel.clone());
    let copying = repository.lock().unwrap().copying.clone();
    let copying = copying.write_owned().await;
    let mut copy = volumes.copy_volume(copy_request("", "new")).await.unwrap().into_inner();
    let mut next =
        async || within_timeout("news of a copy", copy.message()).await.unwrap().unwrap().news.unwrap();
    assert!(matches!(next().await, CopyNews::Saved(_)));
    let backup = tokio::spawn(async move { back_up(&mut volumes).await });
    assert!(tasks::task_in(&master, "queued").await.message.starts_with("waiting for task"));
    drop(copying);
    while !matches!(next().await, CopyNews::Copied(_)) {}
    let news = backup.await.unwrap().unwrap();
    assert!(matches!(news.last(), Some(BackupNews::Backup(_))), "{news:?}");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_stop_backup_stops_and_restarts_the_replica() {
    let (master, _folder) = start().await;
    let (repository, channel) = (SharedFakeRepository::default(), channel(&master));
    set_location(&channel).await;
    set_password(&channel).await;
    agent(&master, 1, &repository).await;
    let policy =
        BackupPolicy { cron: "@daily".to_owned(), method: BackupMethod::Stop, ..BackupPolicy::default() };
    ServiceServiceClient::new(channel.clone()).apply_service(apply_request(&db(Some(policy)))).await.unwrap();
    let known = || {
        let state = master.store().snapshot();
        let service = state.service_by_name("db").unwrap().id;
        (state.volumes().backups_of(service, Slot::Number(1)), state.instances_of(service).count())
    };
    until("a backup", async || known().0.last).await;
    until("the end of the work", async || {
        (repository.lock().unwrap().kinds() == ["open n1", "list n1", "backup n1", "prune n1"]).then_some(())
    })
    .await;
    assert_eq!(ready(&master).await, "n1");
    let (backups, instances) = known();
    assert!(backups.failure.is_none() && backups.hold().is_none(), "{backups:?}");
    assert_eq!(instances, 2, "the one that was stopped, and the one that runs now");

    repository.lock().unwrap().problem = Some(("backup", "disk full"));
    let news = back_up(&mut VolumeServiceClient::new(channel.clone())).await.unwrap();
    assert_eq!(news.last(), Some(&BackupNews::Error("n1: disk full".to_owned())));
    let failure = known().0.failure.unwrap();
    assert_eq!((failure.count, failure.reason.as_str()), (1, "n1: disk full"));
    assert_eq!(ready(&master).await, "n1", "it runs again after a failure, too");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_backup_is_restored_after_node_loss() {
    lose_a_node(BackupMethod::Copy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dump_backup_is_restored_after_node_loss() {
    let words = |text: &str| vec![text.to_owned()];
    lose_a_node(BackupMethod::Dump { dump: words("dump"), load: words("load") }).await;
}

async fn lose_a_node(method: BackupMethod) {
    let (down_after, grace) = (Duration::from_secs(2), Duration::from_secs(2));
    let heartbeat = Duration::from_millis(500);
    let (master, _folder) =
        start_with(LivenessConfig { heartbeat, down_after, grace, ..LivenessConfig::default() }).await;
    let (repository, channel) = (SharedFakeRepository::default(), channel(&master));
    set_location(&channel).await;
    set_password(&channel).await;
    let agents = [agent(&master, 1, &repository).await, agent(&master, 2, &repository).await];
    let on_node_loss = Some(NodeLossRestore { after: Duration::ZERO, max_age: None });
    let policy = BackupPolicy { cron: "@daily".to_owned(), on_node_loss, method, ..BackupPolicy::default() };
    ServiceServiceClient::new(channel.clone()).apply_service(apply_request(&db(Some(policy)))).await.unwrap();
    let state = || master.store().snapshot();
    until("a backup", async || {
        let service = state().service_by_name("db")?.id;
        state().volumes().backups_of(service, Slot::Number(1)).last
    })
    .await;
    let is_consistent = |(_, one): &(_, v1::VolumeTask)| matches!(&one.task, Some(Task::BackUp(task)) if task.consistency.is_some());
    assert!(repository.lock().unwrap().tasks.iter().any(is_consistent), "its schedule keeps the pause");
    let home = ready(&master).await;
    let (lost, other) = if home == "n1" { (0, "n2") } else { (1, "n1") };
    agents[lost].abort();
    until("the replica on the other node", async || (ready(&master).await == other).then_some(())).await;
    until("its data", async || {
        let service = state().service_by_name("db")?.id;
        let lacks_data = state().volumes().backups_of(service, Slot::Number(1)).lacks_data();
        let is_restored = repository.lock().unwrap().kinds().contains(&format!("restore {other}"));
        (is_restored && !lacks_data).then_some(())
    })
    .await;
    let told = state().events().any(|event| {
        event.message
            == format!("db.1 is failing over to {other} from its latest backup, because {home} is lost")
    });
    assert!(told, "no event says so");
    master.halt().await;
}
