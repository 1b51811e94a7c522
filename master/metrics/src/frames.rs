//! The values of stored series, and their reduction to a lower resolution.

use std::time::Duration;

use skein_common::{
    Timestamp,
    metric::{MetricLabels, MetricType},
};

use crate::{
    catalogue,
    series::{GAP, Point, RECORD_EVERY, Series},
};

/// A gauge with up to this many constant stretches in an interval is summarized without loss. That covers the instance
/// counts during a job's run or a rollout.
const MAX_STRETCHES: usize = 3;

/// One sample, or the summary of consecutive samples.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Frame {
    /// The time of the last sample.
    pub at: Timestamp,
    /// The time since the first sample. `None` in a sample, and in a summary that version 0.4 wrote.
    pub span: Option<Duration>,
    /// For a counter, both values are that of the last sample.
    pub mean: f64,
    pub peak: f64,
}

/// A series on disk. A later version may have written it, so its name need not be in the catalogue.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredSeries {
    pub name: String,
    pub labels: MetricLabels,
    /// Oldest first.
    pub frames: Vec<Frame>,
}

impl From<Series> for StoredSeries {
    fn from(series: Series) -> Self {
        let frame = |Point { at, value }| Frame { at, span: None, mean: value, peak: value };
        Self {
            name: series.name.to_owned(),
            labels: series.labels,
            frames: series.points.into_iter().map(frame).collect(),
        }
    }
}

impl Frame {
    /// The time of the first sample.
    pub(crate) fn first(&self) -> Timestamp {
        self.at - self.span.unwrap_or_default()
    }

    /// Whether the series existed throughout the time between the two frames.
    pub(crate) fn adjoins(&self, next: &Self) -> bool {
        next.first().since(self.at) <= GAP
    }

    pub(crate) fn merge(frames: &[Self], is_counter: bool) -> Option<Self> {
        let last = *frames.last()?;
        let mut merged = Self { span: Some(last.at.since(frames.first()?.first())), ..last };
        if !is_counter {
            let mut mean = WeightedMean::default();
            for frame in frames {
                merged.mean = mean.add(frame.mean, frame.span.unwrap_or_default() + RECORD_EVERY);
                merged.peak = merged.peak.max(frame.peak);
            }
        }
        Some(merged)
    }
}

impl StoredSeries {
    /// Merges the samples within each interval of this length. No frame spans a time in which the series did not
    /// exist, so that series that never overlapped are not added up later.
    #[must_use]
    pub fn reduced(self, resolution: Duration) -> Self {
        let is_counter = is_counter(&self.name);
        let is_equal = |one: &Frame, next: &Frame| one.mean.to_bits() == next.mean.to_bits();
        let parts = intervals(&self.frames, resolution).flat_map(|frames| {
            let is_lossy = is_counter || frames.chunk_by(is_equal).count() > MAX_STRETCHES;
            frames.chunk_by(move |one, next| one.adjoins(next) && (is_lossy || is_equal(one, next)))
        });
        let frames = parts.filter_map(|frames| Frame::merge(frames, is_counter)).collect();
        Self { frames, ..self }
    }
}

/// Groups frames by the interval of this length in which they end.
pub(crate) fn intervals(frames: &[Frame], length: Duration) -> impl Iterator<Item = &[Frame]> {
    frames.chunk_by(move |one, next| align(one.at, length) == align(next.at, length))
}

pub(crate) fn is_counter(name: &str) -> bool {
    catalogue::find(name).is_some_and(|metric| metric.kind == MetricType::Counter)
}

/// A running mean, which is exact if all values are equal.
#[derive(Debug, Default)]
pub(crate) struct WeightedMean {
    first: Option<f64>,
    /// The weighted sum of the differences from the first value.
    excess: f64,
    seconds: f64,
}

impl WeightedMean {
    /// Adds a value that lasted for a nonzero time, and returns the new mean.
    pub(crate) fn add(&mut self, value: f64, lasted: Duration) -> f64 {
        let first = *self.first.get_or_insert(if value.is_finite() { value } else { 0.0 });
        self.excess += (value - first) * lasted.as_secs_f64();
        self.seconds += lasted.as_secs_f64();
        first + self.excess / self.seconds
    }
}

/// The start of the interval that contains `at`.
pub(crate) fn align(at: Timestamp, interval: Duration) -> Timestamp {
    Timestamp::from_unix_ms(at.unix_ms() - at.unix_ms() % (interval.as_secs().max(1) * 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_keep_their_mean_and_peak_and_counters_their_last_value() {
        for (name, first) in
            [("skein_service_ready", (4.0, 9.0)), ("skein_service_restarts_total", (4.0, 4.0))]
        {
            let point =
                |(second, value): (u64, f64)| Point { at: Timestamp::from_unix_ms(second * 1_000), value };
            let points = [(0, 1.0), (15, 9.0), (30, 2.0), (45, 4.0), (200, 5.0)].map(point).into();
            let series = StoredSeries::from(Series { name, labels: MetricLabels::default(), points });
            let frames = series.reduced(Duration::from_mins(5)).frames;
            let found: Vec<_> = frames.iter().map(|one| (one.at.unix_ms(), (one.mean, one.peak))).collect();
            assert_eq!(found, [(45_000, first), (200_000, (5.0, 5.0))]);
        }
    }
}
