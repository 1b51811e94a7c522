//! Streams instance logs. The leader opens one stream to each node, and merges them for the caller in timestamp order.
//!
//! Invariant: nothing is stored, and a caller that stops reading delays only its own streams. Every selected line is
//! sent once, or a message with `error` names what is missing while the other logs continue.

mod choice;
mod node_relay;
mod reading;
mod search;
mod selection;

use std::{future::ready, pin::Pin, sync::Arc};

use futures_util::{Stream, StreamExt as _, stream};
use skein_common::Violations;
use skein_os::{line_pattern::LinePattern, log_merge::LogMerge};
use skein_proto::{
    convert::timestamp_from_wire,
    v1::{
        self, LogMark, StreamLogsResponse, instance_service_client::InstanceServiceClient,
        stream_logs_request::Source,
    },
};
use tokio::sync::mpsc;
use tonic::Status;

use self::selection::Selection;
use crate::{
    agent_streams::log_reads::LogReads,
    current_call,
    grpc::{
        Api, Call, holding,
        request::{
            forward_to_leader::{Connection, ServedBy, forwarded_stream_error},
            read,
        },
    },
    status::{CallError, CallResult},
    term_task_group::TermTaskGroup,
};

/// Concurrent calls on one master.
pub const MAX_CALLS: usize = 256;
/// One in this many lines that do not match is sent as a position, so that the caller's cursors keep up with rotation.
const POSITION_EVERY: u32 = 100;

pub type LogStream = Pin<Box<dyn Stream<Item = Result<StreamLogsResponse, Status>> + Send>>;

impl Api {
    /// Starts a StreamLogs call, which any master accepts.
    pub(super) async fn start_logs(&self, request: Call<v1::StreamLogsRequest>) -> CallResult<LogStream> {
        let permit = self.log_calls.acquire()?;
        let call =
            |leader, request| async move { InstanceServiceClient::new(leader).stream_logs(request).await };
        let lines = match self.forwarder.forward(&request, Connection::Separate, call).await? {
            ServedBy::There(answer) => {
                answer.into_inner().map(|line| line.map_err(forwarded_stream_error)).boxed()
            }
            ServedBy::Here(leader) => {
                self.store.linearize().await?;
                start(&leader.log_reads, request.into_inner())?
            }
        };
        Ok(holding(permit, lines))
    }
}

/// Validates a request, and returns its filter. Agents apply it only to searches.
fn line_filter(
    request: &v1::StreamLogsRequest,
) -> Result<impl Fn(&StreamLogsResponse) -> bool + use<>, Violations> {
    let mut found = Violations::default();
    match &request.source {
        None => found.add("source", "an instance or a service is required"),
        Some(Source::Instance(id)) if id.is_empty() => found.add("instance", "an id or a name is required"),
        Some(Source::Service(name)) if name.is_empty() => found.add("service", "an id or a name is required"),
        Some(_) => {}
    }
    if request.previous && request.follow {
        found.add("previous", "the logs of an exited container cannot be followed");
    }
    if request.all && (request.follow || request.previous) {
        found.add("all", "cannot be combined with follow or previous");
    }
    let is_stack = matches!(request.source, Some(Source::Stack(_)));
    if !request.services.is_empty() && (!is_stack || request.all || request.previous) {
        found.add("services", "requires stack, and cannot be combined with all or previous");
    }
    let time = |wire: Option<prost_types::Timestamp>| {
        wire.map(|wire| timestamp_from_wire("until", wire)).transpose()
    };
    let until =
        time(request.until).map_err(|error| found.add("until", error.to_string())).unwrap_or_default();
    if until.is_some() && request.follow {
        found.add("until", "cannot be combined with follow");
    } else if until.is_some() && until < time(request.since).unwrap_or_default() {
        found.add("until", "must not be earlier than since");
    }
    let pattern =
        LinePattern::new(&request.pattern).map_err(|error| found.add("pattern", error)).unwrap_or_default();
    found.into_result(move |entry: &StreamLogsResponse| {
        entry
            .line_time()
            .is_none_or(|at| until.is_none_or(|until| at < until) && pattern.matches(&entry.line))
    })
}

/// Starts to read the selected instances, to search the nodes, or with `previous`, both.
fn start(agents: &Arc<LogReads>, mut request: v1::StreamLogsRequest) -> Result<LogStream, CallError> {
    let is_wanted = line_filter(&request)?;
    request.resume.take_if(|_| request.all || request.previous);
    let is_resumable = request.resume.is_some();
    let (state, scope) = (read::snapshot(&agents.store), current_call::scope());
    if let Some(Source::Instance(reference)) = &mut request.source
        && request.all
    {
        *reference = search::instance_target(&state, reference)?;
    }
    let selection = (!request.all).then(|| Selection::new(&state, &request, scope.clone())).transpose()?;
    let searches = request.all || request.previous && !matches!(request.source, Some(Source::Instance(_)));
    let (merge, merged) = LogMerge::start(search::MERGE_DELAY, StreamLogsResponse::line_time);
    let mut senders = merge.add(2);
    if let Some(caller) = senders.pop().filter(|_| searches) {
        search::start(&state, &agents.pushes, &request, &scope, caller);
    }
    if let Some((selection, caller)) = selection.zip(senders.pop()) {
        agents.pushes.tasks.spawn_until_end(reading::run(agents.clone(), request, selection, caller));
    }
    let for_caller = move |entry: StreamLogsResponse| match (is_resumable, is_wanted(&entry)) {
        (true, true) => Some(entry),
        (true, false) => rand::random_ratio(1, POSITION_EVERY).then(|| StreamLogsResponse {
            position: entry.position,
            ..StreamLogsResponse::marked(&entry.instance_id, LogMark::Reading, String::new())
        }),
        (false, true) if entry.is_line() || !entry.error.is_empty() => {
            Some(StreamLogsResponse { position: None, mark: LogMark::Unspecified.into(), ..entry })
        }
        (false, _) => None,
    };
    let entries = within_term(merged, agents.pushes.tasks.clone());
    Ok(entries.filter_map(move |entry| ready(entry.map(&for_caller).transpose())).boxed())
}

/// The end of the term drops all sources, which must not look like the end of their logs.
fn within_term(entries: mpsc::Receiver<StreamLogsResponse>, tasks: TermTaskGroup) -> LogStream {
    Box::pin(stream::try_unfold((entries, tasks), |(mut entries, tasks)| async move {
        let entry = entries.recv().await;
        if tasks.is_stopped() {
            return Err(Status::from(CallError::Stopping));
        }
        Ok(entry.map(|entry| (entry, (entries, tasks))))
    }))
}
