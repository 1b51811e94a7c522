//! The only interface to consensus: read the state, propose commands, watch changes, and change the membership.
//!
//! Invariant: `snapshot` never blocks. `propose` and `linearize` always return within seconds, regardless of what the
//! other masters do. "Not proposed" is returned only when that is certain.
//!
//! See `skein-master-state` for what commands do and `master` for access checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwap;
use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use skein_common::{Revision, Timestamp};
use skein_master_metrics::catalogue;
use skein_master_state::{ClusterState, CommandOutcome, Rejection};
use skein_os::clock;
use skein_security::ConnectionTrust;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    cluster_clock::ClusterClock,
    meter::Meter,
    raft::{
        Raft, directory_stamp,
        identity::{Identity, IdentityError},
        log_store::{LogReader, LogStore, OpenLogError, WriterClosed, require_segments},
        network::{Network, peers::Peers},
        snapshot::{SnapshotDirectory, SnapshotError},
        state_machine::{PublishedState, StateMachine},
        voting_without_data::ConsensusAdmission,
    },
    shared::ErasedArc,
};

mod batch_proposals;
mod compaction;
mod copied_directory;
mod disk_space;
mod elections;
mod first_catch_up;
mod floor;
mod formation;
mod leader_contact;
mod leadership;
mod membership;
mod propose;
mod raft_server;
mod read;
mod state_comparison;
mod status;
mod upgrade;
mod votes;

use disk_space::DiskSpace;
pub use floor::OutdatedMaster;
use leader_contact::LeaderContact;
pub use leadership::{Leadership, leaderless};
pub(crate) use membership::MembershipChange;
pub use membership::MembershipError;
pub(crate) use propose::ProposeAttempt;
pub use propose::UpgradeBlocker;
pub use propose::{LEADER_TIMEOUT, ProposeError};
pub use raft_server::RaftServer;
pub use read::ReadError;
pub use state_comparison::{ReplaceStateError, StateComparison};
pub use status::{ClusterStatus, Member, MemberHealth, Role};
pub use upgrade::MemberVersion;

pub use crate::raft::{
    MemberNode, RaftTiming,
    fatal::{EXIT_STORAGE_FAILED, FatalHandler},
    feed::{ChangeBatch, ChangeFeed, Compacted, FeedEnd},
    log_store::LogOptions,
    member_id,
    version::MasterVersion,
};

/// Maximum size of an encoded command. One entry must fit into one message between masters.
pub const MAX_COMMAND_BYTES: usize = 16 << 20;
/// Maximum number of commands in flight; further ones wait. This limits their memory, and the queue that a leader
/// carries into an election.
const PROPOSALS_IN_FLIGHT: usize = 16_384;

/// The default of [`StoreOptions::upgrade_delay`]: enough time to notice that a new version does not work.
pub const UPGRADE_DELAY: Duration = Duration::from_mins(10);

/// How to open a [`Store`].
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Holds the log, the snapshots and the identity. Created when missing.
    pub data_dir: PathBuf,
    /// This master.
    pub me: MemberNode,
    /// The initial masters of a new cluster, used only at the first start. If empty, this master waits to be added.
    pub initial_masters: Vec<MemberNode>,
    pub timing: RaftTiming,
    /// Runs all tasks and connections of the store; `None` = the runtime that opens it.
    pub runtime: Option<Handle>,
    pub log: LogOptions,
    /// How this master connects to the others.
    pub trust: ConnectionTrust,
    /// The version that this master advertises to its peers. Tests set it to simulate an earlier version.
    pub version: MasterVersion,
    /// How long all masters must have supported a new feature level before the cluster is upgraded to it.
    pub upgrade_delay: Duration,
    /// Called when the storage fails or the log cannot be applied.
    pub fatal: FatalHandler,
}

impl StoreOptions {
    /// Uses the default of every option that has one.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>, me: MemberNode, initial_masters: Vec<MemberNode>) -> Self {
        Self {
            data_dir: data_dir.into(),
            me,
            initial_masters,
            timing: RaftTiming::default(),
            runtime: None,
            log: LogOptions::default(),
            trust: ConnectionTrust::Plain,
            version: MasterVersion::of_this_build(),
            upgrade_delay: UPGRADE_DELAY,
            fatal: FatalHandler::exit_process(),
        }
    }
}

/// Why a store cannot be opened. The messages include the file and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot use the data directory {}", folder.display())]
    Folder { folder: PathBuf, source: io::Error },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(#[from] OpenLogError),
    #[error("{}. {}", .0, crate::raft::fatal::REJOIN)]
    CorruptSnapshot(SnapshotError),
    #[error(transparent)]
    Snapshot(SnapshotError),
    #[error(transparent)]
    OutdatedMaster(#[from] OutdatedMaster),
    #[error("the Raft timing is invalid: {0}")]
    Timing(String),
    #[error("failed to start consensus: {0}")]
    Raft(String),
}

impl From<SnapshotError> for OpenError {
    fn from(error: SnapshotError) -> Self {
        match error {
            // The data may be intact, so it must not be replaced.
            SnapshotError::Io { .. } | SnapshotError::Newer { .. } => Self::Snapshot(error),
            SnapshotError::Corrupt { .. } => Self::CorruptSnapshot(error),
        }
    }
}

/// A command that a quorum has stored durably, and its result.
#[derive(Debug, Clone, PartialEq)]
pub struct CommittedCommand {
    /// Index of its log entry. `snapshot()` on the master that was called contains it, unless that master lags more
    /// than half a second behind the leader.
    pub revision: Revision,
    pub outcome: Result<CommandOutcome, Rejection>,
}

/// A cheap handle; all clones share the same store.
#[derive(Clone)]
pub struct Store(pub(crate) ErasedArc<StoreInner>);

pub(crate) struct StoreInner {
    pub raft: Raft,
    pub identity: Identity,
    api_address: String,
    disk: DiskSpace,
    pub admission: ConsensusAdmission,
    pub peers: Peers,
    pub snapshots: SnapshotDirectory,
    contact: LeaderContact,
    /// See `first_catch_up.rs`.
    may_campaign: AtomicBool,
    pub log: LogReader,
    syncs: Arc<Meter>,
    quorum_reads: Meter,
    opened_at: Timestamp,
    pub version: MasterVersion,
    upgrade_delay: Duration,
    data_dir: PathBuf,
    pub fatal: FatalHandler,
    published: PublishedState,
    leadership: watch::Receiver<Leadership>,
    timing: RaftTiming,
    proposals: Semaphore,
    batches: batch_proposals::ProposalQueue,
    /// Held while this master changes the membership.
    membership: tokio::sync::Mutex<()>,
    /// Held from checking a new master until it is a learner, so that only one machine can claim a name.
    adding: tokio::sync::Mutex<()>,
    first_append: std::sync::Once,
    /// Names of the masters whose states had diverged at this leader's last comparison.
    differing: Mutex<BTreeSet<String>>,
    stop: CancellationToken,
    tasks: TaskTracker,
    clock: ClusterClock,
    closed: Mutex<Option<WriterClosed>>,
}

struct OpenedStorage {
    log: LogStore,
    closed: WriterClosed,
    identity: Identity,
    snapshots: SnapshotDirectory,
    machine: StateMachine,
    published: PublishedState,
    admission: ConsensusAdmission,
    /// The directory has data, but is not the one that this master last wrote.
    is_copy: bool,
}

fn open_files(options: &StoreOptions) -> Result<OpenedStorage, OpenError> {
    let folder: &Path = &options.data_dir;
    let unusable = |source| OpenError::Folder { folder: folder.to_owned(), source };
    std::fs::create_dir_all(folder).map_err(unusable)?;
    // The identity is written after the first segment.
    if Identity::existing(folder)?.is_some() {
        require_segments(&folder.join("log"))?;
    }
    // Open the log first, because that locks the directory.
    let (log, closed) = LogStore::open(&folder.join("log"), options.log, options.fatal.clone())?;
    let snapshots = SnapshotDirectory::open(&folder.join("snapshots"))?;
    let (machine, published) = StateMachine::open(snapshots.clone(), options.fatal.clone())?;
    // A vote also counts as data: a master that voted during bootstrap may have no entries yet.
    let has_data = log.reader().term_and_next_index() != (0, 0) || published.applied.borrow().0 > 0;
    if !has_data {
        Identity::discard(folder)?;
    }
    let identity = Identity::open(folder, &options.me.name, &options.initial_masters)?;
    let is_copy = has_data && directory_stamp::is_copy(folder).map_err(unusable)?;
    let admission = ConsensusAdmission::new(has_data && !is_copy, !options.initial_masters.is_empty());
    Ok(OpenedStorage { log, closed, identity, snapshots, machine, published, admission, is_copy })
}

/// Opens the data on a blocking thread, because this reads the whole log.
async fn open_aside(options: &StoreOptions) -> Result<OpenedStorage, OpenError> {
    let options = options.clone();
    let opened = tokio::task::spawn_blocking(move || open_files(&options)).await;
    opened.map_err(|error| OpenError::Raft(error.to_string()))?
}

/// Sends heartbeats while this master is the leader, and publishes leadership changes.
fn follow_leadership(
    options: &StoreOptions,
    raft: &Raft,
    contact: &LeaderContact,
    peers: &Peers,
    (stop, tasks): (&CancellationToken, &TaskTracker),
) -> watch::Receiver<Leadership> {
    let (sender, leadership) = watch::channel(Leadership::default());
    let observer = leadership::Observer {
        raft: raft.clone(),
        contact: contact.clone(),
        peers: peers.clone(),
        timing: options.timing.clone(),
        fatal: options.fatal.clone(),
        leadership: sender,
    };
    tasks.spawn(observer.run(stop.clone()).boxed());
    leadership
}

impl Store {
    /// Opens this master's data and joins its cluster. The cluster port must be served (see
    /// [`RaftServer`]), so that the others can reach this master.
    pub fn open(options: StoreOptions) -> BoxFuture<'static, Result<Self, OpenError>> {
        // Boxed, so that all of openraft is compiled here and not in the crate that awaits it.
        let (runtime, opening) = (options.runtime.clone(), Self::assemble(options).boxed());
        let Some(runtime) = runtime else { return opening };
        Box::pin(
            async move { runtime.spawn(opening).await.map_err(|error| OpenError::Raft(error.to_string()))? },
        )
    }

    async fn assemble(options: StoreOptions) -> Result<Self, OpenError> {
        let config = options.timing.config(options.me.name.clone());
        let config = config.map_err(|error| OpenError::Timing(error.to_string()))?;
        let OpenedStorage { log, closed, identity, snapshots, machine, published, admission, is_copy } =
            open_aside(&options).await?;
        let peers = Peers::new(identity.clone(), &options.initial_masters, options.trust.clone());
        let (reader, syncs) = (log.reader(), log.syncs());
        let raft = Raft::new(identity.id(), config, Network::new(peers.clone()), log, machine)
            .await
            .map_err(|error| OpenError::Raft(error.to_string()))?;
        peers.follow(raft.metrics());
        let (contact, stop, tasks) = (LeaderContact::default(), CancellationToken::new(), TaskTracker::new());
        let leadership = follow_leadership(&options, &raft, &contact, &peers, (&stop, &tasks));
        let formation = formation::ClusterBootstrap {
            raft: raft.clone(),
            peers: peers.clone(),
            admission: admission.clone(),
            timing: options.timing.clone(),
            masters: options.initial_masters,
        };
        tasks.spawn(formation.run(stop.clone()).boxed());
        let compaction = compaction::LogCompactor {
            raft: raft.clone(),
            log: reader.clone(),
            snapshots: snapshots.clone(),
            migrated_at: published.migrated_at.clone(),
            timing: options.timing.clone(),
        };
        tasks.spawn(compaction.run(stop.clone()).boxed());
        let lease = Duration::from_millis(options.timing.lease_ms());
        let (batcher, batches) =
            batch_proposals::Batcher::new(raft.clone(), identity.id(), leadership.clone(), lease);
        tasks.spawn(batcher.run(stop.clone()).boxed());
        let store = Self(ErasedArc::new(StoreInner {
            raft,
            identity,
            api_address: options.me.api_address,
            disk: DiskSpace::new(&options.data_dir),
            admission,
            peers,
            snapshots,
            contact,
            may_campaign: AtomicBool::new(false),
            log: reader,
            syncs,
            quorum_reads: Meter::default(),
            opened_at: clock::now(),
            version: options.version,
            upgrade_delay: options.upgrade_delay,
            data_dir: options.data_dir.canonicalize().unwrap_or_else(|_| options.data_dir.clone()),
            clock: ClusterClock::default(),
            fatal: options.fatal,
            published,
            leadership,
            timing: options.timing,
            proposals: Semaphore::new(PROPOSALS_IN_FLIGHT),
            batches,
            adding: tokio::sync::Mutex::default(),
            first_append: std::sync::Once::new(),
            membership: tokio::sync::Mutex::new(()),
            differing: Mutex::default(),
            stop,
            tasks,
            closed: Mutex::new(Some(closed)),
        }));
        store.start_tasks(options.data_dir, is_copy).await?;
        Ok(store)
    }

    /// Starts the background tasks, which run until the store is closed.
    async fn start_tasks(&self, data_dir: PathBuf, is_copy: bool) -> Result<(), OutdatedMaster> {
        if let Err(outdated) = self.check_members().await {
            self.0.tasks.close();
            self.shutdown().await;
            return Err(outdated);
        }
        if !is_copy {
            self.enable_elections().await;
        }
        self.0.tasks.spawn(self.clone().maintain_stamp(data_dir, is_copy).boxed());
        self.0.tasks.spawn(self.clone().reconcile_voters().boxed());
        self.0.tasks.spawn(self.clone().watch_disk().boxed());
        self.0.tasks.spawn(self.clone().run_elections().boxed());
        self.0.tasks.spawn(self.clone().migrate().boxed());
        self.0.tasks.close();
        Ok(())
    }

    /// The runtime on which the cluster port must be served.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.0.peers.runtime
    }

    /// The state as last applied on this master. Never blocks.
    #[must_use]
    pub fn snapshot(&self) -> Arc<ClusterState> {
        self.0.published.state.load_full()
    }

    /// The state that the previous leader left. It is available once, for a few seconds after an election.
    #[must_use]
    pub fn take_inherited_state(&self) -> Option<ClusterState> {
        self.0.published.inherited.lock().take().map(|(state, _)| state)
    }

    /// A shared reference to the latest state, for tasks that read it often.
    pub fn state(&self) -> Arc<ArcSwap<ClusterState>> {
        self.0.published.state.clone()
    }

    /// The state, but with the objects that the command at `revision` changed as that command left them. Later commands
    /// may have changed them since. Call it only after this master has applied the command.
    #[must_use]
    pub fn as_left_by(&self, revision: Revision) -> Arc<ClusterState> {
        let state = self.snapshot();
        match self.0.published.feed.at(revision) {
            Some(batch) if !state.is_as_left_by(&batch.changes) => Arc::new(state.with(&batch.changes)),
            Some(_) | None => state,
        }
    }

    /// The cluster's time. Use it for every comparison with times in the state.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.0.clock.now(self.0.published.state.load().time(), &self.0.peers.clocks())
    }

    /// The median of the masters' wall clocks. Cluster time is ahead of it after a clock was set back.
    #[must_use]
    pub fn wall_time(&self) -> Timestamp {
        crate::cluster_clock::wall_time(&self.0.peers.clocks())
    }

    /// The best estimate of what other machines' clocks read. Unlike cluster time, it follows a correction immediately.
    #[must_use]
    pub fn agreed_time(&self) -> Timestamp {
        let applied = self.0.published.state.load().time();
        crate::cluster_clock::agreed_time(applied, clock::now(), &self.0.peers.clocks())
    }

    /// Index of the last entry applied on this master.
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<Revision> {
        self.0.published.applied.clone()
    }

    /// Follows the changes after a revision, which is itself excluded.
    pub fn feed(&self, after: Revision) -> Result<ChangeFeed, Compacted> {
        self.0.published.feed.follow(after, self.changed())
    }

    /// The leader, as this master sees it.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// How long the disk takes to make entries durable.
    #[must_use]
    pub fn syncs(&self) -> catalogue::DurationSummary {
        self.0.syncs.read()
    }

    /// The linearizable reads that a quorum has confirmed for this master.
    #[must_use]
    pub fn quorum_reads(&self) -> catalogue::DurationSummary {
        self.0.quorum_reads.read()
    }

    /// Counts the commands that this master applied, by actor and by whether they were accepted.
    #[must_use]
    pub fn commands(&self) -> BTreeMap<(String, bool), u64> {
        self.0.published.commands.read()
    }

    /// This master's own API address. The membership lacks it for a moment after the cluster is formed.
    #[must_use]
    pub fn api_address(&self) -> &str {
        &self.0.api_address
    }

    /// The API addresses of all masters, except those that have not announced theirs yet.
    #[must_use]
    pub fn api_addresses(&self) -> Vec<String> {
        let status = self.status();
        let addresses = status.members.into_iter().map(|member| {
            if member.id == status.id { self.api_address().to_owned() } else { member.api_address }
        });
        addresses.filter(|address| !address.is_empty()).collect()
    }

    /// The absolute path of this master's data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.0.data_dir
    }

    /// When this store was opened.
    #[must_use]
    pub fn opened_at(&self) -> Timestamp {
        self.0.opened_at
    }

    /// Shuts down consensus and closes the files, so that the directory can be reopened.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.stop.cancel();
            self.0.tasks.wait().await;
            if let Err(error) = self.0.raft.shutdown().await {
                tracing::warn!(error = &error as &dyn std::error::Error, "consensus stopped with an error");
            }
            let closed = self.0.closed.lock().take();
            if let Some(closed) = closed {
                // An error means that the writer has already exited.
                let _ = closed.await;
            }
        })
    }
}

impl StoreInner {
    fn current_timing(&self) -> RaftTiming {
        self.timing.adapted_to(self.peers.cluster_round_trip())
    }

    /// A leader loses its quorum after this long without a response from it.
    fn lease(&self) -> Duration {
        Duration::from_millis(self.current_timing().lease_ms())
    }

    /// Terminates the process if consensus stopped unexpectedly.
    pub(crate) fn check(&self, fatal: &openraft::errors::Fatal<crate::raft::TypeConfig>) {
        if !matches!(fatal, openraft::errors::Fatal::Stopped) && !self.stop.is_cancelled() {
            self.fatal.call(&format!("consensus has failed: {fatal}"));
        }
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({})", self.0.identity.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_corrupt_snapshot_suggests_replacing_the_data() {
        let denied = SnapshotError::Io { file: "s".into(), source: io::ErrorKind::PermissionDenied.into() };
        assert_eq!(OpenError::from(denied).to_string(), "cannot access the snapshot s");
        let corrupt = OpenError::from(SnapshotError::Corrupt { file: "s".into(), what: "cut".to_owned() });
        assert!(corrupt.to_string().contains("If the other masters have a quorum"), "{corrupt}");
    }

    #[tokio::test]
    async fn a_master_whose_log_was_deleted_refuses_to_start() {
        let directory = tempfile::tempdir().unwrap();
        let me =
            MemberNode { name: "m1".to_owned(), api_address: String::new(), cluster_address: String::new() };
        let options = StoreOptions::new(directory.path(), me, Vec::new());
        for _ in 0..2 {
            let closed = open_files(&options).unwrap().closed;
            let _ = closed.await;
        }
        std::fs::remove_dir_all(directory.path().join("log")).unwrap();
        for _ in 0..2 {
            assert!(matches!(open_files(&options), Err(OpenError::Log(OpenLogError::Corrupt { .. }))));
        }
    }
}
