//! The Prometheus text exposition format, version 0.0.4: metric families, each with a help text and a type.
//!
//! Invariant: the output is valid for any label values. Each family is written once, with its samples grouped together.

use std::fmt::{self, Display, Write};

use super::MetricType;

/// The content type of the format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The text written so far.
#[derive(Debug, Default)]
pub struct ExpositionWriter(String);

/// Names and values of labels. The names come from our code and need no escaping.
pub type LabelPairs<'a> = &'a [(&'a str, &'a str)];

/// A label value, escaped for the place between quotes.
#[derive(Debug, Clone, Copy)]
pub struct EscapedLabelValue<'a>(pub &'a str);

impl Display for EscapedLabelValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|letter| match letter {
            '\\' => f.write_str("\\\\"),
            '"' => f.write_str("\\\""),
            '\n' => f.write_str("\\n"),
            other => f.write_char(other),
        })
    }
}

impl ExpositionWriter {
    pub fn family(&mut self, name: &str, kind: MetricType, help: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {}", kind.name());
    }

    pub fn sample(&mut self, name: &str, labels: LabelPairs<'_>, more: LabelPairs<'_>, value: impl Display) {
        self.labelled(name, labels.iter().chain(more).copied(), value);
    }

    pub fn labelled<'a>(
        &mut self,
        name: &str,
        labels: impl IntoIterator<Item = (&'a str, &'a str)>,
        value: impl Display,
    ) {
        self.0.push_str(name);
        let mut before = '{';
        for (label, value) in labels {
            let _ = write!(self.0, "{before}{label}=\"{}\"", EscapedLabelValue(value));
            before = ',';
        }
        if before == ',' {
            self.0.push('}');
        }
        let _ = writeln!(self.0, " {value}");
    }

    /// Writes a family with a single sample and no labels.
    pub fn single(&mut self, name: &str, kind: MetricType, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.sample(name, &[], &[], value);
    }

    #[must_use]
    pub fn finish(self) -> String {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_prometheus() {
        let mut text = ExpositionWriter::default();
        text.family("skein_a_total", MetricType::Counter, "Of a.");
        text.sample("skein_a_total", &[("service", "a\"b\\c\nd")], &[("class", "ok")], 3);
        text.sample("skein_a_total", &[], &[], 0.5);
        text.single("skein_b", MetricType::Gauge, "Of b.", f64::INFINITY);
        assert_eq!(
            text.finish(),
            "# HELP skein_a_total Of a.\n# TYPE skein_a_total counter\n\
             skein_a_total{service=\"a\\\"b\\\\c\\nd\",class=\"ok\"} 3\nskein_a_total 0.5\n\
             # HELP skein_b Of b.\n# TYPE skein_b gauge\nskein_b inf\n"
        );
    }
}
