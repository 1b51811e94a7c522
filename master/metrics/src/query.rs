//! Range queries: evaluates an expression at regular intervals, for `skein metrics query` and the sparklines in tables.
//!
//! Invariant: the cost is bounded, and is estimated before any data is read. An oversized result is truncated and
//! marked as such. The store is locked only while series are copied out of it.
//!
//! See `expression` for the query language.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    Timestamp,
    metric::{MetricLabels, SeriesSelector},
};

use super::series::{RECORD_EVERY, STALE_AFTER, Series, SeriesStore};
use crate::expression::{EvalError, Expression, SeriesSource};

/// Maximum number of points that an evaluation may read. This takes a few hundred milliseconds and at most 80 MB.
const MAX_TOUCHED: usize = 5_000_000;
/// Maximum number of values in a result, with 8 bytes each. The labels of a series count as `LABELS_COST` values.
const MAX_TOLD: usize = 400_000;
/// The size of a series' labels, counted in values.
const LABELS_COST: usize = 25;

/// The evaluation times: the latest recording, and earlier times at regular intervals.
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

/// Number of points of a series in this time.
fn recordings(time: Duration) -> usize {
    usize::try_from(time.as_secs() / RECORD_EVERY.as_secs()).unwrap_or(usize::MAX)
}

/// The data that an expression reads, copied from the store.
#[derive(Debug)]
pub struct RangeQuery<'a> {
    expression: &'a Expression,
    moments: EvaluationTimes,
    start: Timestamp,
    read: Vec<(&'a SeriesSelector, Vec<Series>)>,
}

impl<'a> RangeQuery<'a> {
    /// # Errors
    /// The expression would read too much data.
    pub fn read(
        store: &SeriesStore,
        expression: &'a Expression,
        moments: EvaluationTimes,
    ) -> Result<Self, QueryError> {
        let start = store.newest() - moments.range();
        // Each selector is copied only once, but counted for each use.
        let mut selectors: Vec<(&SeriesSelector, usize)> = Vec::new();
        let (mut series, mut touched, mut back) = (0, 0_usize, STALE_AFTER);
        for (selector, of_it) in expression.reads() {
            let known = selectors.iter().find(|(known, _)| *known == selector).map(|(_, count)| *count);
            let count = known.unwrap_or_else(|| store.count(selector));
            if known.is_none() {
                selectors.push((selector, count));
            }
            let each = recordings(of_it + STALE_AFTER).saturating_mul(moments.count);
            (series, touched) = (series + count, touched.saturating_add(count.saturating_mul(each)));
            back = back.max(of_it + STALE_AFTER);
        }
        let copied = recordings(moments.range() + back);
        let copied =
            selectors.iter().map(|(_, count)| count.saturating_mul(copied)).fold(0, usize::saturating_add);
        if touched.max(copied) > MAX_TOUCHED {
            return Err(QueryError::TooMuch { series, moments: moments.count });
        }
        let read = selectors.into_iter().map(|(one, _)| (one, store.history(one, start - back))).collect();
        Ok(Self { expression, moments, start, read })
    }

    /// # Errors
    /// The elements of two vectors cannot be matched uniquely.
    pub fn evaluate_range(&self) -> Result<RangeQueryResult, QueryError> {
        if self.start.unix_ms() == 0 {
            return Ok(RangeQueryResult::default());
        }
        let mut curves: BTreeMap<MetricLabels, Vec<f64>> = BTreeMap::new();
        for number in 0..self.moments.count {
            for element in self.expression.named(self, self.moments.at(self.start, number))? {
                let values =
                    curves.entry(element.labels).or_insert_with(|| vec![f64::NAN; self.moments.count]);
                if let Some(value) = values.get_mut(number) {
                    *value = element.value;
                }
            }
        }
        let room = MAX_TOLD / (self.moments.count + LABELS_COST);
        let left_out = curves.len().saturating_sub(room);
        let curves = curves.into_iter().take(room).map(|(labels, values)| ResultSeries { labels, values });
        Ok(RangeQueryResult { start: self.start, curves: curves.collect(), left_out })
    }
}

impl SeriesSource for RangeQuery<'_> {
    /// Staleness is determined from the points at each evaluation time, not from the current time.
    fn find(&self, selector: &SeriesSelector, from: Timestamp, to: Timestamp, _is_now: bool) -> Vec<Series> {
        let read = self.read.iter().find(|(known, _)| *known == selector);
        let mut found = Vec::new();
        for series in read.into_iter().flat_map(|(_, series)| series) {
            let place = |limit: Timestamp| series.points.partition_point(|point| point.at <= limit);
            match series.points.get(place(from)..place(to)) {
                Some(points) if !points.is_empty() => {
                    let (labels, points) = (series.labels.clone(), points.to_vec());
                    found.push(Series { name: series.name, labels, points });
                }
                _ => {}
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series::Sample;

    const START: u64 = 1_800_000_000_000;

    /// Ten minutes of `used` for two nodes. The second node is gone after five.
    fn store() -> SeriesStore {
        let mut store = SeriesStore::default();
        for number in 0..=40u32 {
            let sample = |name, node: &str, value| Sample { name, labels: [("node", node)].into(), value };
            let mut samples = vec![
                sample("used", "n1", f64::from(number)),
                sample("asked_total", "n1", 30.0 * f64::from(number)),
            ];
            if number <= 20 {
                samples.push(sample("used", "n2", 7.0));
            }
            store.record(Timestamp::from_unix_ms(START + u64::from(number) * 15_000), samples);
        }
        store
    }

    fn ask(store: &SeriesStore, text: &str, range: u64, step: u64) -> Result<RangeQueryResult, QueryError> {
        let expression: Expression = text.parse().expect(text);
        let moments = EvaluationTimes::within(Duration::from_secs(range), Duration::from_secs(step));
        RangeQuery::read(store, &expression, moments)?.evaluate_range()
    }

    fn shown(text: &str, range: u64, step: u64) -> Vec<String> {
        let answer = ask(&store(), text, range, step).expect(text);
        answer.curves.iter().map(|curve| format!("{} {:?}", curve.labels, curve.values)).collect()
    }

    #[test]
    fn range_query_is_evaluated_at_each_step() {
        for (text, range, step, expected) in [
            ("used", 0, 0, vec![r#"{__name__="used",node="n1"} [40.0]"#]),
            (
                "used",
                600,
                300,
                vec![
                    r#"{__name__="used",node="n1"} [0.0, 20.0, 40.0]"#,
                    r#"{__name__="used",node="n2"} [7.0, 7.0, NaN]"#,
                ],
            ),
            ("sum(used)", 600, 300, vec![" [7.0, 27.0, 40.0]"]),
            // A series exists for three more recordings after its last point.
            ("count(used)", 315, 45, vec![" [2.0, 2.0, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0]"]),
            ("rate(asked_total[1m])", 60, 60, vec![r#"{node="n1"} [2.0, 2.0]"#]),
            (
                "used offset 5m",
                15,
                1,
                vec![
                    r#"{__name__="used",node="n1"} [19.0, 20.0]"#,
                    r#"{__name__="used",node="n2"} [7.0, 7.0]"#,
                ],
            ),
            ("absent(used{node=\"n2\"})", 600, 300, vec![r#"{node="n2"} [NaN, NaN, 1.0]"#]),
            ("0", 0, 0, vec![" [0.0]"]),
            ("nothing", 600, 300, vec![]),
        ] {
            assert_eq!(shown(text, range, step), expected, "{text}");
        }
    }

    #[test]
    fn metric_names_distinguish_series_with_equal_labels() {
        let all = r#"{__name__=~"used|asked_total", node="n1"}"#;
        assert_eq!(
            shown(all, 0, 0),
            [r#"{__name__="asked_total",node="n1"} [1200.0]"#, r#"{__name__="used",node="n1"} [40.0]"#]
        );
        let error = ask(&store(), &format!("-{all}"), 0, 0).expect_err("two without a name");
        assert_eq!(error.to_string(), r#"multiple results have the same labels {node="n1"}"#);
    }

    #[test]
    fn expensive_query_is_rejected_and_large_result_truncated() {
        let mut store = SeriesStore::default();
        let many = (0..20_000).map(|number: u32| Sample {
            name: "many",
            labels: [("number", number.to_string())].into(),
            value: 1.0,
        });
        store.record(Timestamp::from_unix_ms(START), many);
        let answer = ask(&store, "many", 0, 0).expect("one moment");
        assert_eq!((answer.curves.len(), answer.left_out), (15_384, 4_616));
        let error = ask(&store, "many", 3600, 15).expect_err("241 moments").to_string();
        assert!(error.starts_with("the query reads 20000 series at 241 steps"), "{error}");
        // A selector is counted each time it is used.
        let moments = EvaluationTimes::within(Duration::from_secs(1200), RECORD_EVERY);
        assert!(RangeQuery::read(&store, &"many".parse().expect("once"), moments).is_ok());
        let error = ask(&store, "many + many", 1200, 15).expect_err("twice").to_string();
        assert!(error.starts_with("the query reads 40000 series at 81 steps"), "{error}");
    }

    #[test]
    fn query_on_an_empty_store_returns_nothing() {
        assert_eq!(ask(&SeriesStore::default(), "used", 600, 15), Ok(RangeQueryResult::default()));
    }
}
