//! Runs the leader-only tasks, and gives the rest of the process access to them.
//!
//! Invariant: leader-only tasks exist only during a period of leadership, and ending it waits for them to finish.
//! No task starts, and no agent or caller is admitted, until the state has every command of earlier periods that will
//! ever be committed. Leadership is not a lock; only the log is authoritative.
//!
//! See `master/consensus` for elections.

pub mod cluster_metrics;
mod driver;
mod effects;
mod failure_logs;
mod inputs;
mod recorder;
mod sources;
mod time_reset;

use std::{error::Error, path::PathBuf, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use skein_common::ClusterId;
use skein_master_consensus::{
    shared::ErasedArc,
    state_scans,
    store::{MemberNode, MembershipError, Store},
};
use skein_master_leader::{LeaderSettings, effect::PoolStatus, epoch::LeaderEpoch};
use skein_master_planner::liveness::LivenessConfig;
use skein_master_state::{
    Command, CommandKind, CommandOutcome, FeatureLevel, access::AccessCommand, command::Actor,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::controllers::liveness::NodeContacts;
use crate::{
    agent_streams::{exec::ExecStreams, log_reads::LogReads, log_transfer::LogTransfers, logs::LogStreams},
    backup::BackupManager,
    controllers::{
        alerts::LeaderAlerts, autoscaler::LeaderAutoscaling, backups, certificates::CertificateLoop,
        observer::Observer, state_comparison, upgrade,
    },
    images::LeaderImages,
    measurements::{Measurements, stored::StoredMetrics},
    notify::Notifier,
    provider::ProviderContext,
    security::{Security, pool_join_tokens::PoolJoinTokens},
    sessions::{
        DispatchState, ReportSinks, SessionContext, admission::SessionAdmission, dispatcher::DispatchDriver,
    },
    term_task_group::TermTaskGroup,
    volumes::{HolderLinks, LeaderVolumes, VolumeStreams},
};

/// Delay before an operation that needs a quorum is retried.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Maximum backoff before addresses that the leader rejected are announced again.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(30);
/// How long a call waits for a newly elected leader to start its tasks.
const STARTED_WITHIN: Duration = Duration::from_secs(2);

/// The services that the API uses on the leader. Each epoch starts with new services.
#[derive(Debug)]
pub struct LeaderServices {
    /// For the sessions of agents.
    pub sessions: Arc<SessionContext>,
    /// For the output of instances.
    pub logs: Arc<LogStreams>,
    pub log_reads: Arc<LogReads>,
    pub log_transfers: Arc<LogTransfers>,
    /// For commands in containers.
    pub exec: Arc<ExecStreams>,
    /// For volumes and their backups.
    pub volumes: Arc<LeaderVolumes>,
    pub images: Arc<LeaderImages>,
    pub measurements: Measurements,
    pub backups: BackupManager,
    pub stored_metrics: Arc<StoredMetrics>,
    pub autoscaler: Arc<LeaderAutoscaling>,
    /// What the leader knows about pools in addition to the replicated state.
    pub pools: Mutex<PoolStatus>,
    pub alerts: LeaderAlerts,
}

/// Gives access to the leader's services while this master is the leader.
#[derive(Debug, Clone)]
pub struct LeaderHandle {
    store: Store,
    services: watch::Receiver<Option<ErasedArc<LeaderServices>>>,
}

impl LeaderHandle {
    /// Returns the leader's services, or `None` when this master is not the leader. Waits briefly if it has just been
    /// elected.
    pub async fn services(&self) -> Option<ErasedArc<LeaderServices>> {
        if !self.store.leadership().borrow().is_self {
            return None;
        }
        let mut services = self.services.clone();
        let started = timeout(STARTED_WITHIN, services.wait_for(Option::is_some)).await;
        started.ok()?.ok()?.clone()
    }

    /// Like [`LeaderHandle::services`], without waiting.
    #[must_use]
    pub fn try_services(&self) -> Option<ErasedArc<LeaderServices>> {
        self.services.borrow().clone().filter(|_| self.store.leadership().borrow().is_self)
    }
}

/// The configuration and dependencies for starting a new leader's tasks.
#[derive(Debug, Clone)]
pub struct LeaderConfig {
    pub store: Store,
    pub liveness: LivenessConfig,
    /// A cluster that this master forms uses routed networks.
    pub forms_routed: bool,
    /// Interval between autoscaler passes.
    pub autoscale_period: Duration,
    /// The directory of executables that pools may run.
    pub provider_dir: Option<PathBuf>,
    pub notifier: Notifier,
    pub security: Security,
    pub backups: BackupManager,
    pub stored_metrics: Arc<StoredMetrics>,
    /// Publishes the services to [`LeaderHandle`].
    pub services: watch::Sender<Option<ErasedArc<LeaderServices>>>,
}

impl LeaderConfig {
    #[must_use]
    pub fn handle(&self) -> LeaderHandle {
        LeaderHandle { store: self.store.clone(), services: self.services.subscribe() }
    }

    /// Starts and stops the leader's tasks when this master's role changes. Returns after `stop`, once they have
    /// finished.
    pub async fn supervise(self, stop: CancellationToken) {
        let mut leadership = self.store.leadership();
        let mut role = LeadershipRole::default();
        loop {
            let (term, is_self) = {
                let seen = leadership.borrow_and_update();
                (seen.term, seen.is_self)
            };
            role.follow(&self, is_self.then_some(term)).await;
            tokio::select! {
                () = stop.cancelled() => break,
                changed = leadership.changed() => if changed.is_err() { break },
                () = time_reset::until_due(&self.store), if is_self => {
                    // The leader's tasks hold times in memory, so they start over.
                    role.follow(&self, None).await;
                    stop.run_until_cancelled(time_reset::propose(&self.store)).await;
                }
            }
        }
        role.follow(&self, None).await;
    }

    fn settings(&self) -> LeaderSettings {
        LeaderSettings {
            liveness: self.liveness.clone(),
            autoscale_every: self.autoscale_period,
            full_pass_every: LeaderSettings::FULL_PASS_EVERY,
            scan_interval: state_scans::interval,
        }
    }

    fn providers(&self) -> ProviderContext {
        ProviderContext {
            folder: self.provider_dir.clone(),
            cluster: None,
            masters: Vec::new(),
            tokens: Some(PoolJoinTokens::new(self.store.clone(), self.security.clone())),
            credentials: self.notifier.credentials.clone(),
        }
    }
}

/// The Raft role of this master, with its tasks.
#[derive(Debug, Default)]
struct LeadershipRole {
    /// The epoch of the current period, or of this process's previous one.
    epoch: LeaderEpoch,
    /// `None` on a follower.
    tasks: Option<TermTaskGroup>,
}

impl LeadershipRole {
    /// Switches to the role for `term` (`None`: not the leader). First waits for the previous tasks to finish.
    async fn follow(&mut self, config: &LeaderConfig, term: Option<u64>) {
        if let Some(tasks) = self.tasks.take_if(|_| Some(self.epoch.term) != term) {
            tracing::info!(term = self.epoch.term, "this master is no longer the leader");
            config.services.send_replace(None);
            tasks.end().await;
            // This period's startup task may have published the services again in the meantime.
            config.services.send_replace(None);
        }
        if let (None, Some(term)) = (&self.tasks, term) {
            self.epoch = self.epoch.next(term);
            let tasks = self.tasks.insert(TermTaskGroup::default());
            tasks.spawn_until_end(start_leader(config.clone(), self.epoch, tasks.clone()).boxed());
        }
    }
}

/// Waits for a current state, then starts the leader's tasks.
async fn start_leader(config: LeaderConfig, epoch: LeaderEpoch, tasks: TermTaskGroup) {
    while let Err(error) = config.store.linearize().await {
        tracing::info!(error = &error as &dyn Error, "elected; waiting for a quorum");
        sleep(RETRY_AFTER).await;
    }
    let cluster_id = form_cluster(&config.store, config.forms_routed).await;
    if epoch.number > 0 {
        flush_log(&config.store).await;
    }
    record_tls(&config).await;
    let observer = Arc::new(Observer::new(config.store.clone()));
    let sessions = SessionContext {
        cluster_id,
        epoch,
        first_revision: config.store.snapshot().revision(),
        store: config.store.clone(),
        security: config.security.clone(),
        liveness: config.liveness.clone(),
        admission: SessionAdmission::default(),
        dispatch: DispatchState::default(),
        receivers: ReportSinks {
            heard: Arc::new(NodeContacts::new(&config.store.snapshot())),
            observer,
            measurements: Measurements::default(),
            autoscaler: Arc::default(),
        },
        tasks,
    };
    let services = ErasedArc::new(services(&config, sessions));
    start_controllers(&config, &services);
    tracing::info!(term = epoch.term, epoch = epoch.number, "this master is the leader");
    config.services.send_replace(Some(services));
}

/// Commits an empty command, as an election does. Otherwise, commands of the previous epoch could still be in the log,
/// and take effect after the new tasks have made their decisions without them.
async fn flush_log(store: &Store) {
    let empty =
        Command::by(Actor::Controller("leader".to_owned()), CommandKind::Observe { reports: Vec::new() });
    while let Err(error) = store.propose(empty.clone()).await {
        tracing::info!(error = &error as &dyn Error, "leading again; waiting for a quorum");
        sleep(RETRY_AFTER).await;
    }
}

/// Builds the services that the API uses from the session context.
fn services(config: &LeaderConfig, sessions: SessionContext) -> LeaderServices {
    let SessionContext { dispatch, receivers, tasks, .. } = &sessions;
    let volumes = VolumeStreams::new("volume tasks", dispatch.registry.clone(), tasks.clone());
    let images = LeaderImages::new(&sessions);
    let holders = HolderLinks::new(images.clone(), sessions.epoch);
    let exec = Arc::new(ExecStreams::new("commands", dispatch.registry.clone(), tasks.clone()));
    let (store, security, usage) =
        (config.store.clone(), config.security.clone(), receivers.measurements.usage.clone());
    let volumes = LeaderVolumes::new(store, security, Arc::new(volumes), holders, exec.clone(), usage);
    let logs = Arc::new(LogStreams::new("logs", dispatch.registry.clone(), tasks.clone()));
    LeaderServices {
        volumes: Arc::new(volumes),
        images,
        log_reads: LogReads::new(config.store.clone(), logs.clone()),
        log_transfers: LogTransfers::new(config.store.clone(), logs.clone()),
        logs,
        stored_metrics: config.stored_metrics.clone(),
        exec,
        measurements: receivers.measurements.clone(),
        backups: config.backups.clone(),
        autoscaler: receivers.autoscaler.clone(),
        pools: Mutex::default(),
        alerts: LeaderAlerts { notifier: config.notifier.clone(), facts: Mutex::default() },
        sessions: Arc::new(sessions),
    }
}

/// Starts the control loops, which stop with the leader's epoch. Loops that change what runs do not start until an open
/// recovery has finished.
fn start_controllers(config: &LeaderConfig, services: &ErasedArc<LeaderServices>) {
    let LeaderServices { sessions, measurements, .. } = &**services;
    let (store, tasks) = (&config.store, &sessions.tasks);
    let dispatcher = DispatchDriver::new(sessions.clone());
    tasks.spawn_vital("dispatcher", |stop| dispatcher.run(stop));
    let controllers = config.settings().observing_controllers(&store.snapshot(), driver::time(services));
    driver::start(controllers, services, &config.providers());
    let backups = config.backups.clone();
    tasks.spawn_vital("backups", |stop| backups::run(store.clone(), backups, stop));
    tasks.spawn_vital("recorder", |stop| recorder::run(services.clone(), stop));
    let stored = config.stored_metrics.clone();
    tasks.spawn_until_end(stored.follow(store.clone(), measurements.history.clone(), sessions.epoch));
    tasks.spawn_vital_until_end("upgrade", upgrade::run(store.clone()));
    tasks.spawn_vital_until_end("comparison", state_comparison::run(store.clone()));
    // Users restore volumes during a recovery.
    tasks.spawn_vital("volume tasks", |stop| services.volumes.clone().run(stop));
    if store.snapshot().recovery().is_none() {
        return start_deciding_controllers(config, services);
    }
    tracing::warn!(
        "the state was restored from a backup; nothing will be started, stopped or moved until you run \
         skein recovery finish"
    );
    let (config, services) = (config.clone(), services.clone());
    tasks.spawn_vital("recovery", |stop| async move {
        let mut applied = config.store.changed();
        let finished = applied.wait_for(|_| config.store.snapshot().recovery().is_none());
        if let Some(Ok(_)) = stop.run_until_cancelled(finished).await {
            tracing::info!("the recovery is finished");
            start_deciding_controllers(&config, &services);
        }
    });
}

/// Starts the control loops that decide what runs, and where.
fn start_deciding_controllers(config: &LeaderConfig, services: &ErasedArc<LeaderServices>) {
    let LeaderServices { sessions, measurements, autoscaler, .. } = &**services;
    let (store, period, tasks) = (&config.store, config.autoscale_period, &sessions.tasks);
    let controllers = config.settings().deciding_controllers(&store.snapshot(), driver::time(services));
    driver::start(controllers, services, &config.providers());
    let polling = sources::run(store.clone(), autoscaler.clone(), services.exec.clone(), period);
    tasks.spawn_vital_until_end("sources", polling);
    let certificates = CertificateLoop {
        store: store.clone(),
        security: config.security.clone(),
        served: measurements.certificates.clone(),
        providers: config.providers(),
    };
    tasks.spawn_vital_until_end("certificates", certificates.run());
    tasks.spawn_vital("images", |stop| services.images.clone().maintain(stop));
}

/// Records that the cluster requires TLS, for a new cluster that has had a cluster key from the start.
async fn record_tls(config: &LeaderConfig) {
    let store = &config.store;
    if config.security.accepts_plain() || store.snapshot().access().requires_tls {
        return;
    }
    let kind = CommandKind::Access(AccessCommand::RequireTls);
    let command = Command::by(Actor::Controller("leader".to_owned()), kind);

    if let Err(error) = store.propose(command).await {
        // The next leader retries.
        tracing::warn!(error = &error as &dyn Error, "cannot record that the cluster requires TLS");
    }
}

/// Returns the cluster's id, which the first leader chooses.
async fn form_cluster(store: &Store, routed: bool) -> ClusterId {
    loop {
        if let Some(id) = store.snapshot().cluster_id() {
            return id;
        }
        let id = ClusterId::from_random(rand::random());
        let level = upgrade::common_level(&store.versions().await).max(FeatureLevel::FLOOR);
        let kind = CommandKind::FormCluster { id, level, routed };
        let actor = Actor::Controller("leader".to_owned());
        let command = Command::by(actor, kind);
        match store.propose(command).await.map(|committed| committed.outcome) {
            Ok(Ok(CommandOutcome::Cluster(id))) => return id,
            Ok(other) => tracing::error!(?other, "cannot initialize the cluster"),
            Err(error) => tracing::warn!(error = &error as &dyn Error, "the cluster is not initialized yet"),
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Announces this master's addresses until the membership contains them. Initial masters know only the cluster
/// addresses of each other, and a master may move between two starts.
///
/// `is_listed`: the cluster address was also given to the other masters, and is not just the address on which this one
/// listens.
pub async fn announce(store: Store, me: MemberNode, is_listed: bool) {
    let mut pause = RETRY_AFTER;
    loop {
        let members = store.status().members;
        // A master that waits to be added announces nothing, because that would add it.
        if let Some(known) = members.iter().find(|member| member.name == me.name) {
            let has_moved = is_listed && known.cluster_address != me.cluster_address;
            // Announce the API address first and separately, because the leader may reject the cluster address.
            // That is impossible while the leader cannot reach this master.
            let is_cut_off = has_moved && store.leadership().borrow().leader_id.is_none();
            let cluster_address = if known.api_address != me.api_address && !is_cut_off {
                known.cluster_address.clone()
            } else if has_moved {
                me.cluster_address.clone()
            } else {
                return;
            };
            match store.add_master(MemberNode { cluster_address, ..me.clone() }).await {
                Ok(()) => {}
                // This may be permanent: the list of initial masters may be older than the membership.
                Err(error @ MembershipError::Refused(_)) => {
                    tracing::debug!(error = &error as &dyn Error, "cannot announce this master's addresses");
                    pause = (pause * 2).min(ANNOUNCE_EVERY);
                }
                // Another change is in progress, or there is no leader.
                Err(error) => {
                    let error = &error as &dyn Error;
                    tracing::debug!(error, "failed to announce this master's addresses; retrying");
                }
            }
        }
        sleep(pause).await;
    }
}
