//! Reads the logs of masters and agents.

use std::{fs, path::Path};

/// Number of lines of each log that a failure shows.
const TAIL_LINES: usize = 40;

/// Returns the content of a log, which is empty until its process has started.
#[must_use]
pub fn read(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

#[must_use]
pub fn tail(log: &str) -> String {
    let lines: Vec<_> = log.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// Returns the lines with a warning, an error or a panic that contain none of `allowed`.
#[must_use]
pub fn unexpected_warnings<'a>(log: &'a str, allowed: &[&str]) -> Vec<&'a str> {
    log.lines()
        .filter(|line| is_warning_or_worse(line) && !allowed.iter().any(|text| line.contains(text)))
        .collect()
}

/// The level follows the time and precedes the message.
fn is_warning_or_worse(line: &str) -> bool {
    let head: String = line.chars().take(80).collect();
    head.split_whitespace().take(3).any(|word| matches!(word, "WARN" | "ERROR"))
        || line.contains("\"level\":\"WARN\"")
        || line.contains("\"level\":\"ERROR\"")
        || line.contains("panicked at")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_detected_by_log_level() {
        for (line, expected) in [
            ("2026-11-23T15:00:00.000000Z  WARN skein_master::raft: no quorum", true),
            ("2026-11-23T15:00:00.000000Z ERROR skein_master: storage", true),
            ("2026-11-23T15:00:00.000000Z  INFO skein_agent: the last WARN is old", false),
            ("thread 'main' panicked at src/main.rs:1:1:", true),
            ("{\"timestamp\":\"..\",\"level\":\"WARN\"}", true),
            ("   at src/main.rs", false),
        ] {
            assert_eq!(is_warning_or_worse(line), expected, "{line}");
        }
    }
}
