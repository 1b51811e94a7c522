//! Positions and marks in container logs.

use skein_common::{Timestamp, logs::LogPosition};

use super::timestamp_from_wire;
use crate::v1;

impl From<LogPosition> for v1::LogPosition {
    fn from(LogPosition { attempt, at, lines }: LogPosition) -> Self {
        Self { attempt, unix_ms: at.unix_ms(), lines }
    }
}

impl From<v1::LogPosition> for LogPosition {
    fn from(v1::LogPosition { attempt, unix_ms, lines }: v1::LogPosition) -> Self {
        Self { attempt, at: Timestamp::from_unix_ms(unix_ms), lines }
    }
}

impl v1::StreamLogsResponse {
    /// A message without a line.
    #[must_use]
    pub fn marked(instance_id: &str, mark: v1::LogMark, error: String) -> Self {
        Self { instance_id: instance_id.to_owned(), mark: mark.into(), error, ..Self::default() }
    }

    /// Whether the message has a line, which may be empty.
    #[must_use]
    pub const fn is_line(&self) -> bool {
        self.mark == 0 && self.error.is_empty() && self.progress.is_none()
    }

    /// `None` = the message has no line.
    #[must_use]
    pub fn line_time(&self) -> Option<Timestamp> {
        self.is_line().then(|| self.at.and_then(|at| timestamp_from_wire("at", at).ok()).unwrap_or_default())
    }
}
