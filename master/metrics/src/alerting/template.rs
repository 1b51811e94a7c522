//! Expands `{{ $labels.x }}` and `{{ $value }}` in labels and annotations. This is not a full template language.
//!
//! Invariant: expanding a validated template never fails. A missing label expands to an empty string.

use skein_common::{alert::wrong_label, metric::MetricLabels};

/// Maximum length of the result.
const MAX_TEXT: usize = 4_096;

enum Part<'a> {
    Text(&'a str),
    Label(&'a str),
    Value(fn(f64) -> String),
}

/// The error in a template; `None` if it is valid.
pub(super) fn template_error(text: &str) -> Option<String> {
    parts(text).err()
}

fn parts(text: &str) -> Result<Vec<Part<'_>>, String> {
    let (mut rest, mut found) = (text, Vec::new());
    while let Some((before, after)) = rest.split_once("{{") {
        found.push(Part::Text(before));
        let Some((inside, after)) = after.split_once("}}") else { return Err("{{ without }}".to_owned()) };
        found.push(part(inside.trim())?);
        rest = after;
    }
    found.push(Part::Text(rest));
    Ok(found)
}

fn part(inside: &str) -> Result<Part<'_>, String> {
    if let Some(label) = inside.strip_prefix("$labels.").filter(|label| !wrong_label(label)) {
        return Ok(Part::Label(label));
    }
    let mut words = inside.split('|').map(str::trim);
    match (words.next(), words.next(), words.next()) {
        (Some("$value"), None, None) => Ok(Part::Value(number)),
        (Some("$value"), Some("humanizePercentage"), None) => Ok(Part::Value(percent)),
        (Some("$value"), Some("humanize1024"), None) => Ok(Part::Value(bytes)),
        (Some("$value"), Some("humanizeDuration"), None) => Ok(Part::Value(duration)),
        _ => Err(format!(
            "{{{{ {inside} }}}} is not supported; use {{{{ $labels.NAME }}}}, {{{{ $value }}}} or {{{{ \
             $value | humanizePercentage }}}} (also humanize1024, humanizeDuration)"
        )),
    }
}

/// Expands all placeholders. An invalid template is returned unchanged.
pub(super) fn fill(text: &str, labels: &MetricLabels, value: f64) -> String {
    let Ok(parts) = parts(text) else { return text.to_owned() };
    let mut filled = String::new();
    for part in parts {
        match part {
            Part::Text(text) => filled.push_str(text),
            Part::Label(name) => filled.push_str(labels.get(name).unwrap_or_default()),
            Part::Value(show) => filled.push_str(&show(value)),
        }
    }
    filled.truncate(filled.floor_char_boundary(MAX_TEXT));
    filled
}

/// Formats a number with as few digits as possible.
pub(super) fn number(value: f64) -> String {
    let shown = format!("{value:.4}");
    let shown = shown.trim_end_matches('0').trim_end_matches('.');
    if shown == "-0" { "0" } else { shown }.to_owned()
}

fn percent(value: f64) -> String {
    format!("{}%", number((value * 10_000.0).round() / 100.0))
}

fn bytes(value: f64) -> String {
    let units = ["", "Ki", "Mi", "Gi", "Ti", "Pi"];
    let (mut size, mut unit) = (value, 0);
    while size.abs() >= 1024.0 && unit + 1 < units.len() {
        size /= 1024.0;
        unit += 1;
    }
    format!("{}{}", number((size * 10.0).round() / 10.0), units.get(unit).copied().unwrap_or_default())
}

/// Formats a duration with its two largest units.
fn duration(seconds: f64) -> String {
    if !seconds.is_finite() {
        return number(seconds);
    }
    if seconds.abs() < 1.0 {
        return format!("{}ms", number((seconds * 1000.0).round()));
    }
    let sign = if seconds < 0.0 { "-" } else { "" };
    let units = [("d", 86_400.0), ("h", 3_600.0), ("m", 60.0), ("s", 1.0)];
    let mut rest = seconds.abs().round();
    let mut words = Vec::new();
    for (unit, size) in units {
        let count = (rest / size).floor();
        rest -= count * size;
        if count > 0.0 || !words.is_empty() {
            words.push(format!("{count:.0}{unit}"));
        }
    }
    words.truncate(2);
    format!("{sign}{}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fills_in_labels_and_values() {
        let labels = MetricLabels::from([("node", "n1")]);
        for (text, value, expected) in [
            ("node {{ $labels.node }} is down", 1.0, "node n1 is down"),
            ("{{$labels.none}}|{{$value}}", 0.25, "|0.25"),
            ("{{ $value }}", 1.0 / 3.0, "0.3333"),
            ("{{ $value }}", -0.0, "0"),
            ("{{ $value }}", 1e9, "1000000000"),
            ("{{ $value }}", f64::INFINITY, "inf"),
            ("{{ $value | humanizePercentage }}", 0.9137, "91.37%"),
            ("{{ $value | humanize1024 }}B", 3.5 * 1024.0 * 1024.0, "3.5MiB"),
            ("{{ $value | humanizeDuration }}", 93_784.0, "1d 2h"),
            ("{{ $value | humanizeDuration }}", 0.25, "250ms"),
            ("{{ $value | humanizeDuration }}", 75.0, "1m 15s"),
            ("no template", 1.0, "no template"),
        ] {
            assert_eq!(template_error(text), None, "{text}");
            assert_eq!(fill(text, &labels, value), expected, "{text}");
        }
    }

    #[test]
    fn unsupported_template_syntax_is_rejected() {
        for text in
            ["{{ $labels.node", "{{ $labels }}", "{{ range .Alerts }}", "{{ $value | title }}", "{{}}"]
        {
            assert!(template_error(text).is_some(), "{text}");
        }
    }
}
