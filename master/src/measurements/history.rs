//! The recent values of all metrics, which the leader uses to serve queries and evaluate alert rules.
//!
//! See `leadership/cluster_metrics.rs` for how and when the values are computed.

use std::{sync::OnceLock, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use skein_common::{
    NodeId, Timestamp,
    metric::usage::{HostUsage, InstanceUsage},
};
use skein_master_consensus::{meter::Meter, store::Store};
use skein_master_metrics::{
    backfill::Backfill,
    catalogue::StoreFacts,
    instance_counters::InstanceCounters,
    series::{Sample, SeriesStore},
};
use skein_os::clock::ClockAnchor;
use tokio::sync::watch;

/// How long a jump of the wall clock is reported.
const TELL_CLOCK_SET: Duration = Duration::from_mins(15);

/// The leader's recent history of metrics.
#[derive(Debug)]
pub struct MetricHistory {
    store: Mutex<SeriesStore>,
    tally: Mutex<InstanceCounters>,
    /// When the history started, and the size of the clock jump that restarted it, if any.
    began: Mutex<(ClockAnchor, Duration)>,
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
            began: Mutex::new((ClockAnchor::now(), Duration::ZERO)),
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
        self.store.lock()
    }

    /// Notifies of each new recording, after which alert rules are evaluated.
    #[must_use]
    pub fn recorded(&self) -> watch::Receiver<Timestamp> {
        self.recorded.subscribe()
    }

    /// How long the history has been recording. While it is short, alerts draw no conclusions from missing samples.
    #[must_use]
    pub fn recording_for(&self) -> Duration {
        self.began.lock().0.elapsed()
    }

    /// The size of a recent jump of the wall clock, or zero.
    pub fn clock_set(&self) -> Duration {
        let (beginning, by) = *self.began.lock();
        if beginning.elapsed() < TELL_CLOCK_SET { by } else { Duration::ZERO }
    }

    /// Resets the history if the wall clock has jumped, because timestamps across the jump are not comparable.
    fn reset_on_clock_jump(&self) {
        let mut began = self.began.lock();
        if let Some(by) = began.0.clock_set() {
            *began = (ClockAnchor::now(), by);
            *self.lock() = SeriesStore::default();
        }
    }

    /// Records the cluster's current samples.
    pub fn record(&self, store: &Store, sample: impl FnOnce(Timestamp) -> Vec<Sample>) {
        self.reset_on_clock_jump();
        // Use the cluster's time, because alerts compare samples with times in the state.
        let now = store.now();
        self.tally.lock().update_from_state(&store.snapshot());
        let samples = sample(now);
        // Do not backfill at the first recording: some agents have not connected yet, and a sum over the others would
        // remain in the history as an incorrect value.
        let first = *self.first.get_or_init(|| now);
        self.lock().record(now, samples);
        if first < now {
            let past = std::mem::take(&mut *self.past.lock());
            past.record(&store.snapshot(), first, |at, samples| self.lock().record(at, samples));
        }
        self.recorded.send_replace(now);
    }

    /// Stores what a node measured before this master became the leader.
    pub fn add_backfill(&self, node: NodeId, host: HostUsage, instances: Vec<InstanceUsage>) {
        self.past.lock().take(node, host, instances);
    }

    pub fn counters(&self) -> InstanceCounters {
        self.tally.lock().clone()
    }

    pub fn facts(&self) -> StoreFacts {
        let store = self.lock();
        StoreFacts { series: store.len(), runs: store.runs(), dropped: store.dropped() }
    }
}
