//! Reads from an agent before version 0.5, which sends one stream per instance, without positions or an end mark.
//! Both are inferred here, so that a reader continues across the agent's upgrade.

use std::sync::Arc;

use skein_common::{NodeId, logs::LogPosition};
use skein_master_consensus::store::Store;
use skein_os::log_merge::{LogMerge, MergeDelay};
use skein_proto::{
    convert::timestamp_to_wire,
    v1::{self, LogMark, StreamLogsResponse},
};
use tokio::{sync::mpsc, time::sleep};

use super::{LogEntry, SESSION_CHECK_EVERY};
use crate::agent_streams::{
    StreamOpenError,
    logs::{LogStreams, LogTaskError},
};

#[derive(Clone)]
pub(super) struct OldAgent {
    pub(super) store: Store,
    pub(super) pushes: Arc<LogStreams>,
    pub(super) node: NodeId,
}

impl OldAgent {
    pub(super) fn serve(
        self,
        mut added: mpsc::UnboundedReceiver<Vec<v1::LogRead>>,
        delay: MergeDelay,
    ) -> mpsc::Receiver<LogEntry> {
        let (merge, merged) = LogMerge::start(delay, |entry: &LogEntry| entry.as_ref().ok()?.line_time());
        tokio::spawn(async move {
            while let Some(reads) = added.recv().await {
                for (entries, read) in merge.add(reads.len()).into_iter().zip(reads) {
                    self.pushes.tasks.spawn_until_end(self.clone().read(read, entries));
                }
            }
        });
        merged
    }

    async fn read(self, read: v1::LogRead, entries: mpsc::Sender<LogEntry>) {
        let result = tokio::select! {
            result = self.relay(&read, &entries) => result,
            () = entries.closed() => return,
        };
        let end = |error| StreamLogsResponse::marked(&read.instance_id, LogMark::End, error);
        let last = match result {
            Ok(()) => Ok(end(String::new())),
            Err(
                error
                @ (LogTaskError::Interrupted | LogTaskError::Unreachable(StreamOpenError::NotConnected)),
            ) => Err(error),
            Err(error) => Ok(end(error.to_string())),
        };
        let _reader_is_gone = entries.send(last).await;
    }

    async fn relay(&self, read: &v1::LogRead, entries: &mpsc::Sender<LogEntry>) -> Result<(), LogTaskError> {
        if !read.readable_stacks.is_empty() {
            return Err(LogTaskError::Failed("the instance no longer exists".to_owned()));
        }
        let send = |entry| async move { drop(entries.send(Ok(entry)).await) };
        let mut stream = self.pushes.start(self.node, &request(read)).await?;
        send(StreamLogsResponse::marked(&read.instance_id, LogMark::Reading, String::new())).await;
        let start = read.position.map(LogPosition::from).unwrap_or_default();
        let (mut position, mut next) = (LogPosition::default(), Some(std::mem::take(&mut stream.first)));
        while let Some(v1::PushLogsRequest { lines, attempt, error, .. }) = next {
            if !lines.is_empty() && attempt != position.attempt {
                if position.attempt < start.attempt && start.attempt < attempt {
                    let reason = format!("lines before attempt {attempt} may be missing: upgrade the agent");
                    send(StreamLogsResponse::marked(&read.instance_id, LogMark::Gap, reason)).await;
                }
                position = LogPosition::start_of(attempt);
            }
            for v1::LogLine { stream, at, line } in lines {
                let instance_id = read.instance_id.clone();
                let line =
                    StreamLogsResponse { instance_id, stream, at, line, attempt, ..Default::default() };
                position = position.after(line.line_time().unwrap_or_default());
                if attempt != start.attempt || position > start {
                    send(StreamLogsResponse { position: Some(position.into()), ..line }).await;
                }
            }
            if !error.is_empty() {
                return Err(LogTaskError::Failed(error));
            }
            next = stream.rest.message().await.map_err(|_| LogTaskError::Interrupted)?;
        }
        drop(stream);
        // An agent that stops closes its streams normally. Its session closes too, which interrupts this wait.
        sleep(2 * SESSION_CHECK_EVERY).await;
        let state = self.store.snapshot();
        let instance = read.instance_id.parse().ok().and_then(|id| state.instance(id));
        let is_active = instance.is_some_and(|instance| !instance.observed.progress.phase.is_terminal());
        if read.follow && is_active { Err(LogTaskError::Interrupted) } else { Ok(()) }
    }
}

fn request(read: &v1::LogRead) -> v1::StartLogs {
    v1::StartLogs {
        instance_id: read.instance_id.clone(),
        follow: read.follow,
        previous: read.previous,
        tail: read.tail.filter(|_| read.position.is_none()),
        since: read.position.map(|position| timestamp_to_wire(LogPosition::from(position).at)).or(read.since),
        ..Default::default()
    }
}
