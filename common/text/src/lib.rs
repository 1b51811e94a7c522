//! Formats ages, amounts and lists in human-readable form, and makes untrusted strings safe to print.
//!
//! The masters and the CLI share these formats. See `cli/output` for tables.

pub mod yaml;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use skein_common::Timestamp;

/// Longer explanations are truncated to fit on one line.
const LONGEST_REASON: usize = 160;

pub fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_unix_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Converts an API timestamp. Times before 1970 are clamped to 1970.
pub fn instant(wire: Option<&prost_types::Timestamp>) -> Option<Timestamp> {
    let wire = wire?;
    let ms = u64::try_from(wire.nanos).unwrap_or(0) / 1_000_000;
    Some(Timestamp::from_unix_ms(
        u64::try_from(wire.seconds).unwrap_or(0).saturating_mul(1000).saturating_add(ms),
    ))
}

pub fn age(since: Option<&prost_types::Timestamp>, now: Timestamp) -> String {
    instant(since).map(|since| duration(now.since(since))).unwrap_or_default()
}

/// RFC 3339 in UTC, to the second.
pub fn rfc3339_seconds(at: Timestamp) -> String {
    let text = at.to_string();
    text.split_once('.').map_or_else(|| text.clone(), |(seconds, _)| format!("{seconds}Z"))
}

/// Formats a duration to the second in units that skein can also parse: `2h`, `180d 7h 12m`, `250ms`. Days are the
/// largest unit.
pub fn exact_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let parts = [
        (seconds / 86_400, "d"),
        (seconds / 3_600 % 24, "h"),
        (seconds / 60 % 60, "m"),
        (seconds % 60, "s"),
        (if seconds == 0 { duration.subsec_millis().into() } else { 0 }, "ms"),
    ];
    let shown = parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}"));
    let text = shown.collect::<Vec<_>>().join(" ");
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Formats a duration in a single unit: `45s`, `3m`, `5h`, `12d`.
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// `1 rule`, `2 rules`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// `512M`, `1.5G`; powers of 1,024.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [(&str, u64); 4] = [("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)];
    for (unit, size) in UNITS {
        if bytes >= size {
            let tenths = bytes.saturating_mul(10) / size;
            return if tenths < 100 && !tenths.is_multiple_of(10) {
                format!("{}.{}{unit}", tenths / 10, tenths % 10)
            } else {
                format!("{}{unit}", tenths / 10)
            };
        }
    }
    format!("{bytes}B")
}

/// Formats a number with three digits: `0.0123`, `7`, `45.6`, `1.23k`, `8.25G`; powers of 1,000.
pub fn number(number: f64) -> String {
    const UNITS: [(&str, f64); 4] = [("T", 1e12), ("G", 1e9), ("M", 1e6), ("k", 1e3)];
    if !number.is_finite() {
        return if number.is_nan() { "-".to_owned() } else { number.to_string() };
    }
    // 999.6 is rounded to 1k, not to 1000.
    let unit = UNITS.into_iter().find(|(_, size)| number.abs() >= size * 0.9995);
    let (unit, size) = unit.unwrap_or(("", 1.0));
    let short = number / size;
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // 0 to 8.
    let digits = if short == 0.0 { 0 } else { (2.0 - short.abs().log10().floor()).clamp(0.0, 8.0) as usize };
    let text = format!("{short:.digits$}");
    let text = if digits > 0 { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{unit}")
}

/// Converts thousandths of a core: `0.25`, `2`.
pub fn cores(millis: u64) -> String {
    let (whole, rest) = (millis / 1000, millis % 1000);
    if rest == 0 {
        return whole.to_string();
    }
    format!("{whole}.{rest:03}").trim_end_matches('0').to_owned()
}

/// Formats a percentage such as `37%`. Empty if `whole` is 0.
pub fn percent(part: u64, whole: u64) -> String {
    let percent = part.saturating_mul(100).checked_div(whole);
    percent.map(|percent| format!("{percent}%")).unwrap_or_default()
}

/// `k=v` pairs in order.
pub fn pairs<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let mut pairs: Vec<String> = pairs.into_iter().map(|(key, value)| format!("{key}={value}")).collect();
    pairs.sort();
    pairs.join(",")
}

/// `PHASE_READY` → `ready`.
pub fn enum_word(name: &str, prefix: &str) -> String {
    let word = name.strip_prefix(prefix).unwrap_or(name).to_lowercase().replace('_', "-");
    if word == "unspecified" { String::new() } else { word }
}

/// Replaces control characters, so that output of a container or a peer cannot control the terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() && c != '\t' { ' ' } else { c }).collect()
}

/// Writes control characters as `\u009b`, except for line feeds and tabs. JSON keeps its meaning: its writers leave
/// those above U+001F as they are, although terminals obey them.
pub fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && !matches!(c, '\n' | '\t') {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Truncates a string to `width` characters, and marks the truncation with an ellipsis.
pub fn shorten(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    short.push('…');
    short
}

/// `what: reason`, on one line.
pub fn with_reason(what: &str, reason: &str) -> String {
    if reason.is_empty() {
        return what.to_owned();
    }
    format!("{what}: {}", shorten(&printable(reason), LONGEST_REASON))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_human_readable_values() {
        for (seconds, text) in
            [(0, "0s"), (119, "119s"), (120, "2m"), (7_199, "119m"), (7_200, "2h"), (172_800, "2d")]
        {
            assert_eq!(duration(Duration::from_secs(seconds)), text);
        }
        for (millis, text) in [
            (0, "0s"),
            (250, "250ms"),
            (60_000, "1m"),
            (7_200_000, "2h"),
            (15_577_920_000, "180d 7h 12m"),
            (400 * 86_400_000, "400d"),
        ] {
            let duration = Duration::from_millis(millis);
            assert_eq!(exact_duration(duration), text);
            assert_eq!(humantime::parse_duration(text).unwrap(), duration);
        }
        for (amount, text) in
            [(0, "0B"), (1023, "1023B"), (1024, "1K"), (1536, "1.5K"), (512 << 20, "512M"), (3 << 29, "1.5G")]
        {
            assert_eq!(bytes(amount), text);
        }
        for (millis, text) in [(0, "0"), (250, "0.25"), (2000, "2"), (1001, "1.001")] {
            assert_eq!(cores(millis), text);
        }
        for (amount, text) in [
            (0.0, "0"),
            (0.012_34, "0.0123"),
            (7.0, "7"),
            (45.64, "45.6"),
            (999.6, "1k"),
            (1_234.0, "1.23k"),
            (-8.25e9, "-8.25G"),
            (100.0, "100"),
            (1e-12, "0"),
            (f64::NAN, "-"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(number(amount), text);
        }
        assert_eq!((percent(1, 3), percent(1, 0)), ("33%".to_owned(), String::new()));
        assert_eq!(enum_word("PHASE_READY", "PHASE_"), "ready");
        assert_eq!(enum_word("PHASE_UNSPECIFIED", "PHASE_"), "");
    }
}
