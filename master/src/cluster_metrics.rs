//! Metrics of this master and, while it leads, of the cluster. They are collected here and computed by the core's
//! catalogue.
//!
//! Invariant: recorded history, alert rules and scrapers all use the same samples. Only the leader reports metrics of
//! the cluster, so sums over all masters are correct.

pub mod recorder;

use std::{
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use skein_common::{
    NodeId, Timestamp,
    load::LoadSums,
    metric::process,
    usage::{HostUsage, InstanceUsage},
};
use skein_master_metrics::{
    backfill::Backfill,
    catalogue::{self, ClusterFacts, MasterFacts, MemberFacts, StoreFacts},
    instance_counters::InstanceCounters,
    series::{Sample, SeriesStore},
};
use tokio::sync::watch;

use crate::{
    backup::Backups,
    clock::Beginning,
    controllers::{alerts::LeaderAlerts, liveness::NodeContacts},
    leadership::LeaderHandle,
    load,
    measurements::Measurements,
    meter::Meter,
    sessions::registry::Registry,
    store::{Role, Store},
};

/// How long a change of the wall clock is reported.
const TELL_CLOCK_SET: Duration = Duration::from_mins(15);

/// The leader's recent history of metrics.
#[derive(Debug)]
pub struct MetricHistory {
    store: Mutex<SeriesStore>,
    tally: Mutex<InstanceCounters>,
    /// The start of the history, and by how much the clock was set at that moment.
    began: Mutex<(Beginning, Duration)>,
    past: Mutex<Backfill>,
    /// Time of the first recording.
    first: OnceLock<Timestamp>,
    /// Durations of the planner's passes.
    pub planner: Meter,
    recorded: watch::Sender<Timestamp>,
}

impl Default for MetricHistory {
    fn default() -> Self {
        Self {
            store: Mutex::default(),
            tally: Mutex::default(),
            began: Mutex::new((Beginning::now(), Duration::ZERO)),
            past: Mutex::default(),
            first: OnceLock::new(),
            planner: Meter::default(),
            recorded: watch::Sender::new(Timestamp::default()),
        }
    }
}

impl MetricHistory {
    /// Locks the history. Recording waits while a query holds the lock.
    pub fn lock(&self) -> MutexGuard<'_, SeriesStore> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notifies of each new recording, after which alert rules are evaluated.
    #[must_use]
    pub fn recorded(&self) -> watch::Receiver<Timestamp> {
        self.recorded.subscribe()
    }

    fn began(&self) -> MutexGuard<'_, (Beginning, Duration)> {
        self.began.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long the history has been recorded. While it is short, alerts do not conclude anything from missing samples.
    #[must_use]
    pub fn recording_for(&self) -> Duration {
        self.began().0.elapsed()
    }

    /// By how much the clock was set recently.
    fn clock_set(&self) -> Duration {
        let (beginning, by) = *self.began();
        if beginning.elapsed() < TELL_CLOCK_SET { by } else { Duration::ZERO }
    }

    /// Starts a new history if the clock was set, because times before and after that are not comparable.
    fn look_at_clock(&self) {
        let mut began = self.began();
        if let Some(by) = began.0.clock_set() {
            *began = (Beginning::now(), by);
            *self.lock() = SeriesStore::default();
        }
    }

    /// Records the present samples of the cluster.
    fn record(&self, cluster: &ClusterMetrics) {
        self.look_at_clock();
        // Use the cluster's time, because alerts compare samples with times in the state.
        let now = cluster.store.now();
        self.tally.lock().unwrap_or_else(PoisonError::into_inner).look(&cluster.store.snapshot());
        let samples = cluster.samples(now);
        // At the first recording some agents have not connected yet. A sum over the others would stay in the history as
        // a wrong value.
        let first = *self.first.get_or_init(|| now);
        self.lock().record(now, samples);
        if first < now {
            let past = std::mem::take(&mut *self.past());
            past.record(&cluster.store.snapshot(), first, |at, samples| self.lock().record(at, samples));
        }
        self.recorded.send_replace(now);
    }

    fn past(&self) -> MutexGuard<'_, Backfill> {
        self.past.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores what a node measured before this master became the leader.
    pub fn remember(&self, node: NodeId, host: HostUsage, instances: Vec<InstanceUsage>) {
        self.past().take(node, host, instances);
    }

    fn facts(&self) -> StoreFacts {
        let store = self.lock();
        StoreFacts { series: store.len(), runs: store.runs(), dropped: store.dropped() }
    }
}

/// What the metrics of the cluster are computed from.
#[derive(Debug)]
pub struct ClusterMetrics {
    pub store: Store,
    pub measurements: Measurements,
    pub sessions: Arc<Registry>,
    pub heard: Arc<NodeContacts>,
    pub alerts: Arc<LeaderAlerts>,
    pub backups: Backups,
}

impl ClusterMetrics {
    /// Records the present samples into the history.
    pub fn record(&self) {
        self.measurements.history.record(self);
    }

    /// All samples that the leader can compute.
    #[must_use]
    pub fn samples(&self, now: Timestamp) -> Vec<Sample> {
        let state = self.store.snapshot();
        let Measurements { usage, load, history } = &self.measurements;
        let recent = load.recent(load::KEEP);
        let load =
            LoadSums::of(recent.iter().map(|(node, reports)| (*node, reports.iter().map(AsRef::as_ref))));
        let tally = history.tally.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let facts = ClusterFacts {
            now,
            state: &state,
            hosts: &usage.hosts(),
            usage: &usage.containers(),
            load: &load,
            sessions: &self.sessions.nodes(),
            held: &self.heard.held(),
            tally: &tally,
            planner: &history.planner.read(),
            series: history.facts(),
            alerts: &self.alerts.facts(),
            backups: self.backups.facts(),
            clock_set: history.clock_set(),
        };
        let mut samples = catalogue::of_cluster(&facts);
        samples.extend(of_master(&self.store));
        samples
    }
}

fn of_master(store: &Store) -> Vec<Sample> {
    let status = store.status();
    let leadership = store.leadership().borrow().clone();
    let members = status.members.into_iter().map(|member| MemberFacts {
        name: member.name,
        is_voter: member.role == Role::Voter,
        matched: member.matched,
        state_differs: member.state_differs,
    });
    let process = std::fs::read_to_string("/proc/self/stat").ok();
    let process = process.as_deref().and_then(process::parse).unwrap_or_default();
    catalogue::of_master(&MasterFacts {
        name: status.name,
        version: env!("CARGO_PKG_VERSION"),
        is_leader: leadership.is_self,
        has_leader: leadership.leader_id.is_some(),
        term: status.term,
        last_log: status.last_log,
        committed: status.committed,
        applied: status.applied,
        snapshot: status.snapshot,
        members: members.collect(),
        fsync: store.syncs(),
        commands: store.commands(),
        started_at: store.opened_at(),
        memory_bytes: process.resident_pages.saturating_mul(process::PAGE_BYTES),
        cpu_seconds: process.cpu_seconds,
    })
}

/// The metrics that this master exposes to a scraper.
#[must_use]
pub fn exposition(store: &Store, leader: &LeaderHandle) -> String {
    let samples = match leader.try_services() {
        Some(leader) => leader.metrics.samples(store.now()),
        None => of_master(store),
    };
    catalogue::expose(samples)
}

/// The longest range that a query may cover.
pub const LONGEST_RANGE: Duration = Duration::from_hours(1);
