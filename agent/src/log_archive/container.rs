//! Reads the log of an existing container from a blocking thread, for a search or for its archive.

use std::{fs::File, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _, future,
    stream::{self, BoxStream},
};
use skein_agent_core::log_archive::LogOrigin;
use skein_common::{Timestamp, instance::assignment::Assignment};
use skein_os::clock::now;
use tokio::{
    runtime::Handle,
    sync::mpsc,
    time::{Instant, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use super::{
    format::{ArchiveWriter, GAP},
    search::{END_OF_TIME, LineFilter, LineReader, LogSource, Scan},
};
use crate::runtime::{
    ContainerRun, ContainerRuntime, ContainerStatus, ContainerView, LogLine, LogQuery, RuntimeError,
};

/// A copy that is cut short still gets this many of the last lines, which explain why the container exited.
const LAST_LINES: u32 = 1_000;
const LAST_LINES_WITHIN: Duration = Duration::from_secs(5);
/// How far the times of a container's lines may be out of order.
const DISORDER: Duration = Duration::from_secs(60);
/// The number of bytes between two checks of the size of a copy.
const MEASURE_EVERY: usize = 64 << 10;
/// A batch of lines is complete when it occupies this much memory.
const BATCH_BYTES: usize = 32 << 10;

pub(crate) type Lines = BoxStream<'static, Result<LogLine, RuntimeError>>;

/// The log of a container that has started.
#[derive(Clone)]
pub(crate) struct ContainerLog {
    pub(crate) origin: LogOrigin,
    pub(crate) is_running: bool,
    /// Earlier lines belong to earlier attempts in the same container.
    pub(crate) began: Timestamp,
    /// When a later attempt began in the same container. Its lines are omitted.
    pub(crate) until: Option<Timestamp>,
    /// The runs of a reused container that have started.
    runs: Vec<ContainerRun>,
    finished_at: Option<Timestamp>,
    id: String,
    runtime: Arc<dyn ContainerRuntime>,
}

impl ContainerLog {
    pub(crate) fn of(
        view: ContainerView,
        assignments: &[Arc<Assignment>],
        runtime: &Arc<dyn ContainerRuntime>,
    ) -> Option<Self> {
        let ContainerView { id, identity, stack, status, mut runs, .. } = view;
        runs.pop_if(|_| status == ContainerStatus::Created);
        let assigned = || Some(assignments.iter().find(|one| one.service == identity.service)?.stack.clone());
        let origin = LogOrigin {
            stack: stack.or_else(assigned).unwrap_or_default(),
            service: identity.service_name,
            slot: identity.slot,
            instance: identity.instance,
            attempt: identity.attempt,
        };
        let finished_at =
            if let ContainerStatus::Exited { finished_at, .. } = status { Some(finished_at) } else { None };
        (status != ContainerStatus::Created || !runs.is_empty()).then(|| Self {
            began: Timestamp::default(),
            until: None,
            runs,
            origin,
            is_running: status.is_running(),
            finished_at,
            id,
            runtime: Arc::clone(runtime),
        })
    }

    /// Returns one log for each attempt that has run in the container.
    pub(crate) fn by_attempt(mut self) -> Vec<Self> {
        let runs = std::mem::take(&mut self.runs);
        if runs.is_empty() {
            return vec![self];
        }
        let ends = runs.iter().skip(1).map(|next| Some(next.began)).chain([None]);
        let part = |(ContainerRun { identity, began }, until): (&ContainerRun, Option<Timestamp>)| Self {
            origin: LogOrigin {
                instance: identity.instance,
                attempt: identity.attempt,
                ..self.origin.clone()
            },
            is_running: self.is_running && until.is_none(),
            began: *began,
            until,
            ..self.clone()
        };
        runs.iter().zip(ends).map(part).collect()
    }

    /// The times between which its lines must be. The engine does not report the start of an exited container.
    pub(super) fn possible_times(&self) -> (Timestamp, Timestamp) {
        (Timestamp::default(), self.finished_at.unwrap_or_else(now))
    }

    pub(crate) fn lines(&self, query: LogQuery) -> Lines {
        let lines = self.runtime.logs(&self.id, query);
        let Some(until) = self.until else { return lines };
        lines.try_take_while(move |line| future::ok(line.at < until)).boxed()
    }

    fn open(&self, query: LogQuery, node: &str, stop: &CancellationToken) -> ContainerReader {
        ContainerReader {
            lines: read_ahead(self.lines(query)),
            node: node.to_owned(),
            deadline: None,
            stop: stop.clone(),
        }
    }

    pub(super) fn into_source(self, filter: &LineFilter, node: &str, stop: &CancellationToken) -> LogSource {
        // The engine counts lines before they are filtered.
        let tail = filter.tail.filter(|_| filter.pattern.is_empty() && filter.times.end == END_OF_TIME);
        let query = LogQuery { follow: false, tail, since: Some(filter.times.start) };
        // The stream connects to the engine when it is first read.
        let reader: Box<dyn LineReader> = Box::new(self.open(query, node, stop));
        LogSource {
            origin: self.origin,
            first: Timestamp::default(),
            last: END_OF_TIME,
            open: Box::new(|| Ok(reader)),
        }
    }

    /// Writes the log to a file, and returns the range of its times; `None` = it is empty. If the copy exceeds a limit
    /// or the engine fails, a line marks the gap.
    pub(super) fn copy(
        &self,
        file: &File,
        node: &str,
        (within, max_bytes): (Duration, u64),
        stop: &CancellationToken,
    ) -> io::Result<Option<(Timestamp, Timestamp)>> {
        let mut writer = ArchiveWriter::new(file, node)?;
        let open = |query, within: Duration| ContainerReader {
            deadline: Some(Instant::now() + within),
            ..self.open(query, node, stop)
        };
        let gap = open(LogQuery::default(), within).copy(&mut writer, file, max_bytes / 2)?;
        if let Some(reason) = gap {
            let last = writer.range.map(|(_, last)| last);
            let since = last.map(|last| last + Duration::from_millis(1));
            let mut rest = open(LogQuery { follow: false, tail: Some(LAST_LINES), since }, LAST_LINES_WITHIN);
            let next = rest.read().ok().flatten();
            let at = last.or(next.as_ref().map(|line| line.at)).unwrap_or_else(now);
            writer.write(&gap_line(at, &reason))?;
            if let Some(next) = next {
                writer.write(&next)?;
                if let Some(reason) = rest.copy(&mut writer, file, max_bytes / 4 * 3)? {
                    writer.write(&gap_line(writer.range.map_or(at, |(_, last)| last), &reason))?;
                }
            }
        }
        let range = writer.range;
        writer.finish().map(|_| range)
    }
}

/// Collects batches in a task, from the first read until the stream is dropped. The engine sends each line separately,
/// and switching threads for each one is very slow on a busy node.
fn read_ahead(mut lines: Lines) -> Lines {
    let (sender, batches) = mpsc::channel(1);
    let collect = async move {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while !sender.is_closed()
            && let Some(line) = lines.next().await
        {
            bytes += size_of_val(&line) + line.as_ref().map_or(0, |line| line.line.len());
            batch.push(line);
            if bytes >= BATCH_BYTES {
                bytes = 0;
                let _reader_is_gone = sender.send(std::mem::take(&mut batch)).await;
            }
        }
        let _reader_is_gone = sender.send(batch).await;
    };
    let start = async move {
        tokio::spawn(collect);
        ReceiverStream::new(batches)
    };
    stream::once(start).flatten().flat_map(stream::iter).boxed()
}

fn gap_line(at: Timestamp, reason: &str) -> LogLine {
    let line = format!("{GAP}{reason}").replace('\n', " ").into();
    LogLine { stderr: true, at, line }
}

struct ContainerReader {
    lines: Lines,
    node: String,
    deadline: Option<Instant>,
    stop: CancellationToken,
}

impl ContainerReader {
    fn read(&mut self) -> io::Result<Option<LogLine>> {
        let next = self.stop.run_until_cancelled(self.lines.next());
        let next = match self.deadline {
            Some(deadline) if Instant::now() >= deadline => None,
            Some(deadline) => Handle::current().block_on(timeout_at(deadline, next)).ok().flatten(),
            None => Handle::current().block_on(next),
        };
        match next.ok_or_else(|| io::Error::other("reading the log timed out"))? {
            Some(Err(RuntimeError::NoLog)) => Ok(None),
            next => next.transpose().map_err(io::Error::other),
        }
    }

    /// Returns why the copy is incomplete. Only a failed write is an error.
    fn copy(
        mut self,
        writer: &mut ArchiveWriter<&File>,
        file: &File,
        max_bytes: u64,
    ) -> io::Result<Option<String>> {
        let mut unmeasured = 0;
        loop {
            let line = match self.read() {
                Ok(Some(line)) => line,
                Ok(None) => return Ok(None),
                Err(error) => return Ok(Some(error.to_string())),
            };
            unmeasured += line.line.len() + 1;
            if unmeasured >= MEASURE_EVERY {
                unmeasured = 0;
                if file.metadata()?.len() > max_bytes {
                    return Ok(Some("the log is too large for logs.max_size or the disk".to_owned()));
                }
            }
            writer.write(&line)?;
        }
    }
}

impl LineReader for ContainerReader {
    fn node(&self) -> &str {
        &self.node
    }

    fn next_match(&mut self, scan: &mut Scan) -> io::Result<Option<LogLine>> {
        while let Some(line) = self.read()?
            && scan.advance(line.line.len())
            && line.at < scan.filter.times.end + DISORDER
        {
            if scan.filter.times.contains(&line.at) && scan.filter.pattern.matches(&line.line) {
                // The line shares a larger buffer, which it must not keep in memory.
                return Ok(Some(LogLine { line: Bytes::copy_from_slice(&line.line), ..line }));
            }
        }
        Ok(None)
    }
}
