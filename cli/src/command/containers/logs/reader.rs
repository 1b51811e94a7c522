//! Reads one log stream, and resumes it on another master when it breaks. The leader adds new instances and retries
//! unreachable nodes.

use std::collections::BTreeMap;

use futures_util::future::OptionFuture;
use skein_output::text::printable;
use skein_proto::{
    convert::timestamp_to_wire,
    v1::{
        Instance, LogCursor, LogMark, LogProgress, StreamLogsRequest, StreamLogsResponse,
        stream_logs_request::Source,
    },
};
use tokio::sync::oneshot;
use tonic::{Code, Status, Streaming};

use super::{LogOptions, overlap::Overlap, printer::LogPrinter, problems::LogProblems};
use crate::{
    api,
    app::App,
    failure::{FailedMasterAttempt, Failure, Result},
    masters::{RequestRetry, RetrySafety},
};

pub struct LogStreamReader<'a> {
    app: &'a App,
    args: &'a LogOptions,
    request: StreamLogsRequest,
    /// The revision of the progress; `None` = the stream has no positions.
    revision: Option<u64>,
    /// By the ID of the instance.
    cursors: BTreeMap<String, LogCursor>,
    overlap: Overlap,
    printer: LogPrinter<'a>,
    problems: LogProblems,
    retry: Option<RequestRetry<'a>>,
    /// A container that was read is not the first one of its instance.
    has_restarted: bool,
    /// The result if no line is found.
    if_empty: Option<Failure>,
    /// Receives `last`.
    ending: Option<oneshot::Receiver<Vec<Instance>>>,
    /// A followed stream ends with the logs of these instances, which have terminated.
    last: Option<Vec<Instance>>,
}

impl<'a> LogStreamReader<'a> {
    pub fn new(app: &'a App, args: &'a LogOptions, source: Source, previous: bool) -> Self {
        let request = StreamLogsRequest {
            source: Some(source),
            follow: args.follow,
            previous,
            all: args.searches(),
            tail: args.tail,
            since: args.since.map(Into::into),
            until: args.until.map(Into::into),
            pattern: args.grep.clone().unwrap_or_default(),
            resume: None,
            services: Vec::new(),
        };
        Self {
            app,
            args,
            request,
            revision: None,
            cursors: BTreeMap::new(),
            overlap: Overlap::default(),
            printer: LogPrinter::new(app, args),
            problems: LogProblems::default(),
            retry: None,
            has_restarted: false,
            if_empty: None,
            ending: None,
            last: None,
        }
    }

    pub fn failing_if_empty(self, failure: Failure) -> Self {
        Self { if_empty: Some(failure), ..self }
    }

    pub fn ending_with(self, last: oneshot::Receiver<Vec<Instance>>) -> Self {
        Self { ending: Some(last), ..self }
    }

    /// The log of an unreachable node is not awaited. That has been reported.
    fn has_read_last(&self) -> bool {
        let is_read = |one: &Instance| {
            let has_ended =
                self.revision >= Some(one.created_revision) && !self.cursors.contains_key(&one.id);
            has_ended || self.problems.is_interrupted(&one.node_name)
        };
        self.last.as_ref().is_some_and(|last| last.iter().all(is_read))
    }

    /// Reads only these services of the stack.
    pub fn limited_to(mut self, services: Vec<String>) -> Self {
        self.request.services = services;
        self
    }

    /// # Errors
    /// When lines are missing, the cluster rejects the request, or no master is reachable within the timeout.
    pub async fn run(mut self) -> Result<()> {
        let masters = &self.app.api.masters;
        loop {
            let attempt = match masters.connect().await {
                Err(attempt) => attempt,
                Ok((address, channel)) => {
                    let end = match api::instances(channel).stream_logs(self.next_request()).await {
                        Ok(response) => self.read(response.into_inner()).await?,
                        Err(status) => Some(status),
                    };
                    let status = match end {
                        // The result is that of the containers, even if lines are missing.
                        None if self.last.is_some() => return Ok(()),
                        None => return self.finish(),
                        Some(status) if is_transient(status.code()) => status,
                        Some(status) => return Err(status.into()),
                    };
                    masters.fail_over();
                    FailedMasterAttempt { address, reason: status.message().to_owned().into() }
                }
            };
            let retry = self.retry.get_or_insert_with(|| RequestRetry::begin(masters, RetrySafety::Read));
            retry.pause(attempt, None).await?;
        }
    }

    fn next_request(&mut self) -> StreamLogsRequest {
        if self.revision.is_none()
            && let Some(since) = self.overlap.rewind()
        {
            (self.request.since, self.request.tail) = (Some(timestamp_to_wire(since)), None);
        }
        let progress = LogProgress {
            revision: self.revision.unwrap_or_default(),
            cursors: self.cursors.values().cloned().collect(),
        };
        StreamLogsRequest { resume: Some(progress), ..self.request.clone() }
    }

    /// Returns why the stream broke; `None` = it is complete.
    async fn read(&mut self, mut stream: Streaming<StreamLogsResponse>) -> Result<Option<Status>> {
        loop {
            if self.has_read_last() {
                return Ok(None);
            }
            let next = tokio::select! {
                biased;
                Some(last) = OptionFuture::from(self.ending.as_mut()) => {
                    (self.ending, self.last) = (None, Some(last.unwrap_or_default()));
                    continue;
                }
                next = stream.message() => next,
            };
            let message = match next {
                Ok(Some(message)) => message,
                Ok(None) => break,
                Err(status) => return Ok(Some(status)),
            };
            self.retry = None;
            self.handle(message)?;
        }
        Ok((!self.cursors.is_empty())
            .then(|| Status::unavailable("the stream closed before the end of the logs")))
    }

    fn handle(&mut self, mut message: StreamLogsResponse) -> Result<()> {
        if let Some(LogProgress { revision, cursors }) = message.progress {
            self.revision = Some(revision);
            self.cursors.extend(cursors.into_iter().map(|cursor| (cursor.instance_id.clone(), cursor)));
            return Ok(());
        }
        self.has_restarted |= message.position.map_or(message.attempt, |position| position.attempt) > 1;
        if message.mark() == LogMark::End {
            self.cursors.remove(&message.instance_id);
        } else if let Some(cursor) = self.cursors.get_mut(&message.instance_id) {
            cursor.position = message.position.take().or(cursor.position);
        }
        if let Some(report) = self.problems.record(&message) {
            self.app.terminal.print_stderr(&printable(&report));
        }
        if !message.is_line() || !self.overlap.is_new(&message) {
            return Ok(());
        }
        self.printer.show(&message)
    }

    fn finish(self) -> Result<()> {
        let (failure, is_empty) = (self.problems.failure(), !self.overlap.has_shown_lines());
        if is_empty && failure.is_none() {
            if self.request.previous {
                self.app.terminal.note("no logs found for previous containers");
            } else if self.request.all {
                self.app.terminal.note("no matching lines in current or archived logs");
            }
        }
        if self.has_restarted && !self.args.is_project && !self.args.follow && !self.args.reads_archives() {
            self.app.terminal.note("the output from before a restart is not shown: add --all to include it");
        }
        // Unreachable nodes have been reported, but a mistyped name is the more likely cause of an empty result.
        self.if_empty.filter(|_| is_empty).or(failure).map_or(Ok(()), Err)
    }
}

const fn is_transient(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal | Code::Aborted)
}
