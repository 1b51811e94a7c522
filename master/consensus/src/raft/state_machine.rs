//! The state machine: applies committed commands, and publishes the new state and its changes.
//!
//! Invariant: readers get a complete state from [`ArcSwap`] without locking. The caller of a command receives its
//! response only after a state that includes the command is published. The state is held in memory and is rebuilt at
//! startup from the latest snapshot and the committed log.
//!
//! See `skein-master-state` for what commands do.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use futures_util::{Stream, StreamExt as _};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{ApplyResponder, EntryResponder, RaftLogReader as _, RaftStateMachine},
};
use parking_lot::Mutex;
use skein_common::{Revision, service::ServiceSpec};
use skein_master_state::{ClusterState, Command, CommandKind, FeatureLevel};
use tokio::sync::watch;

use super::{
    ApplyResponse, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig,
    codec::SnapshotCoverage,
    digest::ComparedState,
    fatal::FatalHandler,
    feed::{ChangeBatch, FeedSource},
    log_store::LogReader,
    snapshot::{self, SnapshotDirectory, SnapshotError, SnapshotFile},
    version::TooNew,
};

use crate::meter::CommandMeter;

/// Maximum number of entries that are applied before their results are published.
const PUBLISH_EVERY: usize = 1024;
/// Delay before writing a snapshot to a full disk is retried.
const FULL_DISK_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Only a new leader takes the inherited state. On the other masters, it would keep replaced objects in memory.
const INHERITED_FOR: Duration = Duration::from_secs(10);

/// The state at the first entry of the latest term, and when that entry was applied.
pub type InheritedState = Arc<Mutex<Option<(ClusterState, Instant)>>>;

/// The published results of the state machine.
#[derive(Debug, Clone)]
pub struct PublishedState {
    pub state: Arc<ArcSwap<ClusterState>>,
    pub applied: watch::Receiver<Revision>,
    pub feed: FeedSource,
    pub commands: Arc<CommandMeter>,
    pub compared: ComparedState,
    pub inherited: InheritedState,
    /// The entry with which this process has raised an earlier release's state to the floor; 0 if there was none.
    pub migrated_at: Arc<AtomicU64>,
}

/// The snapshot on disk: what it covers, and its path.
type CurrentSnapshot = Arc<Mutex<Option<(SnapshotMeta, PathBuf)>>>;
type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

#[derive(Debug)]
pub struct StateMachine {
    state: ClusterState,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    published: Arc<ArcSwap<ClusterState>>,
    applied: watch::Sender<Revision>,
    feed: FeedSource,
    folder: SnapshotDirectory,
    kept: CurrentSnapshot,
    fatal: FatalHandler,
    commands: Arc<CommandMeter>,
    compared: ComparedState,
    inherited: InheritedState,
    migrated_at: Arc<AtomicU64>,
}

/// Responses and changes for applied entries that have not been published yet.
#[derive(Default)]
struct UnpublishedResults {
    answers: Vec<(ApplyResponder<TypeConfig>, ApplyResponse)>,
    changes: Vec<(ChangeBatch, usize)>,
    entries: usize,
}

impl StateMachine {
    /// Loads the state of the latest snapshot in `folder`; blocking. Fails if the snapshot is corrupt.
    pub fn open(
        folder: SnapshotDirectory,
        fatal: FatalHandler,
    ) -> Result<(Self, PublishedState), SnapshotError> {
        let (kept, state) = match folder.newest()? {
            Some(path) => {
                let (meta, state) = snapshot::read(&path)?;
                (Some((meta, path)), state)
            }
            None => (None, ClusterState::default()),
        };
        let meta = kept.as_ref().map(|(meta, _)| meta.clone()).unwrap_or_default();
        let last_applied = meta.last_log_id;
        let revision = Revision(last_applied.map_or(0, |last| last.index));
        let published = Arc::new(ArcSwap::from_pointee(state.clone()));
        let (applied, applied_receiver) = watch::channel(revision);
        let feed = FeedSource::default();
        // Start at the revision of the last command. Later entries changed nothing, and readers of the state follow the
        // changes from there.
        feed.reset(state.revision());
        let machine = Self {
            state,
            last_applied,
            membership: meta.last_membership,
            published: published.clone(),
            applied,
            feed: feed.clone(),
            folder,
            kept: Arc::new(Mutex::new(kept)),
            fatal,
            commands: Arc::default(),
            compared: ComparedState::default(),
            inherited: InheritedState::default(),
            migrated_at: Arc::default(),
        };
        let published = PublishedState {
            state: published,
            applied: applied_receiver,
            feed,
            commands: machine.commands.clone(),
            compared: machine.compared.clone(),
            inherited: machine.inherited.clone(),
            migrated_at: machine.migrated_at.clone(),
        };
        Ok((machine, published))
    }

    fn apply_entry(&mut self, entry: Entry, pending: &mut UnpublishedResults) -> io::Result<ApplyResponse> {
        let index = entry.log_id.index;
        self.last_applied = Some(entry.log_id);
        pending.entries += 1;
        match entry.payload {
            EntryPayload::Blank => {
                *self.inherited.lock() = Some((self.state.clone(), Instant::now()));
                Ok(ApplyResponse(None))
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Ok(ApplyResponse(None))
            }
            EntryPayload::Normal(proposal) => {
                let command = proposal.decode().map_err(|error| {
                    // Skipping this entry would make this master's state diverge from the others.
                    let reason = format!(
                        "log entry {index} is not a command that this build supports ({error}); run the \
                         version the other masters run"
                    );
                    self.fatal.call(&reason);
                    io::Error::new(io::ErrorKind::InvalidData, reason)
                })?;
                self.check_level(&command)?;
                let needed_migration = self.state.needs_migration();
                let applied = self.state.apply(Revision(index), &command);
                if needed_migration && !self.state.needs_migration() {
                    self.migrated_at.store(index, Ordering::Relaxed);
                }
                self.commands.count(&command.actor, applied.outcome.is_ok());
                if matches!(command.kind, CommandKind::CompareStates { .. }) {
                    self.compared.keep(&self.state);
                }
                if !applied.changes.is_empty() {
                    let batch = ChangeBatch { revision: Revision(index), changes: applied.changes };
                    pending.changes.push((batch, proposal.bytes().len() + omitted_bytes(&command.kind)));
                }
                Ok(ApplyResponse(Some(applied.outcome)))
            }
        }
    }

    /// Stops this master if the cluster's feature level is raised beyond what it supports, because it would lose data.
    fn check_level(&self, command: &Command) -> io::Result<()> {
        let (CommandKind::RaiseLevel { level } | CommandKind::FormCluster { level, .. }) = &command.kind
        else {
            return Ok(());
        };
        if *level <= FeatureLevel::NEWEST {
            return Ok(());
        }
        let reason = format!("{}; run the version the other masters run", TooNew(*level));
        self.fatal.call(&reason);
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }

    fn publish(&self, pending: &mut UnpublishedResults) {
        if pending.entries == 0 {
            return;
        }
        self.inherited.lock().take_if(|(_, since)| since.elapsed() > INHERITED_FOR);
        self.published.store(Arc::new(self.state.clone()));
        self.feed.push(std::mem::take(&mut pending.changes));
        self.applied.send_replace(Revision(self.last_applied.map_or(0, |last| last.index)));
        // A batch awaits its responses in order. Send the first one last, so that all are ready when the batch wakes.
        for (responder, response) in pending.answers.drain(..).rev() {
            responder.send(response);
        }
        pending.entries = 0;
    }

    /// Replaces a state that has diverged from the other masters. `state` is their state immediately after the entry
    /// `covered`. Later entries are reapplied to it from this master's own log.
    pub async fn replace(
        &mut self,
        covered: LogId,
        mut state: ClusterState,
        mut log: LogReader,
    ) -> io::Result<()> {
        let missing = || io::Error::other("entries after the received state are not in the log");
        let last = self.last_applied.filter(|last| *last >= covered).ok_or_else(missing)?;
        let entries = log.try_get_log_entries(covered.index + 1..=last.index).await?;
        if u64::try_from(entries.len()).ok() != Some(last.index - covered.index) {
            return Err(missing());
        }
        for entry in entries {
            if let EntryPayload::Normal(proposal) = entry.payload {
                let command = proposal.decode().map_err(io::Error::other)?;
                state.apply(Revision(entry.log_id.index), &command);
            }
        }
        self.state = state;
        *self.inherited.lock() = None;
        self.feed.replace(self.state.revision());
        self.publish(&mut UnpublishedResults { entries: 1, ..UnpublishedResults::default() });
        Ok(())
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() }
    }
}

/// The memory that a command uses beyond its entry, which omits a spec's default values.
const fn omitted_bytes(kind: &CommandKind) -> usize {
    match kind {
        CommandKind::CreateService { .. } | CommandKind::UpdateService { .. } => size_of::<ServiceSpec>(),
        _ => 0,
    }
}

/// Records a snapshot, unless a newer one was received while it was being written.
fn keep(kept: &CurrentSnapshot, meta: &SnapshotMeta, file: &SnapshotFile) {
    let mut kept = kept.lock();
    if kept.as_ref().is_none_or(|(known, _)| known.last_log_id <= meta.last_log_id) {
        *kept = Some((meta.clone(), file.path.clone()));
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut pending = UnpublishedResults::default();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let response = self.apply_entry(entry, &mut pending)?;
            pending.answers.extend(responder.map(|responder| (responder, response)));
            if pending.entries == PUBLISH_EVERY {
                self.publish(&mut pending);
            }
        }
        self.publish(&mut pending);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        // Both clones are O(1). The builder does the work concurrently with the apply loop.
        StateSnapshotBuilder {
            state: self.state.clone(),
            meta: self.meta(),
            folder: self.folder.clone(),
            kept: self.kept.clone(),
            fatal: self.fatal.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        received: SnapshotFile,
    ) -> Result<(), io::Error> {
        let (folder, covered) = (self.folder.clone(), meta.clone());
        let (state, file) = tokio::task::spawn_blocking(move || {
            let state = match received.state {
                Some(state) => *state,
                None => snapshot::read(&received.path)?.1,
            };
            let file = folder.adopt(&received.path, &SnapshotCoverage::from(&covered))?;
            Ok::<_, SnapshotError>((state, file))
        })
        .await
        .map_err(io::Error::other)??;
        self.state = state;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.feed.reset(self.state.revision());
        keep(&self.kept, meta, &file);
        self.publish(&mut UnpublishedResults { entries: 1, ..UnpublishedResults::default() });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let kept = self.kept.lock().clone();
        Ok(kept.map(|(meta, path)| Snapshot { meta, snapshot: SnapshotFile { path, state: None } }))
    }
}

/// Writes a snapshot of the state at the moment when the builder was created.
#[derive(Debug)]
pub struct StateSnapshotBuilder {
    state: ClusterState,
    meta: SnapshotMeta,
    folder: SnapshotDirectory,
    kept: CurrentSnapshot,
    fatal: FatalHandler,
}

impl RaftSnapshotBuilder<TypeConfig> for StateSnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let started = std::time::Instant::now();
        let snapshot = loop {
            let (folder, meta, state) = (self.folder.clone(), self.meta.clone(), self.state.clone());
            let write = move || {
                crate::state_scans::in_background(state.instance_count(), || folder.write(&meta, &state))
            };
            let written = tokio::task::spawn_blocking(write).await;
            match written.map_err(io::Error::other)? {
                Ok(snapshot) => break snapshot,
                // The log still contains everything in the snapshot, so waiting is safe.
                Err(SnapshotError::Io { file, source }) if source.kind() == io::ErrorKind::StorageFull => {
                    tracing::error!(file = %file.display(), "not enough disk space for a snapshot; waiting");
                    tokio::time::sleep(FULL_DISK_RETRY_DELAY).await;
                }
                Err(error) => {
                    self.fatal.call(&format!("failed to write a snapshot: {error}"));
                    return Err(error.into());
                }
            }
        };
        keep(&self.kept, &self.meta, &snapshot);
        tracing::info!(
            index = self.meta.last_log_id.map(|last| last.index),
            took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
            "snapshot written"
        );
        Ok(Snapshot { meta: self.meta.clone(), snapshot })
    }
}
