//! Runs volume tasks for a master: backup, restore, copy, move and list. Each task has its own connection.
//!
//! Invariant: if the stream closes before the task finishes, the task is cancelled: its process is killed, paused
//! containers are resumed, and no existing volume content is lost.
//!
//! See `agent/volumes` for the backup repository. The masters handle schedules.

mod backup;
mod container_command;
mod copy;
mod directories;
mod home_volumes;
mod journal;
mod load;
mod missing_path;
mod moves;
mod on_drop;
mod open;
mod pause;
mod point;
mod process;
mod queue;
mod relay;
mod replicated_volumes;
mod restore;
mod sizes;
mod staging;
mod survey;
mod upload;
mod volumes;

use std::{collections::HashMap, path::PathBuf, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use skein_common::{NodeId, Timestamp, cluster::VolumeBackupConfig};
use skein_proto::{
    convert::{duration_to_wire, timestamp_from_wire, timestamp_to_wire},
    v1::{self, agent_service_client::AgentServiceClient, volume_task::Task},
};
use skein_volumes_protocol::{
    Backup, BackupRetentionRules, BackupScope, RepositoryConfig, RepositoryOperation, TransferProgress,
    relay::RelayAccess,
};
use tokio::{
    sync::{OnceCell, mpsc, watch},
    task::JoinError,
    time::{self, Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{Streaming, transport::Channel};

pub(crate) use self::journal::complete_interrupted_restore;
pub use self::staging::thaw_abandoned;
use self::{journal::RestoreJournal, pause::PausedContainers, queue::TaskQueues, relay::FileRelay};
use crate::{
    connection::{
        MasterTarget,
        leader_streams::{Admission, LeaderStreams},
    },
    runtime::{ContainerRuntime, Owner},
    worker::WorkerHandle,
};

/// The maximum number of running and queued tasks. Each holds a connection.
const TASKS: usize = 64;
/// The maximum number of messages in flight.
const QUEUE: usize = 4;
/// A master must send the task within this time.
const SAID_WITHIN: Duration = Duration::from_secs(10);
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Serves volume task requests.
pub(crate) struct VolumeTaskServer {
    node: Arc<VolumeTaskContext>,
    streams: LeaderStreams,
}

/// The node settings that volume tasks need.
pub(crate) struct NodeSettings {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The `skein-volumes` binary.
    pub(crate) program: PathBuf,
    /// The agent's data directory; `None` = it has none.
    pub(crate) data_dir: Option<PathBuf>,
}

/// Why a task failed.
#[derive(Debug)]
struct TaskFailure {
    reason: String,
    /// Whether the task may have modified volume content.
    has_changed: bool,
}

impl From<String> for TaskFailure {
    /// Most failures can only occur before a volume is modified.
    fn from(reason: String) -> Self {
        Self { reason, has_changed: false }
    }
}

impl From<JoinError> for TaskFailure {
    fn from(panicked: JoinError) -> Self {
        Self::after_change(panicked.to_string())
    }
}

impl TaskFailure {
    const fn after_change(reason: String) -> Self {
        Self { reason, has_changed: true }
    }
}

/// The stream of a task, after its first message.
struct LeaderLink<'a> {
    outgoing: &'a mpsc::Sender<v1::ServeVolumeTaskRequest>,
    incoming: mpsc::Receiver<v1::ServeVolumeTaskResponse>,
}

/// The state that all volume tasks share, and the paths and the progress of one task.
#[derive(Clone)]
struct VolumeTaskContext {
    homes: Vec<v1::HomeVolume>,
    /// See [`v1::VolumeTask::replicated_paths`].
    replicated_paths: HashMap<String, String>,
    progress: watch::Sender<TransferProgress>,
    runtime: Arc<dyn ContainerRuntime>,
    worker: WorkerHandle,
    id: NodeId,
    name: String,
    program: PathBuf,
    data_dir: Option<PathBuf>,
    queues: Arc<TaskQueues>,
    paused: Arc<PausedContainers>,
    overruns: Arc<staging::Overruns>,
    frozen: Arc<staging::FrozenWriters>,
    /// Set once the incomplete copies and restores of a previous agent run have been removed.
    has_recovered_copies: Arc<OnceCell<()>>,
    tracker: TaskTracker,
}

impl VolumeTaskServer {
    pub(crate) fn new(
        runtime: Arc<dyn ContainerRuntime>,
        worker: WorkerHandle,
        settings: NodeSettings,
        tracker: TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        let NodeSettings { id, name, program, data_dir } = settings;
        data_dir.as_deref().into_iter().for_each(staging::recover);
        let paused = PausedContainers::load(data_dir.clone(), stop.clone());
        paused.recover(&runtime, &tracker);
        let node = Arc::new(VolumeTaskContext {
            runtime,
            worker,
            id,
            name,
            program,
            data_dir,
            homes: Vec::new(),
            replicated_paths: HashMap::new(),
            progress: watch::Sender::default(),
            queues: Arc::new(TaskQueues::new()),
            paused: Arc::new(paused),
            overruns: Arc::default(),
            frozen: Arc::default(),
            has_recovered_copies: Arc::default(),
            tracker: tracker.clone(),
        });
        tracker
            .spawn(stop.clone().run_until_cancelled_owned(copy::recover_at_start(Arc::clone(&node))).boxed());
        Self { node, streams: LeaderStreams::new(TASKS, tracker, stop) }
    }

    /// Runs a task for this master.
    pub(crate) fn start(&self, master: &MasterTarget, start: v1::StartVolumeTask) {
        let node = Arc::clone(&self.node);
        self.streams
            .open(master, async move |client, admission| serve(&node, client, start, admission).await);
    }
}

async fn serve(
    node: &Arc<VolumeTaskContext>,
    client: AgentServiceClient<Channel>,
    start: v1::StartVolumeTask,
    admission: Admission,
) {
    let (messages, outgoing) = mpsc::channel(QUEUE);
    let first = v1::ServeVolumeTaskRequest { stream_id: start.stream_id, ..Default::default() };
    if messages.send(first).await.is_err() {
        return;
    }
    // A listing of the repository in the cluster is one message.
    let mut client = client.max_decoding_message_size(skein_proto::MAX_MESSAGE_BYTES);
    let answer = client.serve_volume_task(ReceiverStream::new(outgoing)).await;
    let Ok(mut orders) = answer.map(tonic::Response::into_inner) else { return };
    let done = match admission {
        Admission::TooMany => {
            let name = &node.name;
            let reason =
                format!("node {name} already has {TASKS} volume tasks; try again when one has finished");
            Err(reason.into())
        }
        Admission::Admitted => match run(node, &messages, &mut orders).await {
            Some(done) => done,
            None => return,
        },
    };
    let last = match done {
        Ok(result) => v1::ServeVolumeTaskRequest { result: Some(result), ..Default::default() },
        Err(TaskFailure { reason, has_changed }) => {
            v1::ServeVolumeTaskRequest { error: reason, unchanged: !has_changed, ..Default::default() }
        }
    };
    if messages.send(last).await.is_ok() {
        // Wait for the master to close the stream, which confirms delivery of the last message.
        drop(messages);
        while let Ok(Some(_)) = orders.message().await {}
    }
}

/// Returns `None` if the stream closes first, which cancels the task.
async fn run(
    node: &Arc<VolumeTaskContext>,
    messages: &mpsc::Sender<v1::ServeVolumeTaskRequest>,
    orders: &mut Streaming<v1::ServeVolumeTaskResponse>,
) -> Option<Result<v1::VolumeTaskResult, TaskFailure>> {
    let first = timeout(SAID_WITHIN, orders.message()).await.ok()?.ok()??;
    let task = first.task?;
    let progress = watch::Sender::default();
    let is_relayed =
        task.repository.as_ref().is_some_and(|one| one.location == VolumeBackupConfig::IN_CLUSTER);
    let relay = match is_relayed.then(|| FileRelay::bind(messages.clone())).transpose() {
        Ok(relay) => relay,
        Err(reason) => return Some(Err(reason.into())),
    };
    let access = relay.as_ref().map(|relay| relay.access.clone());
    let (forward, incoming) = mpsc::channel(QUEUE);
    let mut link = LeaderLink { outgoing: messages, incoming };
    let closed = async {
        match &relay {
            Some(relay) => _ = relay.run(orders, &forward).await,
            None => {
                while let Ok(Some(order)) = orders.message().await {
                    let _ = forward.send(order).await;
                }
            }
        }
    };
    tokio::select! {
        done = Box::pin(perform(node, task, access, &mut link, progress.clone())) => Some(done),
        () = report(&progress, messages) => None,
        () = closed => None,
    }
}

/// Sends progress reports until the master disconnects.
async fn report(
    progress: &watch::Sender<TransferProgress>,
    messages: &mpsc::Sender<v1::ServeVolumeTaskRequest>,
) {
    let began = Instant::now();
    loop {
        time::sleep(REPORT_EVERY).await;
        let TransferProgress { done_bytes, total_bytes, done_files } = *progress.borrow();
        let elapsed = Some(duration_to_wire(began.elapsed()));
        let progress = Some(v1::VolumeProgress { done_bytes, total_bytes, done_files, elapsed });
        if messages.send(v1::ServeVolumeTaskRequest { progress, ..Default::default() }).await.is_err() {
            return;
        }
    }
}

async fn perform(
    node: &Arc<VolumeTaskContext>,
    task: v1::VolumeTask,
    relay: Option<RelayAccess>,
    leader: &mut LeaderLink<'_>,
    progress: watch::Sender<TransferProgress>,
) -> Result<v1::VolumeTaskResult, TaskFailure> {
    const UNKNOWN: &str = "the master requested a task that this agent does not support: upgrade the agent";
    let v1::VolumeTask { repository, task, homes, replicated_paths } = task;
    let homes = home_volumes::resolve(homes).await?;
    let node =
        &Arc::new(VolumeTaskContext { homes, replicated_paths, progress, ..VolumeTaskContext::clone(node) });
    let task = task.ok_or_else(|| UNKNOWN.to_owned())?;
    let repository = match repository {
        Some(repository) => process::repository(repository, relay)?,
        None if !uses_repository(&task) => RepositoryConfig::default(),
        None => return Err("the task does not specify a repository".to_owned().into()),
    };
    let permit = node.queues.wait(&task).await;
    let backups = match task {
        Task::Open(v1::OpenVolumeRepository {}) => open::open(node, repository).await.map(|()| Vec::new())?,
        Task::Verify(v1::VerifyVolumeBackups { scope, sample_bytes }) => {
            node.run(repository, RepositoryOperation::Verify { scope: node.scope(scope)?, sample_bytes })
                .await?
        }
        Task::BackUp(task) => return Ok(backup::back_up(node, repository, task, permit, leader).await?),
        Task::Restore(task) if task.load.is_some() => {
            load::load(node, repository, task, permit.clone()).await?
        }
        Task::Restore(task) if task.only_missing => {
            missing_path::restore(node, repository, task, permit).await?
        }
        Task::Restore(task) => {
            let RestoreJournal { backups, moved_aside, .. } =
                restore::restore(node, repository, task, permit).await?;
            return Ok(v1::VolumeTaskResult { moved_aside, ..result_with_backups(backups) });
        }
        Task::SaveCopy(task) => copy::save(node, repository, task).await?,
        Task::RestoreCopy(task) if node.home(&task.volume).is_some() => {
            let task = copy::return_home(node, task)?;
            Box::pin(restore::restore(node, repository, task, permit)).await.map(|_| Vec::new())?
        }
        Task::RestoreCopy(task) => copy::restore(node, repository, task).await.map(|()| Vec::new())?,
        Task::SendVolumes(task) => return Ok(moves::send(node, task, leader).await?),
        Task::ReceiveVolumes(task) => return moves::receive(node, task, permit, leader).await,
        Task::DeleteCopy(v1::DeleteVolumeCopy { backup_id }) => {
            node.run(repository, RepositoryOperation::DeleteCopy { backup: backup_id }).await?
        }
        Task::ListVolumes(v1::ListNodeVolumes { name, adopted, omit_sizes }) => {
            let volumes = volumes::list(node, &name, &adopted, omit_sizes).await?;
            return Ok(v1::VolumeTaskResult { volumes, ..Default::default() });
        }
        Task::RemoveVolume(v1::RemoveNodeVolume { name, adopted }) => {
            volumes::remove(node, &name, adopted).await.map(|()| Vec::new())?
        }
        Task::CheckSpace(task) => node.run(repository, restore::space_check(node, task).await?).await?,
        Task::Survey(task) => return Ok(survey::survey(node, task).await?),
        Task::ListBackups(v1::ListVolumeBackups { service, slot }) => {
            let service = Some(service).filter(|name| !name.is_empty());
            node.run(repository, RepositoryOperation::List { service, slot }).await?
        }
        Task::Upload(task) => node.run(repository, Box::pin(upload::prepare(node, task)).await?).await?,
        Task::Prune(task) => node.run(repository, prune_operation(node, task)?).await?,
    };
    Ok(result_with_backups(backups))
}

const fn uses_repository(task: &Task) -> bool {
    use Task::{ListVolumes, ReceiveVolumes, RemoveVolume, SendVolumes, Survey};
    !matches!(task, ListVolumes(_) | RemoveVolume(_) | Survey(_) | SendVolumes(_) | ReceiveVolumes(_))
}

fn prune_operation(
    node: &VolumeTaskContext,
    task: v1::PruneVolumeBackups,
) -> Result<RepositoryOperation, TaskFailure> {
    let (service, scope) = (task.service, node.scope(task.scope)?);
    if task.forget {
        return Ok(RepositoryOperation::Forget { service, scope });
    }
    let keep = BackupRetentionRules {
        last: task.keep_last,
        daily: task.keep_daily,
        weekly: task.keep_weekly,
        monthly: task.keep_monthly,
    };
    Ok(RepositoryOperation::Prune { service, keep, scope, protected: task.protected_ids })
}

fn result_with_backups(backups: Vec<Backup>) -> v1::VolumeTaskResult {
    let backups = backups.into_iter().map(|backup| v1::VolumeBackup {
        id: backup.id,
        created_at: Some(timestamp_to_wire(Timestamp::from_unix_ms(backup.created_at))),
        service: backup.replica.service,
        slot: backup.replica.slot,
        node: backup.replica.node,
        volumes: backup.volumes,
        size_bytes: backup.size_bytes,
        disk_bytes: backup.disk_bytes,
        file_count: backup.file_count,
        added_bytes: backup.added_bytes,
        took: Some(duration_to_wire(Duration::from_millis(backup.took_ms))),
        cluster_id: backup.replica.cluster,
        stack: backup.replica.stack,
        warnings: backup.warnings,
        point: point::parse(&backup.point),
        ..Default::default()
    });
    v1::VolumeTaskResult { backups: backups.collect(), ..Default::default() }
}

impl VolumeTaskContext {
    /// The path of a project that takes the place of this volume.
    fn home(&self, volume: &str) -> Option<&v1::HomeVolume> {
        self.homes.iter().find(|home| home.name == volume)
    }

    /// Returns the owner that identifies our containers and volumes.
    fn owner(&self) -> Result<Owner, String> {
        let cluster = self.worker.cluster().ok_or("this node has not joined a cluster yet")?;
        Ok(Owner { cluster, node: self.id })
    }

    fn scope(&self, wire: Option<v1::VolumeBackupScope>) -> Result<BackupScope, String> {
        let v1::VolumeBackupScope { cluster_id, untagged_since } = wire.unwrap_or_default();
        let cluster = if cluster_id.is_empty() { self.owner()?.cluster.to_string() } else { cluster_id };
        let since = untagged_since.map(|at| timestamp_from_wire("untagged_since", at)).transpose();
        let since = since.map_err(|error| error.to_string())?.unwrap_or_default();
        Ok(BackupScope { cluster, untagged_since: since.unix_ms() })
    }

    /// Returns the latest container of an instance.
    async fn container(&self, instance: &str) -> Option<String> {
        self.worker.containers(instance.parse().ok()?).await.into_iter().next()
    }
}
