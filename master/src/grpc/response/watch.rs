//! The implementation shared by all watches: a snapshot, a synced message, then changes and bookmarks. A watch is
//! resumable (see `api.proto`). Each kind of object has a [`Topic`] that defines what is watched.
//!
//! Invariant: a watcher receives every relevant revision once and in order, or an error that indicates where to resume.
//! It receives a message at least every 30 seconds, and a master without a leader closes its watches, so silence means
//! a broken connection. A watch holds one queue and one position in the change feed. A watcher that stops reading is
//! disconnected, either because it fell behind the feed or because its queue stayed full.

mod message;

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use futures_util::FutureExt as _;
use skein_common::{Revision, access::ReadScope};
use skein_master_consensus::store::{
    ChangeBatch, ChangeFeed, Compacted, FeedEnd, Leadership, Store, leaderless,
};
use skein_master_state::ClusterState;
use skein_proto::v1::ChangeType;
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use self::message::WatchMessage;
use crate::{
    current_call,
    grpc::CallLimit,
    outbox::{NotQueued, Outbox, OutboxStream, outbox},
    status::CallError,
};

/// Messages buffered for a watcher; each contains at most one command's changes.
const QUEUE: usize = 64;
/// Minimum interval between bookmarks for a watcher without relevant changes ...
const BOOKMARK_EVERY: Duration = Duration::from_secs(5);
/// ... unless this many revisions have passed.
const BOOKMARK_AFTER: u64 = 1000;
/// A watcher that received nothing for this long gets a bookmark, even if there are no new revisions.
const PROGRESS_EVERY: Duration = Duration::from_secs(30);
/// After this long without a leader, a master counts as partitioned: it may be missing changes.
const LEADERLESS_FOR: Duration = Duration::from_secs(10);

pub type SnapshotObjects<'a, M> = Box<dyn Iterator<Item = <M as WatchMessage>::Object> + Send + 'a>;

/// The objects that a watch covers.
pub trait Topic: Send + Sync + 'static {
    type Message: WatchMessage;

    /// All existing objects.
    fn snapshot<'a>(&'a self, state: &'a ClusterState) -> SnapshotObjects<'a, Self::Message>;
    /// The relevant changes of a batch. `state` is at least as new as the batch.
    fn changes(
        &self,
        state: &ClusterState,
        batch: &ChangeBatch,
    ) -> Vec<<Self::Message as WatchMessage>::Change>;
}

/// Starts watches, and limits their number.
#[derive(Debug, Clone)]
pub struct WatchSpawner {
    store: Store,
    limit: CallLimit,
    send_timeout: Duration,
    tracker: TaskTracker,
    stop: CancellationToken,
}

struct Watch<T: Topic> {
    state: Arc<ArcSwap<ClusterState>>,
    leadership: watch::Receiver<Leadership>,
    /// The topic receives only the objects and changes in this scope.
    scope: ReadScope,
    topic: T,
    outbox: Outbox<T::Message>,
    send_timeout: Duration,
    /// Everything up to this revision has been queued.
    told: Revision,
    /// When a message was last queued.
    told_at: Instant,
}

impl WatchSpawner {
    /// At most `limit` watches run concurrently. A watcher may keep its queue full for `send_timeout`.
    #[must_use]
    pub fn new(
        store: Store,
        limit: usize,
        send_timeout: Duration,
        tracker: TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self { store, limit: CallLimit::new("watches", limit), send_timeout, tracker, stop }
    }

    /// Starts with a snapshot if `after` is 0, otherwise right after that revision.
    pub async fn start<T: Topic>(&self, after: u64, topic: T) -> Result<OutboxStream<T::Message>, CallError> {
        let permit = self.limit.acquire()?;
        let after = Revision(after);
        let (state, feed) = if after == Revision(0) {
            self.store.linearize().await?;
            let state = self.store.snapshot();
            (Some(state.clone()), self.store.feed(state.revision())?)
        } else {
            (None, self.resume(after).await?)
        };
        let (outbox, delivery) = outbox(QUEUE);
        let watch = Watch {
            state: self.store.state(),
            leadership: self.store.leadership(),
            scope: current_call::scope(),
            topic,
            outbox,
            send_timeout: self.send_timeout,
            told: after,
            told_at: Instant::now(),
        };
        self.tracker.spawn(watch.run(state, feed, self.stop.clone(), permit).boxed());
        Ok(delivery)
    }

    /// Resumes after a revision. If this master does not have it yet, a linearizable read checks that it exists.
    async fn resume(&self, after: Revision) -> Result<ChangeFeed, CallError> {
        if after > self.store.snapshot().revision() {
            let newest = self.store.linearize().await?;
            if after > newest {
                return Err(CallError::FutureRevision { asked: after, newest });
            }
        }
        Ok(self.store.feed(after)?)
    }
}

impl<T: Topic> Watch<T> {
    async fn run(
        mut self,
        state: Option<Arc<ClusterState>>,
        feed: ChangeFeed,
        stop: CancellationToken,
        _permit: OwnedSemaphorePermit,
    ) {
        let leadership = self.leadership.clone();
        let end = tokio::select! {
            end = self.stream_to_watcher(state, feed) => end,
            () = leaderless(leadership, LEADERLESS_FOR) => Some(CallError::NoLeader),
            () = stop.cancelled() => Some(CallError::Stopping),
        };
        if let Some(error) = end {
            self.outbox.finish(error);
        }
    }

    /// Runs until the watcher disconnects (`None`), or returns the error that closes the watch.
    async fn stream_to_watcher(
        &mut self,
        state: Option<Arc<ClusterState>>,
        mut feed: ChangeFeed,
    ) -> Option<CallError> {
        let streamed = async {
            if let Some(state) = state {
                self.send_snapshot(&state.visible_to(&self.scope)).await?;
            }
            self.send_changes(&mut feed).await
        };
        match streamed.await {
            Ok(FeedEnd::Closed) => Some(CallError::Stopping),
            // The watcher must start over with a snapshot.
            Ok(FeedEnd::Replaced) => {
                Some(CallError::Compacted(Compacted { oldest: self.state.load().revision() }))
            }
            Err(NotQueued::Gone) => None,
            Ok(FeedEnd::Lagged { .. }) | Err(NotQueued::Slow) => {
                Some(CallError::SlowConsumer { resume: self.told })
            }
        }
    }

    async fn send_snapshot(&mut self, state: &ClusterState) -> Result<(), NotQueued> {
        for object in self.topic.snapshot(state) {
            self.outbox.send(T::Message::snapshot(object), self.send_timeout).await?;
        }
        let revision = state.revision();
        self.send(revision, T::Message::synced(revision)).await
    }

    async fn send_changes(&mut self, feed: &mut ChangeFeed) -> Result<FeedEnd, NotQueued> {
        let mut bookmarks = interval(BOOKMARK_EVERY);
        bookmarks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.outbox.gone() => return Err(NotQueued::Gone),
                batches = feed.next() => match batches {
                    Ok(batches) if self.needs_snapshot(&batches) => return Ok(FeedEnd::Replaced),
                    Ok(batches) => self.send_batches(&batches).await?,
                    Err(end) => return Ok(end),
                },
                _ = bookmarks.tick() => self.bookmark(feed.position(), 1).await?,
                () = sleep_until(self.told_at + PROGRESS_EVERY) => self.bookmark(feed.position(), 0).await?,
            }
            self.bookmark(feed.position(), BOOKMARK_AFTER).await?;
        }
    }

    fn needs_snapshot(&self, batches: &[Arc<ChangeBatch>]) -> bool {
        let mut changes = batches.iter().flat_map(|batch| &batch.changes);
        self.scope.is_restricted() && changes.any(|one| self.state.load().invalidates_view(&self.scope, one))
    }

    async fn send_batches(&mut self, batches: &[Arc<ChangeBatch>]) -> Result<(), NotQueued> {
        let state = self.state.load_full();
        let batches: Vec<_> =
            batches.iter().filter_map(|batch| visible_batch(&state, &self.scope, batch)).collect();
        if batches.is_empty() {
            return Ok(());
        }
        let state = state.visible_to(&self.scope);
        for batch in batches {
            let changes = self.topic.changes(&state, &batch);
            if !changes.is_empty() {
                self.send(batch.revision, T::Message::changes(batch.revision, changes)).await?;
            }
        }
        Ok(())
    }

    /// Sends a bookmark for `position` if it is at least `distance` revisions ahead of the last message.
    async fn bookmark(&mut self, position: Revision, distance: u64) -> Result<(), NotQueued> {
        if position.0.saturating_sub(self.told.0) < distance {
            return Ok(());
        }
        self.send(position, T::Message::bookmark(position)).await
    }

    async fn send(&mut self, revision: Revision, message: T::Message) -> Result<(), NotQueued> {
        self.outbox.send(message, self.send_timeout).await?;
        (self.told, self.told_at) = (revision, Instant::now());
        Ok(())
    }
}

fn visible_batch(
    state: &ClusterState,
    scope: &ReadScope,
    batch: &Arc<ChangeBatch>,
) -> Option<Arc<ChangeBatch>> {
    if !scope.is_restricted() {
        return Some(batch.clone());
    }
    let changes: Vec<_> =
        batch.changes.iter().filter_map(|change| state.visible_change(scope, change)).collect();
    (!changes.is_empty()).then(|| Arc::new(ChangeBatch { revision: batch.revision, changes }))
}

/// The wire value for a change.
#[must_use]
pub fn change_type(deleted: bool) -> i32 {
    if deleted { ChangeType::Deleted.into() } else { ChangeType::Upserted.into() }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use futures_util::StreamExt as _;
    use skein_master_consensus::raft::feed::FeedSource;
    use tokio::sync::Semaphore;
    use tonic::Code;
    use tonic_types::StatusExt as _;

    use super::*;

    /// A topic without changes, which sends only its bookmarks.
    struct IdleTopic;

    impl WatchMessage for Revision {
        type Object = ();
        type Change = ();

        fn snapshot((): ()) -> Self {
            Self::default()
        }

        fn synced(revision: Revision) -> Self {
            revision
        }

        fn changes(revision: Revision, _changes: Vec<()>) -> Self {
            revision
        }

        fn bookmark(revision: Revision) -> Self {
            revision
        }
    }

    impl Topic for IdleTopic {
        type Message = Revision;

        fn snapshot<'a>(&'a self, _state: &'a ClusterState) -> SnapshotObjects<'a, Revision> {
            Box::new(iter::empty())
        }

        fn changes(&self, _state: &ClusterState, _batch: &ChangeBatch) -> Vec<()> {
            Vec::new()
        }
    }

    struct Reader {
        delivery: OutboxStream<Revision>,
        leadership: watch::Sender<Leadership>,
        _applied: watch::Sender<Revision>,
    }

    /// A watch after revision 7, in a cluster where nothing changes.
    async fn quiet() -> Reader {
        let led = Leadership { leader_id: Some(1), ..Leadership::default() };
        let (sender, leadership) = watch::channel(led);
        let (applied, receiver) = watch::channel(Revision(7));
        let feed = FeedSource::default().follow(Revision(7), receiver).unwrap();
        let (outbox, delivery) = outbox(QUEUE);
        let watch = Watch {
            scope: ReadScope::default(),
            state: Arc::default(),
            leadership,
            topic: IdleTopic,
            outbox,
            send_timeout: Duration::from_secs(1),
            told: Revision(7),
            told_at: Instant::now(),
        };
        let permit = Arc::new(Semaphore::new(1)).acquire_owned().await.unwrap();
        tokio::spawn(watch.run(None, feed, CancellationToken::new(), permit));
        Reader { delivery, leadership: sender, _applied: applied }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_watch_sends_a_bookmark_every_30_seconds() {
        let mut reader = quiet().await;
        let began = Instant::now();
        for round in 1..=3 {
            assert_eq!(reader.delivery.next().await.unwrap().unwrap(), Revision(7));
            assert_eq!(began.elapsed(), round * PROGRESS_EVERY);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_closes_when_its_master_has_no_leader() {
        let mut reader = quiet().await;
        let began = Instant::now();
        reader.leadership.send_replace(Leadership::default());
        let end = reader.delivery.next().await.unwrap().unwrap_err();
        let reason = end.get_details_error_info().unwrap().reason;
        assert_eq!((end.code(), reason.as_str()), (Code::Unavailable, "NO_LEADER"));
        assert_eq!(began.elapsed(), LEADERLESS_FOR);
        assert!(reader.delivery.next().await.is_none());
    }
}
