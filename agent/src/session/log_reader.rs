//! Reads the log of one instance: its containers in turn, and the archives of those that have been removed.
//!
//! Invariant: every line after the start position is sent once, or a gap is reported. A container's log is complete only
//! when it has been read after the container's exit, because a followed stream also closes when the engine restarts.

mod seek;

use std::{collections::BTreeMap, error::Error, io, time::Duration};

use futures_util::TryStreamExt as _;
use skein_agent_core::{held_instances::HeldInstances, log_archive::LogOrigin};
use skein_common::{
    InstanceId, Timestamp,
    instance::{AttemptProgress, ReportedStatus},
    logs::{LogPosition, OUTAGE_GRACE},
};
use skein_proto::{
    convert::timestamp_from_wire,
    v1::{self, LogMark, StreamLogsResponse},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use self::seek::AttemptLog;
use super::log_tasks::{NodeLogs, is_readable, line_to_wire};
use crate::{log_archive::ContainerLog, runtime::RuntimeError};

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The engine closes a followed stream shortly before it reports the container's exit.
const EXIT_REPORTED_WITHIN: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("the instance has no container on this node")]
    NoContainer,
    #[error("the instance has no previous container on this node")]
    NoPreviousContainer,
    #[error(transparent)]
    Engine(#[from] RuntimeError),
    #[error("failed to list the archived logs: {0}")]
    Archive(#[from] io::Error),
}

/// Sends the selected lines and then the end mark, unless the receiver is dropped first.
pub(super) async fn read(logs: NodeLogs, request: v1::LogRead, entries: mpsc::Sender<StreamLogsResponse>) {
    let work = async {
        let reader = InstanceLogReader {
            logs: &logs,
            request: &request,
            entries: &entries,
            instance: request.instance_id.parse()?,
            since: request.since.map(|at| timestamp_from_wire("since", at)).transpose()?.unwrap_or_default(),
            position: request.position.map(Into::into),
            left_at: LogPosition::default(),
            remaining_tail: request.tail.filter(|tail| *tail < u32::MAX),
            reached_end: false,
            is_finished: false,
            failing_since: None,
        };
        Ok::<_, Box<dyn Error + Send + Sync>>(Box::pin(reader.run()).await?)
    };
    let error = tokio::select! {
        result = work => result.err().map(|error| error.to_string()).unwrap_or_default(),
        () = entries.closed() => return,
    };
    let _reader_is_gone =
        entries.send(StreamLogsResponse::marked(&request.instance_id, LogMark::End, error)).await;
}

struct InstanceLogReader<'a> {
    logs: &'a NodeLogs,
    request: &'a v1::LogRead,
    entries: &'a mpsc::Sender<StreamLogsResponse>,
    instance: InstanceId,
    since: Timestamp,
    /// `None` = the first line has not been chosen yet.
    position: Option<LogPosition>,
    /// The end of what was read of the previous attempt.
    left_at: LogPosition,
    remaining_tail: Option<u32>,
    /// The last read of the current container closed normally.
    reached_end: bool,
    is_finished: bool,
    failing_since: Option<Instant>,
}

impl InstanceLogReader<'_> {
    async fn run(mut self) -> Result<(), ReadError> {
        while !self.is_finished {
            match self.step().await {
                Ok(()) => self.failing_since = None,
                Err(ReadError::Engine(RuntimeError::NoLog)) => {
                    self.mark(LogMark::NoLog, String::new()).await;
                    break;
                }
                Err(ReadError::Engine(error)) => self.recover(error).await?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Retries an unavailable engine indefinitely, but skips a log that stays unreadable.
    async fn recover(&mut self, error: RuntimeError) -> Result<(), RuntimeError> {
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_GRACE {
            self.failing_since = None;
            match (&error, self.position) {
                (RuntimeError::Unavailable(_), _) => self.mark(LogMark::Interrupted, error.to_string()).await,
                (_, Some(LogPosition { attempt, .. })) => {
                    self.mark(LogMark::Gap, format!("the rest of attempt {attempt} is unreadable: {error}"))
                        .await;
                    self.continue_with(attempt.saturating_add(1));
                }
                (_, None) => return Err(error),
            }
        }
        sleep(RETRY_AFTER).await;
        Ok(())
    }

    /// Reads one container, or waits for the next.
    async fn step(&mut self) -> Result<(), ReadError> {
        let mut holdings = self.logs.worker.holdings();
        // Taken before the listing, which therefore has every container of an instance that has terminated.
        let active = self.active_attempt(&holdings.borrow());
        let logs = self.list().await?;
        let position = match self.position {
            Some(position) => self.skip_earlier_attempts(&logs, position),
            None => self.first_position(&logs, active).await?,
        };
        self.position = Some(position);
        self.mark(LogMark::Reading, String::new()).await;
        let attempt = position.attempt;
        if let Some(log) = logs.get(&attempt) {
            return Ok(self.read_container(log, position).await?);
        }
        let next = logs.range(attempt..).next().map(|(next, _)| *next);
        // Empty logs are not archived, so a missing archive alone does not prove a loss.
        let is_unarchived = !self.logs.archive.is_enabled() && (next.is_some() || !self.request.follow);
        if !self.reached_end && (position.lines > 0 || is_unarchived) {
            self.mark(
                LogMark::Gap,
                format!("lines may be missing: attempt {attempt} was removed without an archive"),
            )
            .await;
            self.continue_with(next.unwrap_or(attempt.saturating_add(1)));
        } else if let Some(next) = next {
            self.continue_with(next);
        } else if !self.request.follow || active.is_none() {
            self.is_finished = true;
        } else if holdings.wait_for(|held| self.active_attempt(held) != active).await.is_err() {
            return Err(RuntimeError::Unavailable("the agent is shutting down".to_owned()).into());
        }
        Ok(())
    }

    /// `None` = the instance will start no more containers, or the caller may not know of it.
    fn active_attempt(&self, held: &HeldInstances) -> Option<AttemptProgress> {
        let ReportedStatus::Observed(observed) = held.news.get(&self.instance)? else { return None };
        (!observed.progress.phase.is_terminal() && self.request.readable_stacks.is_empty())
            .then_some(observed.progress)
    }

    /// Returns the logs by attempt. Archives are listed last, so a container that is being removed is not missed.
    async fn list(&self) -> Result<BTreeMap<u32, AttemptLog>, ReadError> {
        let (instance, stacks) = (self.instance, self.request.readable_stacks.clone());
        let selects = move |origin: &LogOrigin| origin.instance == instance && is_readable(&stacks, origin);
        let containers = self.logs.containers(Some(instance)).await?;
        let own =
            containers.into_iter().flat_map(ContainerLog::by_attempt).filter(|log| selects(&log.origin));
        let mut logs: BTreeMap<_, _> =
            own.map(|log| (log.origin.attempt, AttemptLog::Container(log))).collect();
        if self.position.map_or(self.request.follow && logs.is_empty(), |at| !logs.contains_key(&at.attempt))
        {
            for name in self.logs.archive.blocking(move |archive| archive.list(selects)).await? {
                logs.entry(name.origin.attempt)
                    .or_insert(AttemptLog::Archive(self.logs.archive.path(&name)?));
            }
        }
        Ok(logs)
    }

    /// In a reused container, an attempt starts in the middle of the log. After `docker restart`, some of its lines may
    /// have been sent as part of the previous attempt.
    fn skip_earlier_attempts(&self, logs: &BTreeMap<u32, AttemptLog>, position: LogPosition) -> LogPosition {
        let attempt = position.attempt;
        let began = logs
            .get(&attempt)
            .and_then(AttemptLog::began)
            .filter(|_| position == LogPosition::start_of(attempt));
        began.map_or(position, |at| {
            LogPosition { at, ..position }.max(LogPosition { attempt, ..self.left_at })
        })
    }

    async fn first_position(
        &self,
        logs: &BTreeMap<u32, AttemptLog>,
        active: Option<AttemptProgress>,
    ) -> Result<LogPosition, ReadError> {
        let (attempt, log) = match (logs.last_key_value(), active) {
            (latest, _) if self.request.previous => {
                // During a backoff, the current attempt has no container yet.
                let current = latest.map(|(attempt, _)| *attempt).max(active.map(|active| active.attempt));
                logs.range(..current.unwrap_or_default()).next_back().ok_or(ReadError::NoPreviousContainer)?
            }
            (Some(latest), _) => latest,
            (None, Some(active)) if self.request.follow => return Ok(LogPosition::start_of(active.attempt)),
            (None, _) => return Err(ReadError::NoContainer),
        };
        // As in Docker, the current log includes the container's earlier runs.
        let began = log.began().filter(|_| self.request.previous || log.is_superseded());
        let since =
            LogPosition { at: self.since.max(began.unwrap_or_default()), ..LogPosition::start_of(*attempt) };
        let Some(count) = self.remaining_tail else { return Ok(since) };
        Ok(log.before_last(*attempt, count).await?.max(since))
    }

    async fn read_container(&mut self, log: &AttemptLog, start: LogPosition) -> Result<(), RuntimeError> {
        let (follow, opened) = (self.request.follow && log.is_growing(), Instant::now());
        match self.copy(log, start, follow).await {
            Ok(()) if follow => {
                self.reached_end = true;
                sleep(EXIT_REPORTED_WITHIN).await;
            }
            Ok(()) => self.continue_with(start.attempt.saturating_add(1)),
            // The stream has worked, even if it had no lines, so this outage is a new one.
            Err(RuntimeError::Unavailable(_)) if follow && opened.elapsed() >= OUTAGE_GRACE => {
                self.reached_end = false;
            }
            Err(error) => {
                self.reached_end &= !follow;
                return Err(error);
            }
        }
        Ok(())
    }

    async fn copy(&mut self, log: &AttemptLog, start: LogPosition, follow: bool) -> Result<(), RuntimeError> {
        let mut lines = log.open_before(start, self.remaining_tail.unwrap_or_default(), follow).await?;
        let mut position = LogPosition::start_of(start.attempt);
        while (self.request.follow || self.remaining_tail != Some(0))
            && let Some(line) = lines.try_next().await?
        {
            let before = position;
            position = position.after(line.at);
            if position <= start {
                continue;
            }
            if before < start && start.lines > 0 {
                let reason =
                    format!("lines between {} and {} were deleted before they were read", start.at, line.at);
                self.mark(LogMark::Gap, reason).await;
            }
            (self.position, self.failing_since) = (Some(position), None);
            self.remaining_tail = self.remaining_tail.map(|count| count.saturating_sub(1));
            let instance_id = self.request.instance_id.clone();
            self.send(StreamLogsResponse { instance_id, attempt: start.attempt, ..line_to_wire(line) }).await;
        }
        Ok(())
    }

    /// Without `follow`, only one container is read.
    fn continue_with(&mut self, attempt: u32) {
        self.left_at = self.position.unwrap_or_default();
        self.is_finished = !self.request.follow || attempt == u32::MAX;
        (self.position, self.reached_end) = (Some(LogPosition::start_of(attempt)), false);
    }

    async fn mark(&self, mark: LogMark, error: String) {
        self.send(StreamLogsResponse::marked(&self.request.instance_id, mark, error)).await;
    }

    async fn send(&self, entry: StreamLogsResponse) {
        let entry = StreamLogsResponse { position: self.position.map(Into::into), ..entry };
        let _reader_is_gone = self.entries.send(entry).await;
    }
}
