//! Continues a stream that has no positions: a search, or the logs of previous containers.
//!
//! It is reopened at an earlier time, and the lines that it repeats are recognized by counting.

use std::collections::HashMap;

use skein_common::{Timestamp, logs::LogPosition};
use skein_proto::v1::StreamLogsResponse;

/// By instance and attempt.
type Positions = HashMap<(String, u32), LogPosition>;

#[derive(Default)]
pub struct Overlap {
    shown: Positions,
    received: Positions,
}

impl Overlap {
    pub fn has_shown_lines(&self) -> bool {
        !self.shown.is_empty()
    }

    /// Returns the time at which to reopen the stream; `None` = no line has been shown.
    pub fn rewind(&mut self) -> Option<Timestamp> {
        self.received.clear();
        self.shown.values().map(|position| position.at).min()
    }

    /// Counts a line, and returns whether it has not been shown yet.
    pub fn is_new(&mut self, line: &StreamLogsResponse) -> bool {
        let container = (line.instance_id.clone(), line.attempt);
        let received = self.received.entry(container.clone()).or_default();
        *received = received.after(line.line_time().unwrap_or_default());
        let shown = self.shown.entry(container).or_default();
        let is_new = received > shown;
        if is_new {
            *shown = *received;
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_lines_are_dropped() {
        let line = |seconds| StreamLogsResponse {
            at: Some(prost_types::Timestamp { seconds, nanos: 0 }),
            ..Default::default()
        };
        let mut overlap = Overlap::default();
        assert_eq!([9, 10, 10].map(|at| overlap.is_new(&line(at))), [true; 3]);
        assert_eq!(overlap.rewind(), Some(Timestamp::from_unix_ms(10_000)));
        assert_eq!([9, 10, 10, 10, 9].map(|at| overlap.is_new(&line(at))), [false, false, false, true, true]);
    }
}
