//! Serves the leader's requests for the node's logs as a whole: searches, and the transfer of archives between nodes.
//!
//! Invariant: a task stops when its stream closes, and reads only as fast as the master does.

use std::{io, mem, sync::Arc, time::Duration};

use skein_agent_core::log_archive::LogOrigin;
use skein_common::{InstanceId, NodeId, access::matches_stack};
use skein_os::line_pattern::LinePattern;
use skein_proto::{
    convert::{timestamp_from_wire, timestamp_to_wire},
    v1::{self, agent_service_client::AgentServiceClient},
};
use tokio::{
    fs::File,
    io::AsyncReadExt as _,
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::{
    host::if_present,
    log_archive::{ContainerLog, END_OF_TIME, LineFilter, LogArchive},
    runtime::{ContainerRuntime, LogLine, Owner, RuntimeError},
    worker::WorkerHandle,
};

/// A message is sent when it reaches either of these sizes.
const MESSAGE_BYTES: usize = 64 << 10;
const MESSAGE_LINES: usize = 256;
/// After an election, all readers resume together. They must not crowd out the worker's calls to the engine.
const CONCURRENT_LISTINGS: usize = 4;
const QUEUE_LIMIT: Duration = Duration::from_secs(20);

type Messages = mpsc::Sender<v1::PushLogsRequest>;

/// The places where a node has logs.
#[derive(Clone)]
pub(crate) struct NodeLogs {
    node: NodeId,
    runtime: Arc<dyn ContainerRuntime>,
    pub(super) worker: WorkerHandle,
    pub(super) archive: Arc<LogArchive>,
    listings: Arc<Semaphore>,
}

impl NodeLogs {
    pub(crate) fn new(
        node: NodeId,
        runtime: Arc<dyn ContainerRuntime>,
        worker: WorkerHandle,
        archive: Arc<LogArchive>,
    ) -> Self {
        Self { node, runtime, worker, archive, listings: Arc::new(Semaphore::new(CONCURRENT_LISTINGS)) }
    }

    pub(super) async fn containers(
        &self,
        only: Option<InstanceId>,
    ) -> Result<Vec<ContainerLog>, RuntimeError> {
        let Some(cluster) = self.worker.cluster() else { return Ok(Vec::new()) };
        let slow = |_| RuntimeError::Unavailable("listing containers timed out".to_owned());
        let _permit = timeout(QUEUE_LIMIT, self.listings.acquire()).await.map_err(slow)?;
        let views = self.runtime.list(Owner { cluster, node: self.node }, only).await?;
        let assignments = self.worker.assignments().await;
        Ok(views.into_iter().filter_map(|view| ContainerLog::of(view, &assignments, &self.runtime)).collect())
    }

    /// Searches the archives even if the engine fails.
    pub(super) async fn search(
        &self,
        start: &v1::StartLogs,
        search: v1::LogSearch,
        messages: Messages,
    ) -> io::Result<()> {
        let filter = line_filter(start, &search)?;
        let mut containers = Vec::new();
        let listed = self.containers(None).await.map(|found| containers = found).map_err(io::Error::other);
        containers
            .retain(|log| !search.archives_only_instance_ids.contains(&log.origin.instance.to_string()));
        let stop = CancellationToken::new();
        let _stop_with_the_stream = stop.clone().drop_guard();
        let searched = self.archive.blocking(move |archive| {
            let send =
                |found| drop(messages.blocking_send(v1::PushLogsRequest { found, ..Default::default() }));
            let (mut found, mut bytes) = (Vec::new(), 0);
            let mut emit = |origin: &LogOrigin, node: &str, line: io::Result<LogLine>| {
                let line = to_wire(origin, node, line);
                bytes += line.line.len();
                found.push(line);
                if bytes >= MESSAGE_BYTES || found.len() >= MESSAGE_LINES {
                    send(mem::take(&mut found));
                    bytes = 0;
                }
            };
            let result =
                archive.search(containers, |origin| selects(&search, origin), filter, stop, &mut emit);
            send(found);
            result
        });
        searched.await.and(listed)
    }

    /// Sends the latest archives first, in case the leader stops waiting.
    pub(super) async fn export(&self, messages: &Messages) -> io::Result<()> {
        if !self.archive.is_enabled() {
            return Ok(());
        }
        let mut containers = Vec::new();
        let listed = self.containers(None).await.map(|found| containers = found).map_err(io::Error::other);
        futures_util::future::join_all(containers.into_iter().map(|log| self.archive.save(log))).await;
        for name in self.archive.blocking(|archive| archive.list(|_| true)).await? {
            let Some(mut file) = if_present(File::open(self.archive.path(&name)?).await)? else { continue };
            loop {
                let mut data = Vec::with_capacity(MESSAGE_BYTES);
                let is_last = file.read_buf(&mut data).await? == 0;
                let chunk = Some(v1::LogArchiveChunk { name: name.to_string(), data: data.into() });
                messages
                    .send(v1::PushLogsRequest { chunk, ..Default::default() })
                    .await
                    .map_err(io::Error::other)?;
                if is_last {
                    break;
                }
            }
        }
        listed
    }

    /// Stores the archives of another node. `None` = the stream broke, which the leader notices itself.
    pub(super) async fn import(
        &self,
        mut client: AgentServiceClient<Channel>,
        stream_id: String,
    ) -> Option<()> {
        let (replies, outgoing) = mpsc::channel(1);
        replies.try_send(v1::ServeLogImportRequest { stream_id, ..Default::default() }).ok()?;
        let mut chunks = client.serve_log_import(ReceiverStream::new(outgoing)).await.ok()?.into_inner();
        let (mut staged, mut error) = (None, String::new());
        while let Some(message) = chunks.message().await.ok()? {
            let v1::LogArchiveChunk { name, data } = message.chunk?;
            let (is_last, file) = (data.is_empty(), staged.take());
            if error.is_empty() {
                match self.archive.blocking(move |archive| archive.import(file, &name, &data)).await {
                    Ok(file) => staged = file,
                    Err(failure) => error = failure.to_string(),
                }
            }
            if is_last {
                replies
                    .send(v1::ServeLogImportRequest { error: error.clone(), ..Default::default() })
                    .await
                    .ok()?;
            }
        }
        Some(())
    }
}

fn line_filter(start: &v1::StartLogs, search: &v1::LogSearch) -> io::Result<LineFilter> {
    let time = |field, wire: Option<prost_types::Timestamp>| {
        wire.map(|wire| timestamp_from_wire(field, wire)).transpose().map_err(io::Error::other)
    };
    Ok(LineFilter {
        times: time("since", start.since)?.unwrap_or_default()
            ..time("until", search.until)?.unwrap_or(END_OF_TIME),
        pattern: LinePattern::new(&search.pattern).map_err(io::Error::other)?,
        tail: start.tail,
    })
}

fn selects(search: &v1::LogSearch, origin: &LogOrigin) -> bool {
    (search.target.is_empty() || origin.belongs_to(&search.target))
        && (search.stack.is_empty() || search.stack == origin.stack)
        && is_readable(&search.readable_stacks, origin)
}

/// No patterns = the caller is not restricted.
pub(super) fn is_readable(patterns: &[String], origin: &LogOrigin) -> bool {
    patterns.is_empty() || patterns.iter().any(|pattern| matches_stack(pattern, &origin.stack))
}

pub(super) fn line_to_wire(LogLine { stderr, at, line }: LogLine) -> v1::StreamLogsResponse {
    let stream = if stderr { v1::LogStream::Stderr } else { v1::LogStream::Stdout };
    v1::StreamLogsResponse {
        stream: stream.into(),
        at: Some(timestamp_to_wire(at)),
        line,
        ..Default::default()
    }
}

fn to_wire(origin: &LogOrigin, node: &str, line: io::Result<LogLine>) -> v1::StreamLogsResponse {
    let failure =
        |error: io::Error| v1::StreamLogsResponse { error: error.to_string(), ..Default::default() };
    v1::StreamLogsResponse {
        instance_id: origin.instance.to_string(),
        instance_name: origin.instance_name(node),
        service_name: origin.service.clone(),
        node_name: node.to_owned(),
        attempt: origin.attempt,
        ..line.map_or_else(failure, line_to_wire)
    }
}
