//! Watches instances, resumes on another master after every disconnect, and keeps the whole history.
//!
//! Invariant: the history contains exactly the received messages. [`Watcher::check_order`] checks the protocol of
//! `api.proto`: revisions increase across reconnects, and nothing is sent twice.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use skein_proto::v1::{
    ChangeType, Desired, Instance, Phase, WatchInstancesRequest, WatchInstancesResponse,
    instance_service_client::InstanceServiceClient, watch_instances_response::Message,
};
use tokio::task::JoinHandle;
use tonic::{Code, Status, transport::Channel};

use super::{RetryingClient, is_retryable_status};

/// One entry of the history.
#[derive(Debug, Clone)]
pub enum HistoryEntry {
    Snapshot(Box<Instance>),
    Synced(u64),
    Changed {
        revision: u64,
        changes: Vec<(ChangeType, Instance)>,
    },
    Bookmark(u64),
    /// The stream ended with this error, and was resumed after this revision.
    Resumed {
        after: u64,
        because: Status,
    },
}

/// A running watch, which is canceled when this value is dropped.
#[derive(Debug)]
pub struct Watcher {
    history: Arc<Mutex<Vec<HistoryEntry>>>,
    task: JoinHandle<()>,
}

impl Watcher {
    /// Watches the instances of one service (empty = all), starting on this master.
    #[must_use]
    pub fn start(client: Arc<RetryingClient>, masters: usize, first: usize, service: &str) -> Self {
        let history = Arc::new(Mutex::new(Vec::new()));
        let (seen, service) = (history.clone(), service.to_owned());
        let task = tokio::spawn(async move {
            let mut after = 0;
            for turn in first.. {
                let because = follow(client.master(turn % masters), &service, &mut after, &seen).await;
                push(&seen, HistoryEntry::Resumed { after, because: because.clone() });
                if !is_retryable_status(&because)
                    && because.code() != Code::Aborted
                    && because.code() != Code::Ok
                {
                    return;
                }
                tokio::time::sleep(std::time::Duration::from_millis(20)).await; // polls: the masters in turn
            }
        });
        Self { history, task }
    }

    #[must_use]
    pub fn history(&self) -> Vec<HistoryEntry> {
        self.history.lock().clone()
    }

    /// Returns the last known state of every instance, or nothing until the snapshot is complete.
    #[must_use]
    pub fn instances(&self) -> BTreeMap<String, Instance> {
        instances_after(&self.history())
    }

    /// Returns the latest revision that was received.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.history().iter().rev().find_map(revision_of).unwrap_or(0)
    }

    /// Returns how often the watch had to resume.
    #[must_use]
    pub fn breaks(&self) -> usize {
        self.history().iter().filter(|seen| matches!(seen, HistoryEntry::Resumed { .. })).count()
    }

    /// Checks that revisions are in order, that nothing is repeated, and that there is one initial snapshot.
    ///
    /// # Errors
    /// The first violation of the protocol.
    pub fn check_order(&self) -> Result<(), String> {
        let (mut last, mut synced) = (0, false);
        for seen in self.history() {
            match seen {
                HistoryEntry::Snapshot(instance) if synced => {
                    return Err(format!("a snapshot after synced: {}", instance.id));
                }
                HistoryEntry::Synced(revision) if synced => {
                    return Err(format!("synced twice, again at {revision}"));
                }
                HistoryEntry::Synced(revision) => (last, synced) = (revision, true),
                HistoryEntry::Changed { revision, .. } if !synced => {
                    return Err(format!("changes of {revision} before synced"));
                }
                HistoryEntry::Changed { revision, .. } if revision <= last => {
                    return Err(format!("changes of {revision} after {last}"));
                }
                HistoryEntry::Bookmark(revision) if revision < last => {
                    return Err(format!("bookmark {revision} after {last}"));
                }
                HistoryEntry::Changed { revision, .. } | HistoryEntry::Bookmark(revision) => last = revision,
                HistoryEntry::Resumed { after, because } if because.code() == Code::OutOfRange => {
                    return Err(format!("compacted after {after}: {because}"));
                }
                HistoryEntry::Snapshot(_) | HistoryEntry::Resumed { .. } => {}
            }
        }
        Ok(())
    }

    /// Checks that a slot never had two live instances, as the masters see it.
    ///
    /// # Errors
    /// The first moment with two live instances.
    pub fn check_one_live_per_slot(&self) -> Result<(), String> {
        let mut now = BTreeMap::new();
        for seen in self.history() {
            replay(&mut now, &seen);
            // During a snapshot some instances are still missing, but none may appear twice.
            let mut holders = BTreeMap::new();
            for instance in now.values().filter(|instance| is_live(instance)) {
                let node = if instance.slot == 0 { instance.node_id.as_str() } else { "" };
                let slot = (instance.service_id.as_str(), instance.slot, node);
                if let Some(other) = holders.insert(slot, &instance.id) {
                    let at = revision_of(&seen).unwrap_or(0);
                    return Err(format!("{} is held by {other} and {} at {at}", instance.name, instance.id));
                }
            }
        }
        Ok(())
    }

    /// Returns the minimum number of desired and Ready instances at any moment, counted from the first moment with
    /// `from` of them.
    #[must_use]
    pub fn fewest_ready(&self, from: usize) -> usize {
        let mut now = BTreeMap::new();
        let mut fewest = None;
        for seen in self.history() {
            replay(&mut now, &seen);
            let ready = now.values().filter(|instance| is_ready(instance)).count();
            fewest = match fewest {
                None if ready >= from => Some(ready),
                None => None,
                Some(least) => Some(ready.min(least)),
            };
        }
        fewest.unwrap_or(0)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns whether the instance is desired and Ready.
#[must_use]
pub fn is_ready(instance: &Instance) -> bool {
    instance.desired() == Desired::Run
        && instance.observed.as_ref().is_some_and(skein_proto::v1::Observed::is_ready)
}

/// Returns whether the instance occupies its slot.
fn is_live(instance: &Instance) -> bool {
    let ended = instance
        .observed
        .as_ref()
        .is_some_and(|observed| matches!(observed.phase(), Phase::Stopped | Phase::Failed | Phase::Rejected));
    instance.desired() == Desired::Run && !instance.lost && !ended
}

/// A part of a snapshot is no state that the cluster ever had. Its remaining instances would later look new.
fn instances_after(history: &[HistoryEntry]) -> BTreeMap<String, Instance> {
    let mut now = BTreeMap::new();
    if history.iter().any(|seen| matches!(seen, HistoryEntry::Synced(_))) {
        history.iter().for_each(|seen| replay(&mut now, seen));
    }
    now
}

fn replay(now: &mut BTreeMap<String, Instance>, seen: &HistoryEntry) {
    match seen {
        HistoryEntry::Snapshot(instance) => {
            now.insert(instance.id.clone(), instance.as_ref().clone());
        }
        HistoryEntry::Changed { changes, .. } => {
            for (change, instance) in changes {
                match change {
                    ChangeType::Deleted => now.remove(&instance.id),
                    _ => now.insert(instance.id.clone(), instance.clone()),
                };
            }
        }
        // The stream broke before `synced`, so the snapshot starts again.
        HistoryEntry::Resumed { after: 0, .. } => now.clear(),
        HistoryEntry::Synced(_) | HistoryEntry::Bookmark(_) | HistoryEntry::Resumed { .. } => {}
    }
}

fn revision_of(seen: &HistoryEntry) -> Option<u64> {
    match seen {
        HistoryEntry::Synced(revision)
        | HistoryEntry::Bookmark(revision)
        | HistoryEntry::Changed { revision, .. } => Some(*revision),
        HistoryEntry::Snapshot(_) | HistoryEntry::Resumed { .. } => None,
    }
}

/// Reads the stream until it ends, and returns its final status.
async fn follow(channel: Channel, service: &str, after: &mut u64, seen: &Mutex<Vec<HistoryEntry>>) -> Status {
    let request = WatchInstancesRequest {
        after_revision: *after,
        service: service.to_owned(),
        ..WatchInstancesRequest::default()
    };
    let mut stream = match InstanceServiceClient::new(channel).watch_instances(request).await {
        Ok(response) => response.into_inner(),
        Err(status) => return status,
    };
    loop {
        match stream.message().await {
            Ok(Some(WatchInstancesResponse { message: Some(message) })) => {
                let news = convert(message);
                if let Some(revision) = revision_of(&news) {
                    *after = revision;
                }
                push(seen, news);
            }
            Ok(Some(WatchInstancesResponse { message: None })) => {
                return Status::internal("an empty message");
            }
            Ok(None) => return Status::ok("ended"),
            Err(status) => return status,
        }
    }
}

fn convert(message: Message) -> HistoryEntry {
    match message {
        Message::Snapshot(instance) => HistoryEntry::Snapshot(Box::new(instance)),
        Message::Synced(synced) => HistoryEntry::Synced(synced.revision),
        Message::Bookmark(bookmark) => HistoryEntry::Bookmark(bookmark.revision),
        Message::Changes(changes) => HistoryEntry::Changed {
            revision: changes.revision,
            changes: changes
                .changes
                .into_iter()
                .filter_map(|change| Some((change.r#type(), change.instance?)))
                .collect(),
        },
    }
}

fn push(seen: &Mutex<Vec<HistoryEntry>>, news: HistoryEntry) {
    seen.lock().push(news);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_appears_as_a_whole() {
        let part =
            |id: &str| HistoryEntry::Snapshot(Box::new(Instance { id: id.into(), ..Instance::default() }));
        let history = [part("ready"), part("stopped"), HistoryEntry::Synced(9)];
        assert_eq!([1, 2, 3].map(|received| instances_after(&history[..received]).len()), [0, 0, 2]);
    }
}
