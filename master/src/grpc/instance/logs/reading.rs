//! Runs one call: keeps its selection current, starts a relay for each node, and merges their lines.
//!
//! Invariant: a caller receives an instance's cursor before its lines. New instances are noticed even while the caller
//! is not reading.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use skein_common::NodeId;
use skein_os::log_merge::LogMerge;
use skein_proto::v1::{self, StreamLogsResponse};
use tokio::sync::mpsc;
use tokio_stream::{StreamExt as _, wrappers::WatchStream};

use super::{node_relay::NodeRelay, selection::Selection};
use crate::agent_streams::log_reads::{LogReads, merge_delay};

/// The minimum time between two updates of the selection, each of which visits all of its instances.
const UPDATE_PAUSE: Duration = Duration::from_millis(100);
/// With this many unsent messages, the selection waits for the caller too.
const MAX_UNSENT: usize = 4096;

/// The relays that can still receive reads.
struct Relays {
    merge: LogMerge<StreamLogsResponse>,
    by_node: BTreeMap<NodeId, mpsc::UnboundedSender<Vec<v1::LogRead>>>,
}

impl Relays {
    fn add(
        &mut self,
        agents: &Arc<LogReads>,
        request: &v1::StreamLogsRequest,
        reads: BTreeMap<NodeId, Vec<v1::LogRead>>,
    ) {
        let new: Vec<_> = reads.keys().filter(|node| !self.by_node.contains_key(node)).copied().collect();
        for (entries, node) in self.merge.add(new.len()).into_iter().zip(new) {
            self.by_node.insert(node, NodeRelay::spawn(agents, node, request, entries));
        }
        for (node, reads) in reads {
            let _term_is_over = self.by_node[&node].send(reads);
        }
    }
}

/// Runs until all logs have finished, or the caller is gone.
pub(super) async fn run(
    agents: Arc<LogReads>,
    request: v1::StreamLogsRequest,
    mut selection: Selection,
    caller: mpsc::Sender<StreamLogsResponse>,
) {
    let (merge, mut merged) = LogMerge::start(merge_delay(request.follow), StreamLogsResponse::line_time);
    let mut relays = Some(Relays { merge, by_node: BTreeMap::new() });
    // It starts with the current revision.
    let mut revisions = pin!(WatchStream::new(agents.store.changed()).throttle(UPDATE_PAUSE));
    let mut unsent = VecDeque::new();
    loop {
        tokio::select! {
            Some(_) = revisions.next(), if relays.is_some() && unsent.len() < MAX_UNSENT => {
                let update = selection.update(&agents.store.snapshot());
                unsent.extend(update.messages);
                if let Some(relays) = &mut relays {
                    relays.add(&agents, &request, update.reads);
                }
                relays = relays.filter(|_| selection.may_grow());
            }
            entry = merged.recv(), if unsent.is_empty() => match entry {
                Some(entry) => unsent.push_back(selection.label(entry)),
                None => return,
            },
            Ok(permit) = caller.reserve(), if !unsent.is_empty() => {
                if let Some(message) = unsent.pop_front() {
                    permit.send(message);
                }
            }
            () = caller.closed() => return,
        }
    }
}
