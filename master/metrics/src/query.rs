//! Range queries: evaluates an expression at regular intervals, for `skein metrics query` and the sparklines in tables.
//!
//! Invariant: the cost is bounded, and is checked while data is read. An oversized result is truncated and
//! marked as such. The store is locked only while series are copied out of it.
//!
//! See `expression` for the query language.

mod step;
mod timeline;

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use skein_common::{
    Timestamp,
    metric::{MetricLabels, SeriesSelector},
};

pub use self::step::StepValue;
use self::{
    step::{LoadedSeries, Step},
    timeline::{JITTER, Recordings, Timeline},
};
use crate::{
    blocks::{BlockId, BlockSet, Tier},
    catalogue,
    expression::{EvalError, Expression},
    frames::{self, Frame, StoredSeries, align},
    series::{GAP, Point, RECORD_EVERY, STALE_AFTER, Series, SeriesFilter, SeriesLimits, SeriesStore},
};

/// Maximum number of points that an evaluation may read. This takes a few hundred milliseconds, and their frames at most 200 MB.
const MAX_TOUCHED: usize = 5_000_000;
/// Maximum number of values in a result, with 8 bytes each. The labels of a series count as `LABELS_COST` values.
const MAX_TOLD: usize = 400_000;
/// The size of a series' labels, counted in values.
const LABELS_COST: usize = 25;

/// The evaluation times: the end of the range, and earlier times at regular intervals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EvaluationTimes {
    pub count: usize,
    pub step: Duration,
}

/// The values of one series at all times.
#[derive(Debug, Clone, PartialEq)]
pub struct ResultSeries {
    pub labels: MetricLabels,
    /// One value for each time, oldest first; NaN where there is none.
    pub values: Vec<f64>,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct RangeQueryResult {
    /// The first time; zero when nothing has been recorded yet.
    pub start: Timestamp,
    pub step: Duration,
    /// The interval between the values that were read.
    pub resolution: Duration,
    /// Ordered by labels.
    pub curves: Vec<ResultSeries>,
    /// Number of series that were omitted because the result reached its size limit.
    pub left_out: usize,
}

/// Why a query has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error(
        "the query reads {series} series at {moments} steps, which exceeds the limit: select fewer \
         series, or use a shorter range or a longer step"
    )]
    TooMuch { series: usize, moments: usize },
    #[error(
        "older metrics have one value every five minutes: use windows of at least 10m, as in rate(x[10m]), \
         or a more recent time range"
    )]
    ShortWindow,
    #[error(transparent)]
    Evaluate(#[from] EvalError),
}

impl EvaluationTimes {
    /// Only the latest recording.
    pub const NOW: Self = Self { count: 1, step: RECORD_EVERY };

    /// As many evaluation times as fit in the range. The step is at least the recording interval.
    #[must_use]
    pub fn within(range: Duration, step: Duration) -> Self {
        let step = step.max(RECORD_EVERY);
        let count = usize::try_from(range.as_millis() / step.as_millis()).unwrap_or(usize::MAX);
        Self { count: count.saturating_add(1), step }
    }

    fn at(self, start: Timestamp, number: usize) -> Timestamp {
        start + self.step.saturating_mul(u32::try_from(number).unwrap_or(u32::MAX))
    }

    fn range(self) -> Duration {
        self.step.saturating_mul(u32::try_from(self.count.saturating_sub(1)).unwrap_or(u32::MAX))
    }
}

/// The parameters of a query besides its expression.
#[derive(Clone, Copy)]
pub struct QueryOptions<'a> {
    pub moments: EvaluationTimes,
    pub end: Timestamp,
    pub value: StepValue,
    /// When this leader started to record.
    pub recording_since: Timestamp,
    /// The series that the caller may read. Others affect neither the result nor an error.
    pub visible: SeriesFilter<'a>,
}

/// Number of points of a series in this time.
fn points_in(time: Duration, tier: Tier) -> usize {
    usize::try_from(time.as_secs() / tier.resolution().as_secs()).unwrap_or(usize::MAX)
}

/// The data of one selector, which is copied only once, but counted for each use.
struct Selection<'a> {
    selector: &'a SeriesSelector,
    /// How far each use reads back.
    uses: Vec<Duration>,
    series: BTreeMap<(&'static str, MetricLabels), Vec<Frame>>,
}

/// The data that an expression reads: first from stored blocks, then from the leader's memory.
pub struct RangeQuery<'a> {
    expression: &'a Expression,
    options: QueryOptions<'a>,
    tier: Tier,
    selections: Vec<Selection<'a>>,
    stored_points: usize,
    latest_recording: Timestamp,
}

impl<'a> RangeQuery<'a> {
    #[must_use]
    pub fn new(expression: &'a Expression, options: QueryOptions<'a>) -> Self {
        let mut selections: Vec<Selection<'a>> = Vec::new();
        for (selector, back) in expression.reads() {
            match selections.iter_mut().find(|known| known.selector == selector) {
                Some(known) => known.uses.push(back),
                None => selections.push(Selection { selector, uses: vec![back], series: BTreeMap::new() }),
            }
        }
        Self {
            expression,
            options,
            tier: Tier::Samples,
            selections,
            stored_points: 0,
            latest_recording: Timestamp::default(),
        }
    }

    fn start(&self) -> Timestamp {
        self.options.end - self.options.moments.range()
    }

    /// The time of the oldest point that the query reads.
    fn oldest(&self) -> Timestamp {
        let back = self.selections.iter().flat_map(|one| &one.uses).max().copied().unwrap_or_default();
        let step =
            if self.options.value == StepValue::Latest { Duration::ZERO } else { self.options.moments.step };
        self.start() - back - self.lookback().max(step)
    }

    /// Whether the leader's memory lacks a part of the range.
    #[must_use]
    pub fn needs_blocks(&self, now: Timestamp) -> bool {
        self.oldest() < self.options.recording_since.max(now - SeriesLimits::default().keep)
    }

    /// Chooses the resolution, and returns the blocks to pass to [`Self::add_stored`].
    ///
    /// # Errors
    /// A window is too short for the data that remains.
    pub fn choose_blocks(&mut self, blocks: &BlockSet) -> Result<Vec<BlockId>, QueryError> {
        let (moments, resolution) = (self.options.moments, Tier::Summaries.resolution());
        let has_samples = blocks.has_samples_since(self.oldest());
        let has_short_window = self.expression.shortest_window() < resolution * 2;
        if has_short_window && !has_samples {
            return Err(QueryError::ShortWindow);
        }
        let wants_samples =
            has_short_window || moments.step < resolution || self.options.value == StepValue::Latest;
        if !(has_samples && wants_samples) {
            self.tier = Tier::Summaries;
            self.options.moments = EvaluationTimes::within(moments.range(), moments.step.max(resolution));
        }
        Ok(blocks.covering(self.tier, self.oldest(), self.options.end + GAP))
    }

    #[must_use]
    pub fn reads_metric(&self, name: &str) -> bool {
        self.selections.iter().any(|one| one.selector.selects_name(name))
    }

    /// Adds a series from a block of this tier.
    ///
    /// # Errors
    /// The expression reads too much data.
    pub fn add_stored(&mut self, series: &StoredSeries, stored_as: Tier) -> Result<(), QueryError> {
        for selection in &mut self.selections {
            if selection.selector.selects(&series.name, &series.labels)
                && (self.options.visible)(&series.name, &series.labels)
                && let Some(metric) = catalogue::find(&series.name)
            {
                let points = frames_of(series.clone(), stored_as, self.tier, self.options.end);
                self.stored_points += points.len() * selection.uses.len();
                let known = selection.series.entry((metric.name, series.labels.clone()));
                known
                    .or_insert_with(|| {
                        self.stored_points += LABELS_COST;
                        Vec::new()
                    })
                    .extend(points);
            }
        }
        if self.stored_points > MAX_TOUCHED {
            let series = self.selections.iter().map(|one| one.series.len()).sum();
            return Err(QueryError::TooMuch { series, moments: self.options.moments.count });
        }
        Ok(())
    }

    /// Adds the points that the blocks lack, which completes the data.
    ///
    /// # Errors
    /// The expression would read too much data.
    pub fn add_recent(&mut self, store: &SeriesStore) -> Result<(), QueryError> {
        self.check_cost(store)?;
        self.latest_recording = store.newest();
        let oldest = self.oldest();
        for selection in &mut self.selections {
            selection.series.values_mut().for_each(put_in_order);
            for mut series in store.history_where(selection.selector, oldest, self.options.visible) {
                let known = selection.series.entry((series.name, series.labels.clone())).or_default();
                series.points.retain(|point| {
                    let nearest = known.get(known.partition_point(|frame| frame.at + JITTER < point.at));
                    known.last().is_none_or(|last| last.at < point.at)
                        || nearest.is_none_or(|frame| point.at + JITTER < frame.first())
                });
                known.extend(frames_of(series.into(), Tier::Samples, self.tier, self.options.end));
                put_in_order(known);
            }
        }
        Ok(())
    }

    fn check_cost(&self, store: &SeriesStore) -> Result<(), QueryError> {
        let moments = self.options.moments.count;
        let in_memory =
            points_in(store.newest().since(self.oldest()).min(SeriesLimits::default().keep), Tier::Samples);
        let (mut series, mut touched, mut copied) = (0, 0_usize, 0);
        for selection in &self.selections {
            let recent = store.count(selection.selector, self.options.visible);
            let count = recent.max(selection.series.len());
            copied += recent * in_memory;
            for back in &selection.uses {
                let each = points_in(back.saturating_add(self.lookback()), self.tier).saturating_mul(moments);
                (series, touched) = (series + count, touched.saturating_add(count.saturating_mul(each)));
            }
        }
        if touched.max(copied) > MAX_TOUCHED { Err(QueryError::TooMuch { series, moments }) } else { Ok(()) }
    }

    /// # Errors
    /// The elements of two vectors cannot be matched uniquely.
    pub fn evaluate_range(mut self) -> Result<RangeQueryResult, QueryError> {
        let (start, moments) = (self.start(), self.options.moments);
        let empty = RangeQueryResult {
            start,
            step: moments.step,
            resolution: self.tier.resolution(),
            ..RangeQueryResult::default()
        };
        if start.unix_ms() == 0 {
            return Ok(empty);
        }
        let mut curves: BTreeMap<MetricLabels, Vec<f64>> = BTreeMap::new();
        let (loaded, reduction) = (self.load(), self.reduction());
        for number in 0..moments.count {
            let step = self.step(&loaded, moments.at(start, number));
            for (labels, result) in step.evaluate(self.expression, &self.moments_of(&step), reduction)? {
                let values = curves.entry(labels).or_insert_with(|| vec![f64::NAN; moments.count]);
                if let Some(value) = values.get_mut(number) {
                    *value = result;
                }
            }
        }
        let room = MAX_TOLD / (moments.count + LABELS_COST);
        let left_out = curves.len().saturating_sub(room);
        let curves = curves.into_iter().take(room).map(|(labels, values)| ResultSeries { labels, values });
        Ok(RangeQueryResult { curves: curves.collect(), left_out, ..empty })
    }

    /// Converts the frames of each selection, and releases them.
    fn load(&mut self) -> Vec<Vec<LoadedSeries>> {
        let all = self.selections.iter().flat_map(|one| one.series.values()).map(Vec::as_slice);
        let recordings = Recordings::new(all, self.options.recording_since, self.latest_recording);
        let (tier, is_peak) = (self.tier, self.options.value == StepValue::Peak);
        let value = |frame: &Frame| if is_peak { frame.peak } else { frame.mean };
        let load = |((name, labels), mut frames): ((&'static str, MetricLabels), Vec<Frame>)| {
            let timeline = Timeline::new(&frames, value, &recordings);
            if tier == Tier::Summaries {
                // Functions over a window give each point the same weight.
                let (intervals, is_counter) =
                    (frames::intervals(&frames, tier.resolution()), frames::is_counter(name));
                frames = intervals.filter_map(|parts| Frame::merge(parts, is_counter)).collect();
            }
            let points = frames.iter().map(|frame| Point { at: frame.at, value: value(frame) }).collect();
            LoadedSeries { series: Series { name, labels, points }, timeline }
        };
        self.selections
            .iter_mut()
            .map(|one| std::mem::take(&mut one.series).into_iter().map(load).collect())
            .collect()
    }

    /// The mean of a running total is of no use, so an expression of plain counters has its last value.
    fn reduction(&self) -> StepValue {
        let is_total = |one: &Selection<'_>| {
            frames::is_counter(&one.selector.name) && one.uses.iter().all(Duration::is_zero)
        };
        if self.selections.iter().all(is_total) { StepValue::Latest } else { self.options.value }
    }

    fn step<'s>(&'s self, loaded: &'s [Vec<LoadedSeries>], to: Timestamp) -> Step<'s> {
        let from = to - self.options.moments.step;
        let selections = self.selections.iter().zip(loaded).map(|(selection, all)| {
            let oldest = from - selection.uses.iter().max().copied().unwrap_or_default();
            (selection.selector, all.iter().filter(|one| one.timeline.exists_between(oldest, to)).collect())
        });
        Step { from, to, lookback: self.lookback(), selections: selections.collect() }
    }

    /// A step that would exceed its share of the cost limit is evaluated at fewer moments.
    fn moments_of(&self, step: &Step<'_>) -> Vec<Timestamp> {
        if self.options.value == StepValue::Latest {
            return vec![step.to];
        }
        let reads = self.selections.iter().zip(&step.selections).flat_map(|(selection, (_, series))| {
            selection.uses.iter().map(|back| series.len().saturating_mul(points_in(*back, self.tier).max(1)))
        });
        let limit = MAX_TOUCHED / self.options.moments.count / reads.fold(LABELS_COST, usize::saturating_add);
        step.moments(self.tier.resolution(), limit.max(1))
    }

    fn lookback(&self) -> Duration {
        match self.tier {
            Tier::Samples => STALE_AFTER,
            Tier::Summaries => self.tier.resolution() + STALE_AFTER,
        }
    }
}

fn frames_of(mut series: StoredSeries, stored_as: Tier, wanted: Tier, end: Timestamp) -> Vec<Frame> {
    if stored_as == Tier::Summaries {
        // Version 0.4 did not record when a series appeared within an interval.
        for frame in &mut series.frames {
            frame.span.get_or_insert(frame.at.since(align(frame.at, stored_as.resolution())));
        }
    }
    // The sample after the end shows whether the series lasted until then.
    series.frames.retain(|frame| frame.first() <= end + GAP);
    if stored_as == wanted { series.frames } else { series.reduced(wanted.resolution()).frames }
}

/// Sorts frames, and drops those that another one covers. A recording on the boundary of two blocks is in both.
fn put_in_order(frames: &mut Vec<Frame>) {
    frames.sort_by_key(|frame| (frame.first(), Reverse(frame.at)));
    frames.dedup_by(|next, kept| next.at <= kept.at);
}

#[cfg(test)]
mod tests;
