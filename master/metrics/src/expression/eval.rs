//! Evaluates an expression at one point in time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    Timestamp,
    metric::{MatchOp, MetricLabels, NAME_LABEL, SeriesSelector},
};

use super::{
    AggregateOp, ExprNode, Expression, Function, Grouping, combine,
    over_time::{self, RangeWindow},
    value::{EvalError, Evaluated, ExprValue, VectorElement, group},
};
use crate::series::{Point, STALE_AFTER, Series, SeriesStore, TICK_MS};

/// The source of the time series.
pub trait SeriesSource {
    /// The matching series with their points in (`from`, `to`]. If `is_now` is set, stale series are omitted.
    fn find(&self, selector: &SeriesSelector, from: Timestamp, to: Timestamp, is_now: bool) -> Vec<Series>;

    /// Maximum age of a series' latest point for the series to count as current.
    fn lookback(&self) -> Duration {
        STALE_AFTER
    }

    /// The series of an instant selector. The last point of each has its value.
    fn instant(&self, selector: &SeriesSelector, at: Timestamp, is_now: bool) -> Vec<Series> {
        self.find(selector, at - self.lookback(), at, is_now)
    }
}

impl SeriesSource for SeriesStore {
    fn find(&self, selector: &SeriesSelector, from: Timestamp, to: Timestamp, is_now: bool) -> Vec<Series> {
        let mut found = if is_now { self.select(selector, from) } else { self.history(selector, from) };
        for series in &mut found {
            series.points.retain(|point| point.at > from && point.at <= to);
        }
        found.retain(|series| !series.points.is_empty());
        found
    }

    /// As in a query, a series ends with the first recording that lacks it, so it never overlaps its successor.
    fn instant(&self, selector: &SeriesSelector, at: Timestamp, is_now: bool) -> Vec<Series> {
        let mut found = self.find(selector, at - self.lookback(), at, is_now);
        if is_now && at >= self.newest() {
            let is_latest = |point: &Point| self.newest().since(point.at) < Duration::from_millis(TICK_MS);
            found.retain(|series| series.points.last().is_some_and(is_latest));
        }
        found
    }
}

impl Expression {
    /// Evaluates the expression at `now`.
    ///
    /// # Errors
    /// The elements of two vectors cannot be matched uniquely.
    pub fn evaluate(&self, source: &impl SeriesSource, now: Timestamp) -> Result<ExprValue, EvalError> {
        value(&self.root, source, now)
    }

    /// The elements of the result at `now`. A number gives one element without labels, or none when it is zero.
    ///
    /// # Errors
    /// As [`Self::evaluate`], and when two elements have the same labels.
    pub fn elements(
        &self,
        source: &impl SeriesSource,
        now: Timestamp,
    ) -> Result<Vec<VectorElement>, EvalError> {
        match self.evaluate(source, now)? {
            ExprValue::Scalar(0.0) => Ok(Vec::new()),
            value => unique(elements(value)),
        }
    }

    /// The result at `now` for display. A number is one element, and elements of a plain selector keep their names.
    ///
    /// # Errors As [`Self::elements`].
    pub fn named(&self, source: &impl SeriesSource, now: Timestamp) -> Result<Vec<VectorElement>, EvalError> {
        let ExprNode::Select { selector, offset, .. } = &self.root else {
            return unique(elements(self.evaluate(source, now)?));
        };
        let found = newest(selector, *offset, source, now);
        let named = found.map(|(series, point)| {
            let labels = series.labels.with(NAME_LABEL, series.name);
            VectorElement { labels, value: point.value }
        });
        Ok(named.collect())
    }
}

fn unique(elements: Vec<VectorElement>) -> Evaluated<Vec<VectorElement>> {
    let mut seen = BTreeSet::new();
    for element in &elements {
        if !seen.insert(&element.labels) {
            return Err(EvalError::Twice { labels: element.labels.to_string() });
        }
    }
    Ok(elements)
}

fn value(node: &ExprNode, source: &impl SeriesSource, now: Timestamp) -> Evaluated<ExprValue> {
    Ok(match node {
        ExprNode::Number(number) => ExprValue::Scalar(*number),
        ExprNode::Select { selector, offset, .. } => {
            ExprValue::Vector(instant(selector, *offset, source, now))
        }
        ExprNode::Negate(body) => each(value(body, source, now)?, |number| -number),
        ExprNode::Binary(binary) => {
            let (left, right) = (value(&binary.left, source, now)?, value(&binary.right, source, now)?);
            combine::combine(binary, left, right)?
        }
        ExprNode::Aggregate { op, grouping, body } => {
            ExprValue::Vector(aggregate(*op, grouping, elements(value(body, source, now)?)))
        }
        ExprNode::Call { function, arguments } => call(*function, arguments, source, now)?,
    })
}

fn instant(
    selector: &SeriesSelector,
    offset: Duration,
    source: &impl SeriesSource,
    now: Timestamp,
) -> Vec<VectorElement> {
    newest(selector, offset, source, now)
        .map(|(series, point)| VectorElement { labels: series.labels, value: point.value })
        .collect()
}

fn newest(
    selector: &SeriesSelector,
    offset: Duration,
    source: &impl SeriesSource,
    now: Timestamp,
) -> impl Iterator<Item = (Series, Point)> {
    let found = source.instant(selector, now - offset, offset.is_zero());
    found.into_iter().filter_map(|series| {
        let last = *series.points.last()?;
        Some((series, last))
    })
}

fn each(value: ExprValue, change: impl Fn(f64) -> f64) -> ExprValue {
    match value {
        ExprValue::Scalar(number) => ExprValue::Scalar(change(number)),
        ExprValue::Vector(mut elements) => {
            elements.iter_mut().for_each(|element| element.value = change(element.value));
            ExprValue::Vector(elements)
        }
    }
}

pub(super) fn elements(value: ExprValue) -> Vec<VectorElement> {
    match value {
        ExprValue::Scalar(value) => vec![VectorElement { labels: MetricLabels::default(), value }],
        ExprValue::Vector(elements) => elements,
    }
}

const fn scalar(value: &ExprValue) -> f64 {
    match value {
        ExprValue::Scalar(number) => *number,
        ExprValue::Vector(_) => f64::NAN,
    }
}

fn aggregate(op: AggregateOp, grouping: &Grouping, elements: Vec<VectorElement>) -> Vec<VectorElement> {
    let mut groups: BTreeMap<MetricLabels, Vec<f64>> = BTreeMap::new();
    for element in elements {
        groups.entry(group(&element.labels, grouping)).or_default().push(element.value);
    }
    let one = |(labels, values): (MetricLabels, Vec<f64>)| {
        #[allow(clippy::cast_precision_loss)] // Never that many.
        let count = values.len() as f64;
        let value = match op {
            AggregateOp::Sum => values.iter().sum(),
            AggregateOp::Avg => values.iter().sum::<f64>() / count,
            AggregateOp::Min => values.iter().copied().fold(f64::INFINITY, f64::min),
            AggregateOp::Max => values.iter().copied().fold(f64::NEG_INFINITY, f64::max),
            AggregateOp::Count => count,
            AggregateOp::Stddev => over_time::stddev(&values),
        };
        VectorElement { labels, value }
    };
    groups.into_iter().map(one).collect()
}

fn call(
    function: Function,
    arguments: &[ExprNode],
    source: &impl SeriesSource,
    now: Timestamp,
) -> Evaluated<ExprValue> {
    #[allow(clippy::cast_precision_loss)] // Milliseconds of our times are exact in a float.
    let unix = |at: Timestamp| at.unix_ms() as f64 / 1000.0;
    let of = |at: usize| {
        arguments.get(at).map_or(Ok(ExprValue::Scalar(f64::NAN)), |node| value(node, source, now))
    };
    Ok(match function {
        Function::Time => ExprValue::Scalar(unix(now)),
        Function::Vector => ExprValue::Vector(elements(of(0)?)),
        Function::Scalar => match elements(of(0)?).as_slice() {
            [only] => ExprValue::Scalar(only.value),
            _ => ExprValue::Scalar(f64::NAN),
        },
        Function::Abs => each(of(0)?, f64::abs),
        Function::Ceil => each(of(0)?, f64::ceil),
        Function::Floor => each(of(0)?, f64::floor),
        Function::Round => each(of(0)?, |number| (number + 0.5).floor()),
        Function::Sqrt => each(of(0)?, f64::sqrt),
        Function::ClampMin => {
            let least = scalar(&of(1)?);
            each(of(0)?, |number| number.max(least))
        }
        Function::ClampMax => {
            let most = scalar(&of(1)?);
            each(of(0)?, |number| number.min(most))
        }
        Function::Timestamp => match arguments.first() {
            Some(ExprNode::Select { selector, offset, .. }) => {
                let found = newest(selector, *offset, source, now);
                ExprValue::Vector(
                    found
                        .map(|(series, last)| VectorElement { labels: series.labels, value: unix(last.at) })
                        .collect(),
                )
            }
            _ => each(of(0)?, |_| unix(now)),
        },
        Function::Absent => absent(elements(of(0)?).is_empty(), arguments.first()),
        Function::AbsentOverTime => {
            let is_absent = windows(arguments.first(), source, now).1.is_empty();
            absent(is_absent, arguments.first())
        }
        Function::QuantileOverTime => over(function, arguments.get(1), scalar(&of(0)?), source, now),
        Function::PredictLinear => over(function, arguments.first(), scalar(&of(1)?), source, now),
        _ => over(function, arguments.first(), 0.0, source, now),
    })
}

/// If there is no data, returns one element labeled with the selector's equality matchers.
fn absent(is_absent: bool, node: Option<&ExprNode>) -> ExprValue {
    if !is_absent {
        return ExprValue::Vector(Vec::new());
    }
    let labels = match node {
        Some(ExprNode::Select { selector, .. }) => {
            let fixed = selector.matchers.iter().filter(|matcher| matcher.op() == MatchOp::Equal);
            fixed.map(|matcher| (matcher.label(), matcher.value())).collect()
        }
        _ => MetricLabels::default(),
    };
    ExprValue::Vector(vec![VectorElement { labels, value: 1.0 }])
}

/// The window of a range selector, and the series in it.
fn windows(
    node: Option<&ExprNode>,
    source: &impl SeriesSource,
    now: Timestamp,
) -> ((Timestamp, Timestamp), Vec<Series>) {
    let Some(ExprNode::Select { selector, range: Some(range), offset }) = node else {
        return ((now, now), Vec::new());
    };
    let (from, to) = (now - *offset - *range, now - *offset);
    ((from, to), source.find(selector, from, to, false))
}

fn over(
    function: Function,
    node: Option<&ExprNode>,
    number: f64,
    source: &impl SeriesSource,
    now: Timestamp,
) -> ExprValue {
    let ((from, to), found) = windows(node, source, now);
    let elements = found.into_iter().filter_map(|series| {
        let value = over_time::apply(function, &RangeWindow { points: &series.points, from, to }, number)?;
        Some(VectorElement { labels: series.labels, value })
    });
    ExprValue::Vector(elements.collect())
}
