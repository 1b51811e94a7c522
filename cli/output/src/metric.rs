//! Formats the results of a metrics query, and the list of metrics.

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::v1::{MetricCurve, MetricName};

use super::{Column, TableRow, chart, column, json, text, wide};

/// The label that contains the name of a series.
const NAME: &str = "__name__";
/// Width of a chart in a table, in characters.
const CURVE: usize = 24;

/// `name{label="value"}`.
fn series(curve: &MetricCurve) -> String {
    let mut labels: Vec<_> = curve.labels.iter().filter(|(name, _)| *name != NAME).collect();
    labels.sort();
    let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
    let name = curve.labels.get(NAME).map_or("", String::as_str);
    if labels.is_empty() { name.to_owned() } else { format!("{name}{{{}}}", labels.join(",")) }
}

impl TableRow for MetricCurve {
    /// The name of the series is the last column, because it may be long.
    const COLUMNS: &'static [Column] =
        &[column("NOW"), column("MIN"), column("MAX"), column("CHART"), column("SERIES")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let finite = || self.values.iter().copied().filter(|value| !value.is_nan());
        let shown = |value: Option<f64>| text::number(value.unwrap_or(f64::NAN));
        vec![
            shown(self.values.last().copied()),
            shown(finite().reduce(f64::min)),
            shown(finite().reduce(f64::max)),
            chart::draw_sparkline(&self.values, CURVE, None),
            series(self),
        ]
    }

    fn name(&self) -> String {
        series(self)
    }

    fn json(&self) -> Value {
        json::of_message("MetricCurve", self)
    }
}

impl TableRow for MetricName {
    const COLUMNS: &'static [Column] =
        &[column("NAME"), column("KIND"), column("UNIT"), wide("LABELS"), column("MEANING")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        vec![
            self.name.clone(),
            self.kind.clone(),
            self.unit.clone(),
            self.labels.join(","),
            self.help.clone(),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        json::of_message("MetricName", self)
    }
}
