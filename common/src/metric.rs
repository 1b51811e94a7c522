//! Metric names, labels, types, and selectors in Prometheus syntax.
//!
//! Invariant: labels are sorted and unique. Every selector that parses can be evaluated.
//!
//! See `master/metrics` for time series, and `exposition` for the text format of `/metrics`.

pub mod catalogue;
pub mod exposition;
pub mod load;
pub mod process;
mod selector;
pub mod usage;

use std::{fmt, sync::Arc};

pub use self::selector::{LabelMatcher, MatchOp, NAME_LABEL, ParseSelectorError, SeriesSelector, unquote};

/// Sorted label names and values. Clones share them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MetricLabels(Arc<[(String, String)]>);

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MetricType {
    /// Only grows, or is reset to zero.
    Counter,
    Gauge,
    Histogram,
    /// Quantiles, with `_sum` and `_count`.
    Summary,
}

named!(MetricType { Counter: "counter", Gauge: "gauge", Histogram: "histogram", Summary: "summary" });

impl MetricLabels {
    /// The value of a label.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// Ordered by name.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the labels with one more. It replaces a label of the same name.
    #[must_use]
    pub fn with(&self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let mine = self.0.iter().cloned();
        mine.chain(std::iter::once((name.into(), value.into()))).collect()
    }

    /// Returns the labels without one.
    #[must_use]
    pub fn without(&self, name: &str) -> Self {
        self.0.iter().filter(|(known, _)| known != name).cloned().collect()
    }
}

/// If a name occurs more than once, its last value is used.
impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for MetricLabels {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(labels: I) -> Self {
        let labels: std::collections::BTreeMap<String, String> =
            labels.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Self(labels.into_iter().collect())
    }
}

impl<N: Into<String>, V: Into<String>, const LEN: usize> From<[(N, V); LEN]> for MetricLabels {
    fn from(labels: [(N, V); LEN]) -> Self {
        labels.into_iter().collect()
    }
}

/// For example `{node="n1",service="web"}`; empty when there are no labels.
impl fmt::Display for MetricLabels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return Ok(());
        }
        for (at, (name, value)) in self.iter().enumerate() {
            let before = if at == 0 { '{' } else { ',' };
            write!(f, "{before}{name}=\"{}\"", exposition::EscapedLabelValue(value))?;
        }
        f.write_str("}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_sorted_and_unique() {
        let labels = MetricLabels::from([("b", "1"), ("a", "x\"y"), ("b", "2")]);
        assert_eq!(labels.to_string(), "{a=\"x\\\"y\",b=\"2\"}");
        assert_eq!((labels.get("b"), labels.get("c")), (Some("2"), None));
        assert_eq!(labels.with("c", "3").len(), 3);
        assert_eq!(labels.with("a", "z").get("a"), Some("z"));
        assert_eq!(labels.without("a"), MetricLabels::from([("b", "2")]));
        assert_eq!(MetricLabels::default().to_string(), "");
    }
}
