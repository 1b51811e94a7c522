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
            if first.is_none_or(|first| covers(first, found)) {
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
        for margin in MARGINS {
            let mut lines = self.lines(LogQuery { tail: distance.checked_add(margin), ..query });
            if let Some(first) = lines.try_next().await?.filter(|first| covers(first.at, position)) {
                return Ok(stream::iter([Ok(first)]).chain(lines).boxed());
            }
        }
        // Filtering by time drops new lines if the clock is set back, so it is used only if the user has given a time.
        Ok(self.lines(LogQuery { since: (position.lines == 0).then(|| position.at - DISORDER), ..query }))
    }
}
