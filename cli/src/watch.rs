//! A watch that continues on another master when its connection breaks.
//!
//! Invariant: after a disconnect, the watch resumes after the last revision that it delivered, so no change is lost or
//! repeated. It restarts with a full snapshot only if the masters no longer retain that revision, and then reports this
//! to its reader.

pub mod live;

use std::collections::VecDeque;

use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use skein_proto::v1::{
    self, ChangeType, Event, Instance, Node, Service, watch_events_response as event_word,
    watch_instances_response as instance_word, watch_nodes_response as node_word,
    watch_services_response as service_word,
};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Response, Status, Streaming};
use tonic_types::StatusExt as _;

use crate::{
    api,
    connection::{Connection, OLD_CLUSTER},
    failure::{FailedMasterAttempt, Failure, Result},
    masters::{FailoverClient, RequestRetry, RetrySafety},
};

/// One message of any kind of watch.
#[derive(Debug)]
pub enum WatchMessage<T> {
    Snapshot(T),
    Synced(u64),
    Changes(u64, Vec<(bool, T)>),
    Bookmark(u64),
    /// A message type that a newer protocol added.
    Unknown,
}

type Opened<Message> = Result<Response<Streaming<Message>>, Status>;

/// The request of a watch, which selects the objects to follow.
pub trait WatchSubject: Clone {
    type Item;
    type Message;
    fn open(self, channel: Connection, after_revision: u64) -> impl Future<Output = Opened<Self::Message>>;
    fn decode(message: Self::Message) -> WatchMessage<Self::Item>;
}

/// A change that a watch delivers.
#[derive(Debug, PartialEq, Eq)]
pub enum WatchUpdate<T> {
    /// A complete snapshot, which replaces everything received before.
    All(Vec<T>),
    /// An object in its new state.
    Changed(T),
    /// The last state of an object that was removed.
    Gone(T),
}

/// The stream owns a reconnection in progress, so that a reader that stops waiting does not restart it.
pub struct ResumableWatch<'a, S: WatchSubject>(LocalBoxStream<'a, Result<WatchUpdate<S::Item>>>);

impl<'a, S: WatchSubject + 'a> ResumableWatch<'a, S> {
    pub fn new(masters: &'a FailoverClient, subject: S) -> Self {
        let state = WatchState {
            masters,
            subject,
            stream: None,
            revision: 0,
            snapshot: Vec::new(),
            ready: VecDeque::new(),
            search: None,
            address: String::new(),
        };
        Self(stream::unfold(state, |mut state| async { Some((state.next().await, state)) }).boxed_local())
    }
}

impl<S: WatchSubject> ResumableWatch<'_, S> {
    /// Returns the next change. Cancel-safe: the future may be dropped and the method called again at any time.
    ///
    /// # Errors
    /// When the cluster rejects the watch, or no master is reachable within the timeout.
    pub async fn next(&mut self) -> Result<WatchUpdate<S::Item>> {
        self.0.next().await.unwrap_or_else(|| Err(failed!("the watch has ended")))
    }

    /// Returns the next change, or `None` at the deadline. Changes that have already arrived are returned even after
    /// the deadline, so that a slow reader does not fall further and further behind.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn next_until(&mut self, deadline: Instant) -> Result<Option<WatchUpdate<S::Item>>> {
        timeout_at(deadline, self.next()).await.ok().transpose()
    }
}

struct WatchState<'a, S: WatchSubject> {
    masters: &'a FailoverClient,
    subject: S,
    stream: Option<Streaming<S::Message>>,
    /// The last revision that was delivered; 0 before the first one.
    revision: u64,
    snapshot: Vec<S::Item>,
    ready: VecDeque<WatchUpdate<S::Item>>,
    search: Option<RequestRetry<'a>>,
    address: String,
}

impl<S: WatchSubject> WatchState<'_, S> {
    async fn next(&mut self) -> Result<WatchUpdate<S::Item>> {
        loop {
            if let Some(news) = self.ready.pop_front() {
                return Ok(news);
            }
            let message = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => {
                    self.open().await?;
                    continue;
                }
            };
            match message {
                Ok(Some(message)) => {
                    self.search = None;
                    self.take(S::decode(message));
                }
                Ok(None) => self.broken(&Status::unavailable("the stream was closed")).await?,
                Err(status) => self.broken(&status).await?,
            }
        }
    }

    async fn open(&mut self) -> Result<()> {
        let (address, channel) = match self.masters.connect().await {
            Ok(connected) => connected,
            Err(attempt) => return self.wait(attempt).await,
        };
        self.address = address;
        self.snapshot.clear();
        match self.subject.clone().open(channel, self.revision).await {
            Ok(response) => {
                self.stream = Some(response.into_inner());
                Ok(())
            }
            Err(status) => self.broken(&status).await,
        }
    }

    async fn broken(&mut self, status: &Status) -> Result<()> {
        self.stream = None;
        let reason =
            status.get_error_details().error_info().map(|info| info.reason.clone()).unwrap_or_default();
        match status.code() {
            Code::OutOfRange => {
                self.revision = 0;
                Ok(())
            }
            Code::Aborted if reason == "SLOW_CONSUMER" => Ok(()),
            _ if reason == OLD_CLUSTER => Err(status.clone().into()),
            Code::NotFound
            | Code::InvalidArgument
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented => Err(Failure::Refused(status.clone().into())),
            _ => {
                self.masters.fail_over_from(&self.address);
                let reason = status.message().to_owned().into();
                self.wait(FailedMasterAttempt { address: self.address.clone(), reason }).await
            }
        }
    }

    async fn wait(&mut self, attempt: FailedMasterAttempt) -> Result<()> {
        let masters = self.masters;
        let search = self.search.get_or_insert_with(|| RequestRetry::begin(masters, RetrySafety::Read));
        search.pause(attempt, None).await
    }

    fn take(&mut self, message: WatchMessage<S::Item>) {
        match message {
            WatchMessage::Snapshot(item) => self.snapshot.push(item),
            WatchMessage::Synced(revision) => {
                // Only a watch that starts from the beginning delivers a snapshot.
                if self.revision == 0 {
                    self.ready.push_back(WatchUpdate::All(std::mem::take(&mut self.snapshot)));
                }
                self.revision = self.revision.max(revision);
            }
            WatchMessage::Changes(revision, _) if revision <= self.revision => {}
            WatchMessage::Changes(revision, changes) => {
                self.revision = revision;
                let news =
                    |(gone, item)| if gone { WatchUpdate::Gone(item) } else { WatchUpdate::Changed(item) };
                self.ready.extend(changes.into_iter().map(news));
            }
            WatchMessage::Bookmark(revision) => self.revision = self.revision.max(revision),
            WatchMessage::Unknown => {}
        }
    }
}

/// Implements [`WatchSubject`] for the request of a watch whose changes have their object in `$field`.
macro_rules! watch_objects {
    ($request:ident, $client:ident.$method:ident, $response:ident, $word:ident, $field:ident: $item:ty) => {
        impl WatchSubject for v1::$request {
            type Item = $item;
            type Message = v1::$response;

            async fn open(mut self, channel: Connection, after_revision: u64) -> Opened<Self::Message> {
                self.after_revision = after_revision;
                api::$client(channel).$method(self).await
            }

            fn decode(message: Self::Message) -> WatchMessage<Self::Item> {
                match message.message {
                    Some($word::Message::Snapshot(item)) => WatchMessage::Snapshot(item),
                    Some($word::Message::Synced(synced)) => WatchMessage::Synced(synced.revision),
                    Some($word::Message::Changes(changes)) => {
                        let changed = changes.changes.into_iter();
                        let changed = changed
                            .filter_map(|one| Some((one.r#type() == ChangeType::Deleted, one.$field?)));
                        WatchMessage::Changes(changes.revision, changed.collect())
                    }
                    Some($word::Message::Bookmark(bookmark)) => WatchMessage::Bookmark(bookmark.revision),
                    None => WatchMessage::Unknown,
                }
            }
        }
    };
}

watch_objects!(WatchServicesRequest, services.watch_services, WatchServicesResponse, service_word, service: Service);
watch_objects!(WatchInstancesRequest, instances.watch_instances, WatchInstancesResponse, instance_word, instance: Instance);
watch_objects!(WatchNodesRequest, nodes.watch_nodes, WatchNodesResponse, node_word, node: Node);

impl WatchSubject for v1::WatchEventsRequest {
    type Item = Event;
    type Message = v1::WatchEventsResponse;

    async fn open(self, channel: Connection, after_revision: u64) -> Opened<Self::Message> {
        api::events(channel).watch_events(Self { after_revision, ..self }).await
    }

    fn decode(message: Self::Message) -> WatchMessage<Event> {
        match message.message {
            Some(event_word::Message::Synced(synced)) => WatchMessage::Synced(synced.revision),
            Some(event_word::Message::Events(batch)) => WatchMessage::Changes(
                batch.revision,
                batch.events.into_iter().map(|event| (false, event)).collect(),
            ),
            Some(event_word::Message::Bookmark(bookmark)) => WatchMessage::Bookmark(bookmark.revision),
            None => WatchMessage::Unknown,
        }
    }
}
