//! The cluster's recent time series, held in the leader's memory. Alert rules are evaluated over them, and `/metrics`
//! and `skein metrics query` expose them.
//!
//! A new leader starts with the last few minutes of measurements, which the agents send it. `blocks` outlast a leader.
//! See `catalogue` for the list of metrics and `expression` for queries.
//!
//! Invariant: memory use is bounded, regardless of what is recorded. When the store is full, per-instance series are
//! evicted before service, node and cluster series, so that service alerts keep their data. Series are run-length
//! encoded, so constant values take no extra space.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use skein_common::Timestamp;
pub use skein_common::metric::{
    LabelMatcher, MatchOp, MetricLabels, MetricType, ParseSelectorError, SeriesSelector,
};

/// Time between two recordings.
pub const RECORD_EVERY: Duration = Duration::from_secs(15);
/// A series is stale when its latest point is this much older than the latest recording, which means that it was absent
/// from three recordings.
pub const STALE_AFTER: Duration = Duration::from_secs(45);
/// Only per-instance series have this label. They are numerous, so their retention is shorter.
pub const INSTANCE_LABEL: &str = "instance_id";
/// Maximum time between two points of one run.
pub(crate) const GAP: Duration = Duration::from_secs(38);
/// Resolution of the stored times.
pub const TICK_MS: u64 = 100;

/// The current value of one metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Sample {
    pub name: &'static str,
    pub labels: MetricLabels,
    pub value: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Point {
    pub at: Timestamp,
    pub value: f64,
}

/// The values of one metric over time.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    pub name: &'static str,
    pub labels: MetricLabels,
    /// Oldest first, at least one.
    pub points: Vec<Point>,
}

/// Selects series by name and labels.
pub type SeriesFilter<'a> = &'a dyn Fn(&str, &MetricLabels) -> bool;

/// Limits of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeriesLimits {
    /// Retention of cluster, node and service series.
    pub keep: Duration,
    /// Retention of per-instance series.
    pub keep_instances: Duration,
    /// Maximum number of series. Further ones are dropped.
    pub series: usize,
    /// Maximum number of runs in all series (16 bytes each). Above this, the oldest data is removed.
    pub runs: usize,
}

impl Default for SeriesLimits {
    /// At most 64 MiB of runs, and about as much for names and labels.
    fn default() -> Self {
        Self {
            keep: Duration::from_hours(1),
            keep_instances: Duration::from_mins(15),
            series: 200_000,
            runs: 4_000_000,
        }
    }
}

/// The data that was dropped since the store was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DroppedCounts {
    /// Samples of new series beyond the limit.
    pub samples: u64,
    /// Runs that were removed early.
    pub runs: u64,
    /// Samples whose value is not a finite number.
    pub invalid: u64,
}

/// An interval during which the value was constant.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Run {
    /// In ticks since the origin of the store.
    first: u32,
    last: u32,
    value: f64,
}

/// Oldest first, without overlaps.
type Runs = VecDeque<Run>;

/// Bounded time series of the recent past.
#[derive(Debug, Clone, Default)]
pub struct SeriesStore {
    limits: SeriesLimits,
    /// The time of tick 0.
    origin: Option<Timestamp>,
    /// Time of the latest recording.
    newest: Timestamp,
    series: BTreeMap<&'static str, BTreeMap<MetricLabels, Runs>>,
    count: usize,
    runs: usize,
    dropped: DroppedCounts,
}

impl SeriesStore {
    #[must_use]
    pub fn new(limits: SeriesLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Records the samples for one timestamp. A timestamp before the latest recording backfills a gap.
    pub fn record(&mut self, at: Timestamp, samples: impl IntoIterator<Item = Sample>) {
        // Leaves room for the earlier measurements that agents send.
        let origin = *self.origin.get_or_insert(at - self.limits.keep);
        let Some(tick) = tick(origin, at) else { return };
        let (finite, invalid): (Vec<_>, Vec<_>) =
            samples.into_iter().partition(|sample| sample.value.is_finite());
        self.dropped.invalid += invalid.len() as u64;
        let (of_instances, others): (Vec<_>, Vec<_>) =
            finite.into_iter().partition(|sample| is_of_instance(&sample.labels));
        self.evict_instance_series(&others);
        for sample in others.into_iter().chain(of_instances) {
            self.put(tick, sample);
        }
        // A backfill has dozens of recent timestamps, and none of them makes anything expire.
        if at >= self.newest {
            self.newest = at;
            self.forget_before(at, self.limits.keep, self.limits.keep_instances);
        }
        self.shrink();
    }

    /// Evicts per-instance series when the other series would not fit.
    fn evict_instance_series(&mut self, others: &[Sample]) {
        let free = self.limits.series.saturating_sub(self.count);
        if others.len() <= free {
            return;
        }
        let is_new = |sample: &&Sample| {
            self.series.get(sample.name).is_none_or(|of_name| !of_name.contains_key(&sample.labels))
        };
        let mut lacking = others.iter().filter(is_new).count().saturating_sub(free);
        if lacking == 0 {
            return;
        }
        // Evict more than necessary, because more services may follow soon.
        lacking += self.limits.series / 64;
        self.retain(|_, labels, _| {
            let goes = lacking > 0 && is_of_instance(labels);
            lacking -= usize::from(goes);
            !goes
        });
    }

    fn put(&mut self, tick: u32, sample: Sample) {
        let of_name = self.series.entry(sample.name).or_default();
        let is_full = self.count >= self.limits.series;
        let runs = match of_name.get_mut(&sample.labels) {
            Some(runs) => runs,
            None if is_full => {
                self.dropped.samples += 1;
                return;
            }
            None => {
                self.count += 1;
                of_name.entry(sample.labels).or_default()
            }
        };
        let before = runs.len();
        insert(runs, tick, sample.value);
        self.runs += runs.len() - before;
    }

    /// Removes all matching series, for example the series of deleted objects.
    pub fn forget(&mut self, selector: &SeriesSelector) {
        self.retain(|name, labels, _| !selector.selects(name, labels));
    }

    fn retain(&mut self, mut keeps: impl FnMut(&str, &MetricLabels, &mut Runs) -> bool) {
        let (mut count, mut runs) = (0, 0);
        self.series.retain(|name, of_name| {
            of_name.retain(|labels, found| {
                let stays = keeps(name, labels, found) && !found.is_empty();
                count += usize::from(stays);
                runs += if stays { found.len() } else { 0 };
                stays
            });
            !of_name.is_empty()
        });
        (self.count, self.runs) = (count, runs);
    }

    fn forget_before(&mut self, now: Timestamp, keep: Duration, keep_instances: Duration) {
        let Some(origin) = self.origin else { return };
        let since = |keep| tick(origin, now - keep).unwrap_or(0);
        let (since, since_of_instances) = (since(keep), since(keep_instances));
        self.retain(|_, labels, runs| {
            let since = if is_of_instance(labels) { since_of_instances } else { since };
            while runs.front().is_some_and(|run| run.last < since) {
                runs.pop_front();
            }
            true
        });
    }

    /// Evicts stale series first, then the oldest data of the remaining series.
    fn shrink(&mut self) {
        let before = self.runs;
        let (mut keep, mut keep_instances) = (self.limits.keep, self.limits.keep_instances);
        if self.runs > self.limits.runs {
            let stale = self.newest - STALE_AFTER;
            let stale = self.origin.and_then(|origin| tick(origin, stale)).unwrap_or(0);
            self.retain(|_, _, runs| runs.back().is_some_and(|run| run.last >= stale));
        }
        while self.runs > self.limits.runs && keep > RECORD_EVERY {
            if keep_instances > RECORD_EVERY {
                keep_instances /= 2;
            } else {
                keep /= 2;
            }
            self.forget_before(self.newest, keep, keep_instances);
        }
        self.dropped.runs += u64::try_from(before - self.runs).unwrap_or(u64::MAX);
    }

    /// The matching series that are not stale, with their points since `from`. Series without such points are omitted.
    #[must_use]
    pub fn select(&self, selector: &SeriesSelector, from: Timestamp) -> Vec<Series> {
        let stale = self.newest - STALE_AFTER;
        self.find(selector, from, |_, _, newest| newest >= stale)
    }

    /// Like [`Self::select`], but including series that no longer exist.
    #[must_use]
    pub fn history(&self, selector: &SeriesSelector, from: Timestamp) -> Vec<Series> {
        self.history_where(selector, from, &|_, _| true)
    }

    /// Like [`Self::history`], for the series that pass a filter.
    #[must_use]
    pub fn history_where(
        &self,
        selector: &SeriesSelector,
        from: Timestamp,
        filter: SeriesFilter<'_>,
    ) -> Vec<Series> {
        self.find(selector, from, |name, labels, _| filter(name, labels))
    }

    fn find(
        &self,
        selector: &SeriesSelector,
        from: Timestamp,
        wanted: impl Fn(&str, &MetricLabels, Timestamp) -> bool,
    ) -> Vec<Series> {
        let Some(origin) = self.origin else { return Vec::new() };
        let names = self.series.iter().filter(|(name, _)| selector.selects_name(name));
        let mut found = Vec::new();
        for (name, of_name) in names {
            for (labels, runs) in of_name.iter().filter(|(labels, _)| selector.selects_labels(labels)) {
                let newest = runs.back().map(|run| time(origin, run.last));
                if newest.is_some_and(|newest| wanted(name, labels, newest)) {
                    let points = points(origin, runs, from);
                    if !points.is_empty() {
                        found.push(Series { name, labels: labels.clone(), points });
                    }
                }
            }
        }
        found
    }

    /// Number of matching series, including those that no longer exist.
    #[must_use]
    pub fn count(&self, selector: &SeriesSelector, filter: SeriesFilter<'_>) -> usize {
        let of_names = self.series.iter().filter(|(name, _)| selector.selects_name(name));
        of_names
            .map(|(name, all)| {
                all.keys().filter(|labels| selector.selects_labels(labels) && filter(name, labels)).count()
            })
            .sum()
    }

    /// Time of the latest recording; zero before the first.
    #[must_use]
    pub const fn newest(&self) -> Timestamp {
        self.newest
    }

    /// Number of series.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.count
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Number of runs in all series.
    #[must_use]
    pub const fn runs(&self) -> usize {
        self.runs
    }

    #[must_use]
    pub const fn dropped(&self) -> DroppedCounts {
        self.dropped
    }
}

fn is_of_instance(labels: &MetricLabels) -> bool {
    labels.get(INSTANCE_LABEL).is_some()
}

/// `None` when the time is before the origin, or years after it.
fn tick(origin: Timestamp, at: Timestamp) -> Option<u32> {
    u32::try_from(at.unix_ms().checked_sub(origin.unix_ms())? / TICK_MS).ok()
}

fn time(origin: Timestamp, tick: u32) -> Timestamp {
    Timestamp::from_unix_ms(origin.unix_ms() + u64::from(tick) * TICK_MS)
}

fn ticks(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis() / u128::from(TICK_MS)).unwrap_or(u32::MAX)
}

/// Usually appends at the end. An existing value at the same time is kept.
fn insert(runs: &mut Runs, tick: u32, value: f64) {
    let at = runs.iter().rposition(|run| run.first <= tick).map_or(0, |at| at + 1);
    let next = runs.get(at).map(|run| run.first);
    if let Some(before) = at.checked_sub(1).and_then(|at| runs.get_mut(at)) {
        if tick <= before.last {
            return;
        }
        let is_same = before.value.to_bits() == value.to_bits() && tick - before.last <= ticks(GAP);
        if is_same && next.is_none_or(|next| next > tick) {
            before.last = tick;
            return;
        }
    }
    runs.insert(at, Run { first: tick, last: tick, value });
}

/// The points of a run, at the interval of recordings.
fn points(origin: Timestamp, runs: &Runs, from: Timestamp) -> Vec<Point> {
    let step = ticks(RECORD_EVERY);
    let from = tick(origin, from).unwrap_or(0);
    let start = runs.partition_point(|run| run.last < from);
    let mut points = Vec::new();
    for run in runs.range(start..) {
        let mut at = run.first;
        // The last point has its exact time, so the one before it must not be too close.
        while run.last.saturating_sub(at) > step / 2 {
            if at >= from {
                points.push(Point { at: time(origin, at), value: run.value });
            }
            at += step;
        }
        points.push(Point { at: time(origin, run.last), value: run.value });
    }
    points
}

#[cfg(test)]
mod tests;
