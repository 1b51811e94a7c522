//! Computes one data point of a range query.
//!
//! Invariant: the whole expression is evaluated at each moment of the step, and only its results are reduced. The mean
//! of `sum(x)` is thus `avg_over_time(sum(x)[STEP:15s])` in Prometheus, whatever the length of the step.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    Timestamp,
    metric::{MetricLabels, SeriesSelector},
};

use super::timeline::Timeline;
use crate::{
    expression::{EvalError, Expression, SeriesSource},
    frames::WeightedMean,
    series::{Point, RECORD_EVERY, Series},
};

/// How the results within one step become its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepValue {
    Latest,
    Mean,
    Peak,
}

/// A series, ready for evaluation.
pub(super) struct LoadedSeries {
    /// For selectors with a window.
    pub(super) series: Series,
    /// For instant selectors.
    pub(super) timeline: Timeline,
}

impl LoadedSeries {
    /// The points in (`from`, `to`].
    fn between(&self, from: Timestamp, to: Timestamp) -> &[Point] {
        let place = |limit: Timestamp| self.series.points.partition_point(|point| point.at <= limit);
        self.series.points.get(place(from)..place(to)).unwrap_or_default()
    }
}

/// The time in (`from`, `to`], with the series that can affect it. Most runs of a job affect only one step.
pub(super) struct Step<'a> {
    pub(super) from: Timestamp,
    pub(super) to: Timestamp,
    pub(super) lookback: Duration,
    pub(super) selections: Vec<(&'a SeriesSelector, Vec<&'a LoadedSeries>)>,
}

impl Step<'_> {
    /// Up to `limit` times at which to evaluate, latest first: each change of a series, and regular ones for windows
    /// and `time()`.
    pub(super) fn moments(&self, resolution: Duration, limit: usize) -> Vec<Timestamp> {
        let series = self.selections.iter().flat_map(|(_, all)| all);
        let mut moments: BTreeSet<_> =
            series.flat_map(|one| one.timeline.changes(self.from, self.to)).collect();
        let every = resolution.max(self.to.since(self.from) / u32::try_from(limit).unwrap_or(u32::MAX));
        let regular = std::iter::successors(Some(self.to), |at| Some(*at - every));
        moments.extend(regular.take_while(|at| *at > self.from));
        moments.insert(self.to.min(self.from + RECORD_EVERY));
        let stride = moments.len().div_ceil(limit);
        moments.into_iter().rev().step_by(stride).collect()
    }

    /// Evaluates at `moments`, latest first. Those at which a result has no value do not count toward it.
    pub(super) fn evaluate(
        &self,
        expression: &Expression,
        moments: &[Timestamp],
        reduction: StepValue,
    ) -> Result<impl Iterator<Item = (MetricLabels, f64)> + use<>, EvalError> {
        let mut results = BTreeMap::new();
        let mut covered = 0;
        for &at in moments {
            // A moment stands for the whole recordings between it and the next one.
            let until_end = (self.to.since(at).as_secs() + 1).next_multiple_of(RECORD_EVERY.as_secs());
            let lasted = Duration::from_secs(until_end - std::mem::replace(&mut covered, until_end));
            for element in expression.named(self, at)? {
                let (value, mean) =
                    results.entry(element.labels).or_insert_with(|| (f64::NAN, WeightedMean::default()));
                *value = match reduction {
                    StepValue::Mean if !element.value.is_nan() && !lasted.is_zero() => {
                        mean.add(element.value, lasted)
                    }
                    StepValue::Peak => value.max(element.value),
                    StepValue::Latest | StepValue::Mean if value.is_nan() => element.value,
                    StepValue::Latest | StepValue::Mean => *value,
                };
            }
        }
        Ok(results.into_iter().map(|(labels, (value, _))| (labels, value)))
    }

    /// The series of a selector for which `pick` returns points.
    fn select(&self, selector: &SeriesSelector, pick: impl Fn(&LoadedSeries) -> Vec<Point>) -> Vec<Series> {
        let selection = self.selections.iter().find(|(known, _)| *known == selector);
        let found = selection.into_iter().flat_map(|(_, all)| all).filter_map(|one| {
            let points = pick(one);
            (!points.is_empty()).then(|| Series {
                name: one.series.name,
                labels: one.series.labels.clone(),
                points,
            })
        });
        found.collect()
    }
}

impl SeriesSource for Step<'_> {
    fn find(&self, selector: &SeriesSelector, from: Timestamp, to: Timestamp, _is_now: bool) -> Vec<Series> {
        self.select(selector, |one| one.between(from, to).to_vec())
    }

    fn lookback(&self) -> Duration {
        self.lookback
    }

    fn instant(&self, selector: &SeriesSelector, at: Timestamp, _is_now: bool) -> Vec<Series> {
        self.select(selector, |one| {
            let sampled = one.between(at - self.lookback, at).last().map_or(at, |point| point.at);
            Vec::from_iter(one.timeline.value_at(at).map(|value| Point { at: sampled, value }))
        })
    }
}
