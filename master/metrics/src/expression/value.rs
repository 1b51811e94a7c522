//! The results and errors of evaluating an expression.

use skein_common::metric::MetricLabels;

use super::Grouping;

/// A value with its labels.
#[derive(Debug, Clone, PartialEq)]
pub struct VectorElement {
    pub labels: MetricLabels,
    pub value: f64,
}

/// The result of an expression.
#[derive(Debug, Clone, PartialEq)]
pub enum ExprValue {
    Scalar(f64),
    Vector(Vec<VectorElement>),
}

/// Why a valid expression cannot be evaluated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    #[error(
        "multiple series on the {side} side have the labels {labels}: use on(...), ignoring(...) or \
         group_left"
    )]
    Ambiguous { side: &'static str, labels: String },
    #[error("multiple results have the same labels {labels}")]
    Twice { labels: String },
}

pub(super) type Evaluated<T> = Result<T, EvalError>;

/// The labels that identify the group.
pub(super) fn group(labels: &MetricLabels, grouping: &Grouping) -> MetricLabels {
    let kept = |name: &str| match grouping {
        Grouping::By(names) => names.iter().any(|by| by == name),
        Grouping::Without(names) => !names.iter().any(|without| without == name),
    };
    labels.iter().filter(|(name, _)| kept(name)).collect()
}
