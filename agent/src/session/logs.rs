//! Streams the output of instances to the master that requested it.
//!
//! Invariant: the number of streams is bounded, and so is the number of lines in flight for each. If a master stops
//! reading, only its own stream stops reading from the engine. Either side can close a stream.
//!
//! See `session` for how requests arrive, and `log_reader` for the lines of one instance.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use skein_os::log_merge::{LogMerge, MergeDelay};
use skein_proto::v1::{self, agent_service_client::AgentServiceClient, start_logs::Task};
use tokio::{sync::mpsc, task::JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::transport::Channel;

use super::{log_reader, log_tasks::NodeLogs};
use crate::connection::{
    MasterTarget,
    leader_streams::{Admission, LeaderStreams},
};

/// The maximum number of concurrent readers, each of any number of instances.
const READERS: usize = 128;
/// The maximum number of other concurrent streams. A search occupies a thread.
const STREAMS: usize = 32;
/// The maximum number of lines per message. A line has up to 64 KiB, and a message is limited to 16 MiB.
const LINES: usize = 128;
/// The maximum number of messages in flight.
const QUEUE: usize = 2;
/// Both are shorter than the leader's delays, which include them.
const WHEN_ENDING: MergeDelay = MergeDelay { first: Duration::from_secs(6), next: Duration::from_secs(6) };
const WHEN_FOLLOWING: MergeDelay =
    MergeDelay { first: Duration::from_millis(700), next: Duration::from_millis(100) };

/// Serves log requests.
pub(crate) struct LogPusher {
    logs: NodeLogs,
    readers: LeaderStreams,
    streams: LeaderStreams,
}

/// One log stream.
struct LogPushStream {
    logs: NodeLogs,
    messages: mpsc::Sender<v1::PushLogsRequest>,
}

impl LogPusher {
    pub(crate) fn new(logs: NodeLogs, tracker: TaskTracker, stop: CancellationToken) -> Self {
        let readers = LeaderStreams::new(READERS, tracker.clone(), stop.clone());
        Self { logs, readers, streams: LeaderStreams::new(STREAMS, tracker, stop) }
    }

    /// Starts streaming logs to this master.
    pub(crate) fn start(&self, master: &MasterTarget, start: v1::StartLogs) {
        if let Some(Task::Serve(_)) = start.task {
            let logs = self.logs.clone();
            return self.readers.open(master, async move |client, admission| {
                serve_reader(logs, client, start, admission).await;
            });
        }
        let (messages, outgoing) = mpsc::channel(QUEUE);
        let push = LogPushStream { logs: self.logs.clone(), messages };
        self.streams.open(master, async move |client, admission| {
            push.serve(client, outgoing, start, admission).await;
        });
    }
}

/// Merges the logs that the leader adds to one stream. `None` = the stream broke, which the leader notices itself.
async fn serve_reader(
    logs: NodeLogs,
    mut client: AgentServiceClient<Channel>,
    start: v1::StartLogs,
    admission: Admission,
) -> Option<()> {
    let delay = if start.follow { WHEN_FOLLOWING } else { WHEN_ENDING };
    let (merge, merged) = LogMerge::start(delay, v1::StreamLogsResponse::line_time);
    let opening = v1::ServeLogsRequest {
        stream_id: start.stream_id,
        is_busy: admission == Admission::TooMany,
        entries: Vec::new(),
    };
    let batches = ReceiverStream::new(merged)
        .ready_chunks(LINES)
        .map(|entries| v1::ServeLogsRequest { entries, ..Default::default() });
    let mut requests = client.serve_logs(stream::iter([opening]).chain(batches)).await.ok()?.into_inner();
    let mut tasks = JoinSet::new();
    while let Some(v1::ServeLogsResponse { reads }) = requests.message().await.ok()? {
        while tasks.try_join_next().is_some() {}
        for (entries, read) in merge.add(reads.len()).into_iter().zip(reads) {
            tasks.spawn(log_reader::read(logs.clone(), read, entries));
        }
    }
    Some(())
}

impl LogPushStream {
    /// Runs until the master closes the call.
    async fn serve(
        self,
        mut client: AgentServiceClient<Channel>,
        outgoing: mpsc::Receiver<v1::PushLogsRequest>,
        start: v1::StartLogs,
        admission: Admission,
    ) {
        if let Some(Task::ImportArchives(_)) = start.task {
            self.logs.import(client, start.stream_id).await;
            return;
        }
        let work = async {
            match admission {
                Admission::Admitted if start.task.is_some() => self.run_task(start).await,
                Admission::Admitted => self.run(start).await,
                Admission::TooMany => self.reject(start.stream_id).await,
            }
            // Wait for the master's response, which confirms delivery of the last message.
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _answer = client.push_logs(ReceiverStream::new(outgoing)) => {}
            () = work => {}
        }
    }

    async fn reject(self, stream_id: String) {
        let error = "too many log streams are already open on this node".to_owned();
        let last = v1::PushLogsRequest { stream_id, error, runs_task: true, ..Default::default() };
        let _master_is_gone = self.messages.send(last).await;
    }

    async fn run_task(self, mut start: v1::StartLogs) {
        let opening =
            v1::PushLogsRequest { stream_id: start.stream_id.clone(), runs_task: true, ..Default::default() };
        let _master_is_gone = self.messages.send(opening).await;
        let result = match start.task.take() {
            Some(Task::Search(search)) => self.logs.search(&start, search, self.messages.clone()).await,
            _ => self.logs.export(&self.messages).await,
        };
        let error = result.err().map(|error| error.to_string()).unwrap_or_default();
        let _master_is_gone =
            self.messages.send(v1::PushLogsRequest { error, done: true, ..Default::default() }).await;
    }

    /// Sends the lines of one instance that the leader quotes after a failure. Drops the sender on return, which closes
    /// the request stream.
    async fn run(self, start: v1::StartLogs) {
        let v1::StartLogs { stream_id, instance_id, follow, tail, since, previous, .. } = start;
        let follow = follow && !previous;
        let read = v1::LogRead { instance_id, follow, previous, tail, since, ..Default::default() };
        let (sender, mut entries) = mpsc::channel(LINES);
        let reading = log_reader::read(self.logs, read, sender);
        let messages = self.messages;
        let push = async move {
            // Sent immediately, even without any output, because the master is waiting for the stream.
            messages.send(v1::PushLogsRequest { stream_id, ..Default::default() }).await.ok()?;
            loop {
                let entry = entries.recv().await?;
                if entry.is_line() {
                    let lines = vec![v1::LogLine { stream: entry.stream, at: entry.at, line: entry.line }];
                    let line = v1::PushLogsRequest { lines, attempt: entry.attempt, ..Default::default() };
                    messages.send(line).await.ok()?;
                } else if !entry.error.is_empty() {
                    let last = v1::PushLogsRequest { error: entry.error, ..Default::default() };
                    return messages.send(last).await.ok();
                }
            }
        };
        tokio::join!(reading, push);
    }
}
