//! Relays the logs of one node to one reader, and reopens the node's stream when it breaks.
//!
//! Invariant: each read has the position of its last relayed line, and is forgotten only with an end mark.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_common::{NodeId, logs::OUTAGE_GRACE, node::Liveness};
use skein_proto::v1::{self, LogMark, StreamLogsResponse};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use crate::agent_streams::{log_reads::LogReads, logs::LogTaskError};

const RETRY_AFTER: Duration = Duration::from_millis(500);

pub(super) struct NodeRelay {
    agents: Arc<LogReads>,
    node: NodeId,
    follow: bool,
    /// Whether the reader understands errors that are not final.
    is_resumable: bool,
    added: mpsc::UnboundedReceiver<Vec<v1::LogRead>>,
    entries: mpsc::Sender<StreamLogsResponse>,
    unfinished: BTreeMap<String, v1::LogRead>,
    /// During an outage, when the reader is notified next.
    report_at: Option<Instant>,
}

impl NodeRelay {
    /// Returns the sender that adds reads. The relay stops when that is dropped and all reads have finished.
    pub(super) fn spawn(
        agents: &Arc<LogReads>,
        node: NodeId,
        request: &v1::StreamLogsRequest,
        entries: mpsc::Sender<StreamLogsResponse>,
    ) -> mpsc::UnboundedSender<Vec<v1::LogRead>> {
        let (sender, added) = mpsc::unbounded_channel();
        let relay = Self {
            agents: agents.clone(),
            node,
            follow: request.follow,
            is_resumable: request.resume.is_some(),
            added,
            entries: entries.clone(),
            unfinished: BTreeMap::new(),
            report_at: None,
        };
        agents.pushes.tasks.spawn_until_end(async move {
            tokio::select! {
                () = relay.run() => {}
                () = entries.closed() => {}
            }
        });
        sender
    }

    async fn run(mut self) {
        while let Some(reads) = self.added.recv().await {
            self.remember(&reads);
            self.report_at = None;
            while let Err(error) = self.relay().await {
                self.report_outage(&error).await;
                if self.unfinished.is_empty() {
                    break;
                }
                sleep(RETRY_AFTER).await;
            }
        }
    }

    fn remember(&mut self, reads: &[v1::LogRead]) {
        self.unfinished.extend(reads.iter().map(|read| (read.instance_id.clone(), read.clone())));
    }

    async fn relay(&mut self) -> Result<(), LogTaskError> {
        let mut stream = self.agents.open(self.node, self.follow).await?;
        stream.add(self.unfinished.values().cloned().collect());
        while !self.unfinished.is_empty() {
            tokio::select! {
                Some(reads) = self.added.recv() => {
                    self.remember(&reads);
                    stream.add(reads);
                }
                entry = stream.next() => {
                    self.forward(entry?).await;
                    self.report_at = None;
                }
            }
        }
        Ok(())
    }

    async fn report_outage(&mut self, error: &LogTaskError) {
        let (state, now) = (self.agents.store.snapshot(), Instant::now());
        let is_down = state.node(self.node).is_none_or(|node| node.liveness == Liveness::Down);
        if now < *self.report_at.get_or_insert(if is_down { now } else { now + OUTAGE_GRACE }) {
            return;
        }
        self.report_at = Some(now + OUTAGE_GRACE);
        let report = |id: &String| {
            let exists = id.parse().ok().and_then(|id| state.instance(id)).is_some();
            let mark = if is_down && !exists { LogMark::End } else { LogMark::Interrupted };
            StreamLogsResponse::marked(id, mark, error.to_string())
        };
        let reports: Vec<_> = self.unfinished.keys().map(report).collect();
        drop(state);
        for report in reports {
            self.forward(report).await;
        }
    }

    async fn forward(&mut self, mut entry: StreamLogsResponse) {
        let Some(read) = self.unfinished.get_mut(&entry.instance_id) else { return };
        read.position = entry.position.or(read.position);
        let is_final = match entry.mark() {
            LogMark::End => true,
            LogMark::Interrupted => !(self.is_resumable && self.follow),
            LogMark::Gap => !self.is_resumable,
            LogMark::Unspecified | LogMark::Reading | LogMark::NoLog => false,
        };
        if is_final {
            entry.set_mark(LogMark::End);
            self.unfinished.remove(&entry.instance_id);
        }
        let _reader_is_gone = self.entries.send(entry).await;
    }
}
