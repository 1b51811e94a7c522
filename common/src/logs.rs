//! The retention settings for container logs, positions in a log, and the selection of the last lines of a search.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Timestamp, Violations};

const DEFAULT_KEEP: Duration = Duration::from_hours(7 * 24);
const DEFAULT_SIZE: u64 = 1 << 30;
const MIN_SIZE: u64 = 1 << 20;
/// The longest time for which logs or metrics can be kept.
pub const MAX_RETENTION: Duration = Duration::from_hours(400 * 24);
/// How long a node searches, excluding the time in which it waits for the reader.
pub const SCAN_LIMIT: Duration = Duration::from_secs(30);
/// How long a node or its engine may be unavailable before a reader is notified. A restart usually takes less.
pub const OUTAGE_GRACE: Duration = Duration::from_secs(10);
/// The memory that the last lines of one search may occupy.
const MAX_TAIL_BYTES: usize = 16 << 20;
/// The memory that a line occupies besides its text.
const LINE_OVERHEAD: usize = 256;

/// Limits for the archived logs of removed containers. `None` = the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogsConfig {
    pub keep: Option<Duration>,
    /// Compressed bytes per node.
    pub max_size: Option<u64>,
}

impl LogsConfig {
    #[must_use]
    pub fn keep(self) -> Duration {
        self.keep.unwrap_or(DEFAULT_KEEP)
    }

    #[must_use]
    pub fn max_size(self) -> u64 {
        self.max_size.unwrap_or(DEFAULT_SIZE)
    }

    pub(crate) fn effective(self) -> Self {
        Self { keep: Some(self.keep()), max_size: Some(self.max_size()) }
    }

    pub(crate) fn check(self, found: &mut Violations) {
        check_retention("config.logs.keep", self.keep, found);
        if self.max_size() < MIN_SIZE {
            found.add("config.logs.max_size", "must be at least 1M; to archive nothing, set logs.keep=0s");
        }
    }
}

pub(crate) fn check_retention(field: &str, keep: Option<Duration>, found: &mut Violations) {
    found.add_if(keep > Some(MAX_RETENTION), field, "must be at most 400 days");
}

/// The place after a line in an instance's log. It increases with every line, even if lines share a time or are out of
/// time order. Unlike a line number, it stays valid when the log is rotated or archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    pub attempt: u32,
    /// The latest time of the container's lines so far.
    pub at: Timestamp,
    /// The number of lines, counted from the first one with that time. 0 = before that line.
    pub lines: u64,
}

impl LogPosition {
    #[must_use]
    pub fn start_of(attempt: u32) -> Self {
        Self { attempt, ..Self::default() }
    }

    /// The position after the next line, which has this time.
    #[must_use]
    pub fn after(self, at: Timestamp) -> Self {
        if at > self.at { Self { at, lines: 1, ..self } } else { Self { lines: self.lines + 1, ..self } }
    }
}

/// The latest of the lines that are added in any order. Lines with the same time keep their order.
#[derive(Debug)]
pub struct LatestLines<T> {
    lines: BTreeMap<(Timestamp, u64), (usize, T)>,
    count: usize,
    added: u64,
    bytes: usize,
    /// The time of the latest line that was dropped.
    cutoff: Timestamp,
}

impl<T> LatestLines<T> {
    #[must_use]
    pub fn new(count: u32) -> Self {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        Self { lines: BTreeMap::new(), count, added: 0, bytes: 0, cutoff: Timestamp::default() }
    }

    /// Lines before this time can no longer be among the latest.
    #[must_use]
    pub const fn cutoff(&self) -> Timestamp {
        self.cutoff
    }

    pub fn add(&mut self, at: Timestamp, length: usize, line: T) {
        if at < self.cutoff {
            return;
        }
        self.added += 1;
        self.bytes += length + LINE_OVERHEAD;
        self.lines.insert((at, self.added), (length + LINE_OVERHEAD, line));
        while (self.lines.len() > self.count || self.bytes > MAX_TAIL_BYTES)
            && let Some(((at, _), (bytes, _))) = self.lines.pop_first()
        {
            (self.cutoff, self.bytes) = (at, self.bytes - bytes);
        }
    }

    /// A message for the user if the memory limit has dropped requested lines.
    #[must_use]
    pub fn truncation(&self) -> Option<String> {
        let kept = self.lines.len();
        (kept < self.count && (kept as u64) < self.added)
            .then(|| format!("only the last {kept} lines fit in memory: select more lines by time instead"))
    }

    /// Oldest first.
    pub fn into_lines(self) -> impl Iterator<Item = T> {
        self.lines.into_values().map(|(_, line)| line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_lines_are_limited_by_count_and_memory() {
        for (count, length, expected, is_truncated) in
            [(3, 1, "bca", false), (9, 1, "dbca", false), (0, 1, "", false), (3, 6 << 20, "ca", true)]
        {
            let mut latest = LatestLines::new(count);
            for (at, line) in [(9, 'a'), (5, 'b'), (5, 'c'), (1, 'd')] {
                latest.add(Timestamp::from_unix_ms(at), length, line);
            }
            assert_eq!(latest.truncation().is_some(), is_truncated);
            assert_eq!(latest.into_lines().collect::<String>(), expected);
        }
    }

    #[test]
    fn positions_increase_with_every_line_and_survive_rotation() {
        let positions = |times: &[u64]| -> Vec<_> {
            let advance = |position: &mut LogPosition, at: &u64| {
                *position = position.after(Timestamp::from_unix_ms(*at));
                Some(*position)
            };
            times.iter().scan(LogPosition::start_of(1), advance).collect()
        };
        let times = [3, 3, 5, 4, 5, 1, 6];
        assert!(positions(&times).is_sorted_by(|a, b| a < b));
        assert_eq!(positions(&times[2..]), positions(&times)[2..]);
    }

    #[test]
    fn limits_are_validated() {
        let mut found = Violations::default();
        LogsConfig { keep: Some(Duration::ZERO), max_size: Some(MIN_SIZE) }.check(&mut found);
        assert!(found.0.is_empty());
        LogsConfig { keep: Some(Duration::MAX), max_size: Some(500) }.check(&mut found);
        assert_eq!(found.0.len(), 2);
    }
}
