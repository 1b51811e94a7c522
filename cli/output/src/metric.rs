//! Formats the results of a metrics query, and the list of metrics.

use skein_proto::v1::{MetricCurve, MetricName};

use super::{TableRow, chart, text};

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
    // The name of the series is the last column, because it may be long.
    columns!(|curve, _| {
        let finite = || curve.values.iter().copied().filter(|value| !value.is_nan());
        let shown = |value: Option<f64>| text::number(value.unwrap_or(f64::NAN));
        [
            column("NOW", shown(curve.values.last().copied())),
            column("MIN", shown(finite().reduce(f64::min))),
            column("MAX", shown(finite().reduce(f64::max))),
            column("CHART", chart::draw_sparkline(&curve.values, CURVE, None)),
            column("SERIES", series(curve)),
        ]
    });

    name_and_json!(|row| series(row), "MetricCurve");
}

impl TableRow for MetricName {
    columns!(|name, _| {
        [
            column("NAME", name.name.clone()),
            column("KIND", name.kind.clone()),
            column("UNIT", name.unit.clone()),
            wide("LABELS", name.labels.join(",")),
            column("MEANING", name.help.clone()),
        ]
    });

    name_and_json!(|row| row.name.clone(), "MetricName");
}
