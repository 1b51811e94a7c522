//! Evaluates an expression at one point in time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    Timestamp,
    metric::{Labels, MatchOp, NAME_LABEL, Selector},
};

use super::{
    AggregateOp, Expression, Function, Grouping, Node, combine,
    over_time::{self, Window},
    value::{Element, EvalError, Evaluated, Value, group},
};
use crate::series::{Point, STALE_AFTER, Series, SeriesStore};

/// The source of the time series.
pub trait Source {
    /// The matching series with their points in (`from`, `to`]. If `is_now` is set, stale series are omitted.
    fn find(&self, selector: &Selector, from: Timestamp, to: Timestamp, is_now: bool) -> Vec<Series>;

    /// Maximum age of a series' latest point for the series to count as current.
    fn lookback(&self) -> Duration {
        STALE_AFTER
    }
}

impl Source for SeriesStore {
    fn find(&self, selector: &Selector, from: Timestamp, to: Timestamp, is_now: bool) -> Vec<Series> {
        let mut found = if is_now { self.select(selector, from) } else { self.history(selector, from) };
        for series in &mut found {
            series.points.retain(|point| point.at > from && point.at <= to);
        }
        found.retain(|series| !series.points.is_empty());
        found
    }
}

impl Expression {
    /// Evaluates the expression at `now`.
    ///
    /// # Errors
    /// The elements of two vectors cannot be matched uniquely.
    pub fn evaluate(&self, source: &impl Source, now: Timestamp) -> Result<Value, EvalError> {
        value(&self.root, source, now)
    }

    /// The elements of the result at `now`. A number gives one element without labels, or none when it is zero.
    ///
    /// # Errors
    /// As [`Self::evaluate`], and when two elements have the same labels.
    pub fn elements(&self, source: &impl Source, now: Timestamp) -> Result<Vec<Element>, EvalError> {
        let elements = match self.evaluate(source, now)? {
            Value::Scalar(number) if number != 0.0 => {
                vec![Element { labels: Labels::default(), value: number }]
            }
            Value::Scalar(_) => Vec::new(),
            Value::Vector(elements) => elements,
        };
        unique(elements)
    }

    /// The result at `now` for display. A number is one element, and elements of a plain selector keep their names.
    ///
    /// # Errors As [`Self::elements`].
    pub fn named(&self, source: &impl Source, now: Timestamp) -> Result<Vec<Element>, EvalError> {
        let Node::Select { selector, offset, .. } = &self.root else {
            return unique(elements(self.evaluate(source, now)?));
        };
        let found = newest(selector, *offset, source, now);
        let named = found.map(|(series, point)| {
            let labels = series.labels.with(NAME_LABEL, series.name);
            Element { labels, value: point.value }
        });
        Ok(named.collect())
    }
}

fn unique(elements: Vec<Element>) -> Evaluated<Vec<Element>> {
    let mut seen = BTreeSet::new();
    for element in &elements {
        if !seen.insert(&element.labels) {
            return Err(EvalError::Twice { labels: element.labels.to_string() });
        }
    }
    Ok(elements)
}

fn value(node: &Node, source: &impl Source, now: Timestamp) -> Evaluated<Value> {
    Ok(match node {
        Node::Number(number) => Value::Scalar(*number),
        Node::Select { selector, offset, .. } => Value::Vector(instant(selector, *offset, source, now)),
        Node::Negate(body) => each(value(body, source, now)?, |number| -number),
        Node::Binary(binary) => {
            let (left, right) = (value(&binary.left, source, now)?, value(&binary.right, source, now)?);
            combine::combine(binary, left, right)?
        }
        Node::Aggregate { op, grouping, body } => {
            Value::Vector(aggregate(*op, grouping, elements(value(body, source, now)?)))
        }
        Node::Call { function, arguments } => call(*function, arguments, source, now)?,
    })
}

fn instant(selector: &Selector, offset: Duration, source: &impl Source, now: Timestamp) -> Vec<Element> {
    newest(selector, offset, source, now)
        .map(|(series, point)| Element { labels: series.labels, value: point.value })
        .collect()
}

fn newest(
    selector: &Selector,
    offset: Duration,
    source: &impl Source,
    now: Timestamp,
) -> impl Iterator<Item = (Series, Point)> {
    let to = now - offset;
    let found = source.find(selector, to - source.lookback(), to, offset.is_zero());
    found.into_iter().filter_map(|series| {
        let last = *series.points.last()?;
        Some((series, last))
    })
}

fn each(value: Value, change: impl Fn(f64) -> f64) -> Value {
    match value {
        Value::Scalar(number) => Value::Scalar(change(number)),
        Value::Vector(mut elements) => {
            elements.iter_mut().for_each(|element| element.value = change(element.value));
            Value::Vector(elements)
        }
    }
}

pub(super) fn elements(value: Value) -> Vec<Element> {
    match value {
        Value::Scalar(value) => vec![Element { labels: Labels::default(), value }],
        Value::Vector(elements) => elements,
    }
}

const fn scalar(value: &Value) -> f64 {
    match value {
        Value::Scalar(number) => *number,
        Value::Vector(_) => f64::NAN,
    }
}

fn aggregate(op: AggregateOp, grouping: &Grouping, elements: Vec<Element>) -> Vec<Element> {
    let mut groups: BTreeMap<Labels, Vec<f64>> = BTreeMap::new();
    for element in elements {
        groups.entry(group(&element.labels, grouping)).or_default().push(element.value);
    }
    let one = |(labels, values): (Labels, Vec<f64>)| {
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
        Element { labels, value }
    };
    groups.into_iter().map(one).collect()
}

fn call(function: Function, arguments: &[Node], source: &impl Source, now: Timestamp) -> Evaluated<Value> {
    #[allow(clippy::cast_precision_loss)] // Milliseconds of our times are exact in a float.
    let unix = |at: Timestamp| at.unix_ms() as f64 / 1000.0;
    let of =
        |at: usize| arguments.get(at).map_or(Ok(Value::Scalar(f64::NAN)), |node| value(node, source, now));
    Ok(match function {
        Function::Time => Value::Scalar(unix(now)),
        Function::Vector => Value::Vector(elements(of(0)?)),
        Function::Scalar => match elements(of(0)?).as_slice() {
            [only] => Value::Scalar(only.value),
            _ => Value::Scalar(f64::NAN),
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
            Some(Node::Select { selector, offset, .. }) => {
                let found = newest(selector, *offset, source, now);
                Value::Vector(
                    found
                        .map(|(series, last)| Element { labels: series.labels, value: unix(last.at) })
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
fn absent(is_absent: bool, node: Option<&Node>) -> Value {
    if !is_absent {
        return Value::Vector(Vec::new());
    }
    let labels = match node {
        Some(Node::Select { selector, .. }) => {
            let fixed = selector.matchers.iter().filter(|matcher| matcher.op() == MatchOp::Equal);
            fixed.map(|matcher| (matcher.label(), matcher.value())).collect()
        }
        _ => Labels::default(),
    };
    Value::Vector(vec![Element { labels, value: 1.0 }])
}

/// The window of a range selector, and the series in it.
fn windows(
    node: Option<&Node>,
    source: &impl Source,
    now: Timestamp,
) -> ((Timestamp, Timestamp), Vec<Series>) {
    let Some(Node::Select { selector, range: Some(range), offset }) = node else {
        return ((now, now), Vec::new());
    };
    let (from, to) = (now - *offset - *range, now - *offset);
    ((from, to), source.find(selector, from, to, false))
}

fn over(function: Function, node: Option<&Node>, number: f64, source: &impl Source, now: Timestamp) -> Value {
    let ((from, to), found) = windows(node, source, now);
    let elements = found.into_iter().filter_map(|series| {
        let value = over_time::apply(function, &Window { points: &series.points, from, to }, number)?;
        Some(Element { labels: series.labels, value })
    });
    Value::Vector(elements.collect())
}
