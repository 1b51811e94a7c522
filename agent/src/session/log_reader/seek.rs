//! Finds positions in the log of one container.
//!
//! Docker finds the last lines of a log quickly, but scans all of it to find a time. A position is usually near the end,
//! so it is searched in growing tails of the log.

use std::{collections::VecDeque, path::PathBuf, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_common::{Timestamp, logs::LogPosition};

use crate::{
    log_archive::{ContainerLog, Lines, archived_lines},
    runtime::{LogQuery, RuntimeError},
};

/// The numbers of additional lines that are tried before the whole log is read.
const MARGINS: [u32; 2] = [128, 8_192];
/// How far lines may be out of time order, because Docker copies stdout and stderr concurrently.
const DISORDER: Duration = Duration::from_millis(20);

/// The log of one attempt.
pub(super) enum AttemptLog {
    Container(ContainerLog),
    Archive(PathBuf),
}

/// Whether a tail whose first line has this time includes all lines that the position counts.
fn covers(first: Timestamp, position: LogPosition) -> bool {
    first + DISORDER < position.at
}

impl AttemptLog {
    pub(super) const fn is_growing(&self) -> bool {
        matches!(self, Self::Container(log) if log.is_running)
    }

    /// Whether a later attempt has run in the same container.
    pub(super) const fn is_superseded(&self) -> bool {
        matches!(self, Self::Container(log) if log.until.is_some())
    }

    /// When the attempt began, if its container has the lines of earlier ones.
    pub(super) fn began(&self) -> Option<Timestamp> {
        let Self::Container(log) = self else { return None };
        Some(log.began).filter(|at| *at != Timestamp::default())
    }

    /// An archive ignores the query.
    fn lines(&self, query: LogQuery) -> Lines {
        match self {
            Self::Container(log) => log.lines(query),
            Self::Archive(path) => archived_lines(path.clone()),
        }
    }

    /// Returns the position before the last `count` lines.
    pub(super) async fn before_last(&self, attempt: u32, count: u32) -> Result<LogPosition, RuntimeError> {
        let mut found = LogPosition::start_of(attempt);
        for tail in MARGINS.map(|margin| count.checked_add(margin)).into_iter().chain([None]) {
            let mut lines = self.lines(LogQuery { tail, ..LogQuery::default() });
            let (mut first, mut last) = (None, VecDeque::new());
            found = LogPosition::start_of(attempt);
            while let Some(line) = lines.try_next().await? {
                first.get_or_insert(line.at);
                last.push_back(line.at);
                if last.len() > count as usize
                    && let Some(at) = last.pop_front()
                {
                    found = found.after(at);
                }
            }
            // A tail may have only lines of later attempts.
            if first.map_or(!self.is_superseded(), |first| covers(first, found)) {
                break;
            }
        }
        Ok(found)
    }

    /// Opens the log somewhere before a position, which is about `distance` lines from its end.
    pub(super) async fn open_before(
        &self,
        position: LogPosition,
        distance: u32,
        follow: bool,
    ) -> Result<Lines, RuntimeError> {
        let query = LogQuery { follow, ..LogQuery::default() };
        if position.at == Timestamp::default() {
            return Ok(self.lines(query));
        }
        for tail in MARGINS.into_iter().filter_map(|margin| distance.checked_add(margin)) {
            let lines = self.lines(LogQuery { tail: Some(tail), ..query });
            if let Some(lines) = seek_in_tail(lines, tail, position).await? {
                return Ok(lines);
            }
        }
        // Filtering by time drops new lines if the clock is set back, so it is used only if the user has given a time.
        Ok(self.lines(LogQuery { since: (position.lines == 0).then(|| position.at - DISORDER), ..query }))
    }
}

/// Skips lines before a position. `None` = the position may be before this tail of `length` lines.
async fn seek_in_tail(
    mut lines: Lines,
    length: u32,
    position: LogPosition,
) -> Result<Option<Lines>, RuntimeError> {
    for number in 0..length {
        let Some(line) = lines.try_next().await?.filter(|line| number > 0 || covers(line.at, position))
        else {
            break;
        };
        // An earlier time does not prove an earlier line, because the clock may have been set back.
        if position.lines == 0 || line.at >= position.at {
            return Ok(Some(stream::iter([Ok(line)]).chain(lines).boxed()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::LogLine;

    #[tokio::test]
    async fn a_tail_that_was_written_after_the_clock_was_set_back_does_not_cover_the_position() {
        let at = |second: u64| Timestamp::from_unix_ms(second * 1_000);
        let position = LogPosition::start_of(1).after(at(50));
        for (seconds, expected) in [([40, 50, 10], true), ([10, 11, 12], false), ([50, 51, 52], false)] {
            let lines = seconds.map(|second| Ok(LogLine { stderr: false, at: at(second), line: "x".into() }));
            let followed = stream::iter(lines).chain(stream::pending()).boxed();
            let rest = seek_in_tail(followed, 3, position).await.unwrap();
            assert_eq!(rest.is_some(), expected, "{seconds:?}");
        }
    }
}
