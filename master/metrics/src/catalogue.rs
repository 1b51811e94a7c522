//! Computes all metrics that the masters export, as a pure function.
//!
//! Invariant: every sample's name is in [`MASTERS`] (checked by a test), as is every name in the documentation, the
//! dashboard and the default rules. A metric uses the kube-state-metrics name if it has the same meaning, and the
//! prefix `skein_` otherwise. Only the leader computes cluster metrics. Each master adds metrics about itself.
//!
//! See `metrics` in the `agent` crate for the metrics that agents export.

mod alerts;
mod certificate;
mod instance;
mod kube;
mod master;
mod node;
mod pool;
mod service;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    ConfigId, InstanceId, NodeId, ServiceId, Timestamp,
    metric::{
        MetricLabels, MetricType,
        catalogue::{MASTERS, MetricDefinition},
        exposition::ExpositionWriter,
        load::{LatencyHistogram, LoadSums},
        usage::{HostUsage, InstanceUsage},
    },
};
use skein_master_state::ClusterState;

use super::{
    instance_counters::InstanceCounters,
    series::{DroppedCounts, Sample},
};
use crate::alerting::AlertFacts;

/// The leader's data that is not part of the replicated state.
#[derive(Debug, Clone, Copy)]
pub struct ClusterFacts<'a> {
    pub now: Timestamp,
    pub state: &'a ClusterState,
    /// Only nodes with a session.
    pub hosts: &'a BTreeMap<NodeId, HostUsage>,
    pub usage: &'a BTreeMap<InstanceId, InstanceUsage>,
    pub load: &'a LoadSums,
    /// Nodes with a session.
    pub sessions: &'a BTreeSet<NodeId>,
    /// Nodes that are not marked as down because too many nodes are late at the same time.
    pub held: &'a BTreeSet<NodeId>,
    /// Nodes with a condition that breaks traffic, and the main cause.
    pub degraded: &'a BTreeMap<NodeId, String>,
    /// Overloaded nodes, and the service that would relieve each if it were allowed to move.
    pub relief_blockers: &'a BTreeMap<NodeId, ServiceId>,
    pub tally: &'a InstanceCounters,
    pub planner: &'a DurationSummary,
    pub series: StoreFacts,
    pub alerts: &'a AlertFacts,
    pub backups: BackupFacts,
    /// The size of a recent step of the leader's clock.
    pub clock_set: Duration,
    /// When the certificate in each config or secret of a route expires.
    pub certificate_expiry: &'a BTreeMap<ConfigId, Timestamp>,
}

/// Statistics of the time series store itself.
#[derive(Debug, Clone, Copy, Default)]
pub struct StoreFacts {
    pub series: usize,
    pub runs: usize,
    pub dropped: DroppedCounts,
}

/// Status of the leader's scheduled backups. All fields are `None` if it takes none.
#[derive(Debug, Clone, Copy, Default)]
pub struct BackupFacts {
    /// When the last successful backup was taken.
    pub last: Option<Timestamp>,
    /// When the last successful backup becomes too old.
    pub overdue_at: Option<Timestamp>,
    /// Whether the latest backup failed the last restore test.
    pub restore_failed: Option<bool>,
}

/// A master's own status.
#[derive(Debug, Clone, Default)]
pub struct MasterFacts {
    pub name: String,
    pub version: &'static str,
    pub is_leader: bool,
    pub has_leader: bool,
    pub term: u64,
    pub recent_elections: usize,
    pub last_log: u64,
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    pub members: Vec<MemberFacts>,
    pub fsync: DurationSummary,
    /// Number of applied commands, by actor and by whether they were accepted.
    pub commands: BTreeMap<(String, bool), u64>,
    pub started_at: Timestamp,
    pub memory_bytes: u64,
    pub cpu_seconds: f64,
    pub disk_free_bytes: Option<u64>,
}

/// A member of the control plane.
#[derive(Debug, Clone, Default)]
pub struct MemberFacts {
    pub name: String,
    pub is_voter: bool,
    /// It responds to heartbeats. Only the leader knows this.
    pub is_up: bool,
    /// The highest index known to be in the member's log. For other members, only the leader knows this.
    pub matched: Option<u64>,
    /// Its state differed from the majority's at the last comparison. Only the leader knows this.
    pub state_differs: bool,
}

/// Statistics of durations.
#[derive(Debug, Clone, Default)]
pub struct DurationSummary {
    pub count: u64,
    pub seconds: f64,
    /// Durations of the last minute.
    pub lately: LatencyHistogram,
}

/// Collects samples.
#[derive(Debug, Default)]
pub(super) struct SampleCollector(Vec<Sample>);

impl SampleCollector {
    pub(super) fn put(&mut self, name: &'static str, labels: &MetricLabels, value: f64) {
        self.0.push(Sample { name, labels: labels.clone(), value });
    }

    pub(super) fn count(&mut self, name: &'static str, labels: &MetricLabels, value: u64) {
        self.put(name, labels, float(value));
    }

    /// Adds nothing when the value is unknown.
    pub(super) fn known(&mut self, name: &'static str, labels: &MetricLabels, value: Option<u64>) {
        if let Some(value) = value {
            self.count(name, labels, value);
        }
    }

    /// Adds nothing when the whole is zero.
    pub(super) fn ratio(&mut self, name: &'static str, labels: &MetricLabels, part: u64, whole: u64) {
        if whole > 0 {
            self.put(name, labels, float(part) / float(whole));
        }
    }

    pub(super) fn put_bool(&mut self, name: &'static str, labels: &MetricLabels, value: bool) {
        self.put(name, labels, f64::from(u8::from(value)));
    }

    /// `names` are the metric names for the quantiles, the sum and the count.
    pub(super) fn timing(
        &mut self,
        names: [&'static str; 3],
        labels: &MetricLabels,
        timing: &DurationSummary,
    ) {
        for part in QUANTILES {
            if let Some(value) = timing.lately.quantile(part) {
                self.put(names[0], &labels.with("quantile", part.to_string()), value.as_secs_f64());
            }
        }
        self.put(names[1], labels, timing.seconds);
        self.count(names[2], labels, timing.count);
    }
}

/// The quantiles of latencies and durations.
pub(super) const QUANTILES: [f64; 3] = [0.5, 0.95, 0.99];

/// Counts above 2⁵³ lose their last digits, which does not matter here.
#[allow(clippy::cast_precision_loss)]
pub(super) const fn float(value: u64) -> f64 {
    value as f64
}

/// Converts thousandths of a core to cores.
pub(super) fn cores(millis: u64) -> f64 {
    float(millis) / 1_000.0
}

/// Finds a metric of the masters by name.
#[must_use]
pub fn find(name: &str) -> Option<&'static MetricDefinition> {
    MASTERS.iter().find(|metric| metric.name == name)
}

/// Computes the metrics of the cluster. Once there are more than `max_samples`, the remaining instances are skipped.
#[must_use]
pub fn of_cluster(facts: &ClusterFacts<'_>, max_samples: usize) -> Vec<Sample> {
    let mut samples = SampleCollector::default();
    node::write(&mut samples, facts);
    service::write(&mut samples, facts);
    instance::write(&mut samples, facts, max_samples);
    master::write_leader(&mut samples, facts);
    alerts::write(&mut samples, facts);
    certificate::write(&mut samples, facts);
    pool::write(&mut samples, facts);
    let is_failing = facts.state.settings().entry_point.problem.is_some();
    samples.put_bool("skein_entry_point_provider_failing", &MetricLabels::default(), is_failing);
    samples.0
}

/// Computes the resource usage at a time before this master became the leader, for objects that exist now.
#[must_use]
pub fn of_past(
    state: &ClusterState,
    hosts: &BTreeMap<NodeId, HostUsage>,
    usage: &BTreeMap<InstanceId, InstanceUsage>,
) -> Vec<Sample> {
    let mut samples = SampleCollector::default();
    node::write_past(&mut samples, state, hosts);
    service::write_past(&mut samples, state, usage);
    instance::write_past(&mut samples, state, usage);
    samples.0
}

/// Computes a master's own metrics.
#[must_use]
pub fn of_master(facts: &MasterFacts) -> Vec<Sample> {
    let mut samples = SampleCollector::default();
    master::write(&mut samples, facts);
    samples.0
}

/// Converts the free disk space of other masters, by name, to the samples that they export.
#[must_use]
pub fn of_peer_disks(free_bytes: &BTreeMap<String, u64>) -> Vec<Sample> {
    let mut samples = SampleCollector::default();
    for (name, free) in free_bytes {
        samples.count("skein_master_disk_free_bytes", &[("master", name.as_str())].into(), *free);
    }
    samples.0
}

/// Writes samples in the Prometheus text format, in the order of the catalogue. The parts of a summary follow its name.
#[must_use]
pub fn expose(mut samples: Vec<Sample>) -> String {
    let place = |name: &str| MASTERS.iter().position(|metric| metric.name == name);
    let places: BTreeMap<&'static str, Option<usize>> =
        samples.iter().map(|sample| (sample.name, place(sample.name))).collect();
    samples.sort_by(|one, next| {
        let key = |sample: &Sample| places.get(sample.name).copied().flatten();
        key(one).cmp(&key(next)).then_with(|| one.labels.cmp(&next.labels))
    });
    let mut text = ExpositionWriter::default();
    let mut told = "";
    for sample in &samples {
        let Some(metric) = places.get(sample.name).copied().flatten().and_then(|at| MASTERS.get(at)) else {
            continue;
        };
        if told != metric.name {
            told = metric.name;
            if metric.kind != MetricType::Histogram {
                write_head(&mut text, metric);
            }
        }
        text.labelled(sample.name, sample.labels.iter(), sample.value);
    }
    text.finish()
}

/// `_sum` and `_count` belong to the family of their summary.
fn write_head(text: &mut ExpositionWriter, metric: &MetricDefinition) {
    let family = ["_sum", "_count"].iter().find_map(|end| metric.name.strip_suffix(end));
    if family.and_then(find).is_some_and(|family| family.kind == MetricType::Summary) {
        return;
    }
    text.family(metric.name, metric.kind, metric.help);
}

pub(super) fn seconds_since(now: Timestamp, earlier: Timestamp) -> f64 {
    now.since(earlier).as_secs_f64()
}

/// The labels of a service and of its instances.
pub(super) fn service_labels(state: &ClusterState, service: ServiceId) -> MetricLabels {
    let spec = state.service(service).map(|service| &service.spec);
    let name = spec.map_or_else(|| service.to_string(), |spec| spec.name.clone());
    let stack = spec.map_or_else(String::new, |spec| spec.stack().to_owned());
    MetricLabels::from([("service", name), ("stack", stack)])
}
