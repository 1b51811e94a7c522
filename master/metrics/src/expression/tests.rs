//! Table tests: expressions with their results over a few series, and invalid expressions with their error positions.

use std::time::Duration;

use skein_common::{
    Timestamp,
    metric::{MetricLabels, SeriesSelector},
};

use super::*;
use crate::series::{Point, Series};

/// The time of evaluation, in seconds after the epoch.
const NOW: u64 = 10_000;

struct FixedSeries(Vec<Series>);

impl SeriesSource for FixedSeries {
    fn find(&self, selector: &SeriesSelector, from: Timestamp, to: Timestamp, _: bool) -> Vec<Series> {
        let mut found: Vec<Series> =
            self.0.iter().filter(|one| selector.selects(one.name, &one.labels)).cloned().collect();
        for series in &mut found {
            series.points.retain(|point| point.at > from && point.at <= to);
        }
        found.retain(|series| !series.points.is_empty());
        found
    }
}

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_unix_ms(seconds * 1000)
}

/// A series with points every 15 s up to now. The last value is the latest.
fn series(name: &'static str, labels: &[(&str, &str)], values: &[f64]) -> Series {
    let first = NOW - 15 * (values.len() as u64 - 1);
    let points =
        values.iter().zip(0..).map(|(value, step)| Point { at: at(first + 15 * step), value: *value });
    Series { name, labels: labels.iter().copied().collect(), points: points.collect() }
}

fn world() -> FixedSeries {
    let growing: Vec<f64> = (0..21).map(|step| 100.0 + 3.0 * f64::from(step)).collect();
    let mut restarted: Vec<f64> = (0..21).map(|step| 10.0 * f64::from(step)).collect();
    restarted[20] = 5.0;
    FixedSeries(vec![
        series("up", &[("node", "n1"), ("zone", "a")], &[1.0]),
        series("up", &[("node", "n2"), ("zone", "a")], &[0.0]),
        series("up", &[("node", "n3"), ("zone", "b")], &[1.0]),
        series("used", &[("node", "n1")], &growing),
        series("size", &[("node", "n1")], &[1000.0]),
        series("size", &[("node", "n2")], &[1000.0]),
        series("errors_total", &[("node", "n1")], &restarted),
        series("zone_weight", &[("zone", "a"), ("owner", "x")], &[2.0]),
    ])
}

fn shown(text: &str) -> String {
    let expression: Expression = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
    match expression.evaluate(&world(), at(NOW)) {
        Ok(ExprValue::Scalar(number)) => format!("{number}"),
        Ok(ExprValue::Vector(elements)) => {
            let mut shown: Vec<String> = elements
                .iter()
                .map(|one| format!("{}{}", one.labels, (one.value * 1000.0).round() / 1000.0))
                .collect();
            shown.sort();
            shown.join(" ")
        }
        Err(error) => format!("error: {error}"),
    }
}

#[test]
fn expressions_follow_prometheus_semantics() {
    for (text, expected) in [
        // Numbers and operator precedence.
        ("1 + 2 * 3 ^ 2", "19"),
        ("-2 ^ 2", "-4"),
        ("2 ^ 3 ^ 2", "512"),
        ("10 - 4 - 3", "3"),
        ("(10 - 4) % 4", "2"),
        ("1 > bool 2", "0"),
        ("2e3 + 0.5", "2000.5"),
        ("time()", "10000"),
        // Selectors.
        ("up", r#"{node="n1",zone="a"}1 {node="n2",zone="a"}0 {node="n3",zone="b"}1"#),
        ("up{zone=\"a\", node!~'n[3-9]|n2'}", r#"{node="n1",zone="a"}1"#),
        ("{__name__=\"size\", node=\"n2\"}", r#"{node="n2"}1000"#),
        ("nothing", ""),
        ("used offset 30s", r#"{node="n1"}154"#),
        // Scalars with vectors.
        ("up == 0", r#"{node="n2",zone="a"}0"#),
        ("0 == up", r#"{node="n2",zone="a"}0"#),
        ("up == bool 0", r#"{node="n1",zone="a"}0 {node="n2",zone="a"}1 {node="n3",zone="b"}0"#),
        ("1 - up{node=\"n2\"}", r#"{node="n2",zone="a"}1"#),
        ("-size{node=\"n1\"}", r#"{node="n1"}-1000"#),
        // Vectors with vectors.
        ("used / size", r#"{node="n1"}0.16"#),
        ("used / size > 0.1", r#"{node="n1"}0.16"#),
        ("used / size > 0.2", ""),
        ("up and size", ""),
        ("up and on(node) size", r#"{node="n1",zone="a"}1 {node="n2",zone="a"}0"#),
        ("up unless on(node) size", r#"{node="n3",zone="b"}1"#),
        ("size or on(node) up", r#"{node="n1"}1000 {node="n2"}1000 {node="n3",zone="b"}1"#),
        ("size * ignoring(zone) up", r#"{node="n1"}1000 {node="n2"}0"#),
        (
            "up * on(zone) group_left(owner) zone_weight",
            r#"{node="n1",owner="x",zone="a"}2 {node="n2",owner="x",zone="a"}0"#,
        ),
        ("zone_weight * on(zone) group_right up", r#"{node="n1",zone="a"}2 {node="n2",zone="a"}0"#),
        (
            "up * on(zone) zone_weight",
            r#"error: multiple series on the left side have the labels {zone="a"}: use on(...), ignoring(...) or group_left"#,
        ),
        ("up == 0 or size > 5000 or vector(7)", r#"7 {node="n2",zone="a"}0"#),
        // Aggregation.
        ("sum(up)", "2"),
        ("count(up) by (zone)", r#"{zone="a"}2 {zone="b"}1"#),
        ("avg by(zone)(up)", r#"{zone="a"}0.5 {zone="b"}1"#),
        ("min without(node)(up)", r#"{zone="a"}0 {zone="b"}1"#),
        ("max(up) - min(up)", "1"),
        ("stddev(up{zone=\"a\"})", "0.5"),
        ("sum(up) / count(up) < 0.7", "0.667"),
        // Over time: 3 every 15 s.
        ("rate(used[5m])", r#"{node="n1"}0.2"#),
        ("increase(used[5m])", r#"{node="n1"}60"#),
        ("delta(used[5m])", r#"{node="n1"}60"#),
        ("deriv(used[5m])", r#"{node="n1"}0.2"#),
        ("predict_linear(used[5m], 3600)", r#"{node="n1"}880"#),
        ("predict_linear(used[5m], 4 * 3600) > size", r#"{node="n1"}3040"#),
        ("avg_over_time(used[1m])", r#"{node="n1"}155.5"#),
        ("max_over_time(used[1m]) - min_over_time(used[1m])", r#"{node="n1"}9"#),
        ("count_over_time(used[1m])", r#"{node="n1"}4"#),
        ("quantile_over_time(0.5, used[1m])", r#"{node="n1"}155.5"#),
        ("changes(used[5m])", r#"{node="n1"}19"#),
        ("resets(errors_total[5m])", r#"{node="n1"}1"#),
        // A reset counter: 180 up to the reset, and 5 since.
        ("increase(errors_total[5m])", r#"{node="n1"}194.737"#),
        ("rate(up[5m])", ""),
        // Absence.
        ("absent(nothing{node=\"n9\",zone=~\".\"})", r#"{node="n9"}1"#),
        ("absent(up)", ""),
        ("absent_over_time(used[5m])", ""),
        ("clamp_max(used, 100) + clamp_min(used, 500)", r#"{node="n1"}600"#),
        ("scalar(size{node=\"n1\"}) / 2", "500"),
        ("timestamp(used)", r#"{node="n1"}10000"#),
        ("abs(up - 1) # a comment\n > 0", r#"{node="n2",zone="a"}1"#),
    ] {
        assert_eq!(shown(text), expected, "{text}");
    }
}

#[test]
fn parse_errors_report_line_and_column() {
    for (text, line, column, reason) in [
        ("", 1, 1, "expected a number, a name, a function or `(`, found the end of the expression"),
        ("up >", 1, 5, "found the end of the expression"),
        ("up and\n  and", 2, 3, "unexpected `and`"),
        ("up\n  and {", 2, 8, "expected a label name, found the end of the expression"),
        ("up{a=1}", 1, 6, "expected a quoted value, found 1"),
        ("up{a=~\"(\"}", 1, 4, "not a valid regex"),
        ("up[5m]", 1, 1, "must be passed to a function"),
        ("rate(up)", 1, 6, "rate expects a range vector such as name[5m] here"),
        ("rate(up[5m], 1)", 1, 1, "rate takes 1 argument(s), not 2"),
        ("predict_linear(up[1h])", 1, 1, "takes 2 argument(s), not 1"),
        ("foo(up)", 1, 1, "unknown function foo; the supported functions are sum"),
        ("sum(1)", 1, 5, "expected an instant vector"),
        ("1 == 1", 1, 3, "requires bool"),
        ("1 and up", 1, 3, "require instant vectors, not numbers"),
        ("up + bool 1", 1, 4, "bool is allowed only after a comparison operator"),
        ("up + on(a) 1", 1, 4, "between instant vectors"),
        ("up and on(a) group_left up", 1, 14, "group_left"),
        ("up[5x]", 1, 4, "neither a number nor a duration"),
        ("up[0s]", 1, 4, "greater than zero"),
        ("up 5", 1, 4, "expected an operator or the end of the expression, found 5"),
        ("up @ 5", 1, 4, "unexpected character '@'"),
        ("\"up", 1, 1, "unterminated string"),
        ("up{a=\"é\"} $", 1, 11, "unexpected character '$'"),
        ("1..2", 1, 1, "is not a number"),
        ("{}", 1, 1, "would select every series"),
        ("sum(up) by (a b)", 1, 15, "expected `,` or `)`, found `b`"),
    ] {
        let error = text.parse::<Expression>().expect_err(text);
        assert_eq!((error.line, error.column), (line, column), "{text}: {error}");
        assert!(error.reason.contains(reason), "{text}: {error}");
    }
    let deep = format!("{}1{}", "(".repeat(100), ")".repeat(100));
    assert!(deep.parse::<Expression>().is_err_and(|error| error.reason.contains("nested")));
    assert!("1+".repeat(5_000).parse::<Expression>().is_err());
}

/// Long expressions give deep trees, and server threads have stacks of 2 MiB.
#[test]
fn deepest_expression_fits_in_a_2_mib_stack() {
    let with_2_mib = std::thread::Builder::new().stack_size(2 << 20).spawn(|| {
        let long = "1+".repeat(2_000) + "1";
        let error = long.parse::<Expression>().unwrap_err().to_string();
        assert_eq!(error, "line 1, column 258: an expression may have at most 128 operators and selectors");
        let error = format!("1 +\n{}up", "up+".repeat(100)).parse::<Expression>().unwrap_err();
        assert_eq!((error.line, error.column), (2, 192), "{error}");
        // Operator chains inside function calls and unary signs.
        let deepest = "abs(-(".repeat(20) + "up" + &("+1".repeat(6) + "))").repeat(20);
        let deepest: Expression = deepest.parse().unwrap();
        assert_eq!(deepest.elements(&world(), at(NOW)).unwrap().len(), 3);
    });
    with_2_mib.unwrap().join().unwrap();
}

#[test]
fn expression_reports_its_selectors_and_lookback() {
    let text = "predict_linear(used[1h] offset 5m, 60) > size or absent(up) or absent_over_time(up[2d])";
    let expression: Expression = text.parse().unwrap();
    let read: Vec<String> = expression.selections().iter().map(|(one, _)| one.to_string()).collect();
    assert_eq!(read, ["used", "size"]);
    assert_eq!(expression.looks_back(), Duration::from_mins(65));
    assert_eq!(expression.to_string(), text);
}

#[test]
fn rule_elements_must_have_unique_labels() {
    let of = |text: &str| text.parse::<Expression>().unwrap().elements(&world(), at(NOW));
    assert_eq!(of("1").unwrap(), [VectorElement { labels: MetricLabels::default(), value: 1.0 }]);
    assert_eq!(of("0").unwrap(), []);
    let error = of("{__name__=~\"size|used\"}").unwrap_err();
    assert_eq!(error.to_string(), "multiple results have the same labels {node=\"n1\"}");
}

proptest::proptest! {
    /// No input causes a panic, and every expression that parses can be evaluated.
    #[test]
    fn arbitrary_input_never_panics(words in proptest::collection::vec(0usize..WORDS.len(), 0..12)) {
        let text: Vec<&str> = words.iter().map(|word| WORDS[*word]).collect();
        if let Ok(expression) = text.join(" ").parse::<Expression>() {
            let _ = expression.elements(&world(), at(NOW));
            let again: Expression = expression.to_string().parse().unwrap();
            proptest::prop_assert_eq!(again, expression);
        }
    }
}

const WORDS: [&str; 24] = [
    "up",
    "used",
    "size",
    "{",
    "}",
    "(",
    ")",
    "[5m]",
    "1",
    "0",
    "+",
    "/",
    ">",
    "and",
    "or",
    "unless",
    "on(node)",
    "rate(",
    "sum(",
    "by (zone)",
    "-",
    "offset 1m",
    "bool",
    "absent(",
];
