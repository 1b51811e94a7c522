//! Streams that the leader requests from agents. The leader sends the request over the agent's session. The agent then
//! opens a call to the leader and identifies the request in its first message.
//!
//! Invariant: at most one stream is accepted per request, and only within [`OPENED_WITHIN`]. A stream without a pending
//! request is rejected.
//!
//! See `grpc/instance/logs.rs`, `grpc/instance/exec.rs` and `volumes` for the content of the streams.

pub mod exec;
pub mod log_reads;
pub mod log_transfer;
pub mod logs;
pub mod port;

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_common::NodeId;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use crate::{
    current_call,
    sessions::registry::{Mailbox, SessionRegistry},
    status::SessionError,
    term_task_group::TermTaskGroup,
};

/// Timeout for the agent to open its stream.
pub const OPENED_WITHIN: Duration = Duration::from_secs(5);

/// How long a request waits for an agent that is between two sessions, and how often it checks.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Why an agent opened no stream. The text completes a sentence about its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StreamOpenError {
    #[error("is not connected")]
    NotConnected,
    #[error("has too many concurrent {what}")]
    TooMany { what: &'static str },
    #[error("did not respond")]
    Late,
}

/// The leader's requests for streams of one kind.
#[derive(Debug)]
pub struct AgentStreams<S> {
    /// Plural noun that describes the streams in error messages.
    what: &'static str,
    pub sessions: Arc<SessionRegistry>,
    pub tasks: TermTaskGroup,
    /// Pending requests by ID, each with the node that must open the stream and the channel that delivers it.
    awaited: Mutex<HashMap<String, (NodeId, oneshot::Sender<S>)>>,
}

impl<S> AgentStreams<S> {
    #[must_use]
    pub fn new(what: &'static str, sessions: Arc<SessionRegistry>, tasks: TermTaskGroup) -> Self {
        Self { what, sessions, tasks, awaited: Mutex::default() }
    }

    /// Requests a stream from the node's agent. `ask` puts the request with this id in the session's inbox, and returns
    /// whether it fit.
    ///
    /// # Errors
    /// When the node has no session, or its inbox is full.
    pub fn request(
        self: &Arc<Self>,
        node: Option<NodeId>,
        ask: impl FnOnce(&Mailbox, String) -> bool,
    ) -> Result<AwaitedStream<S>, StreamOpenError> {
        let session = node.and_then(|node| self.sessions.of(node)).ok_or(StreamOpenError::NotConnected)?;
        let id = format!("{:016x}", rand::random::<u64>());
        let (sender, opened) = oneshot::channel();
        self.awaited.lock().insert(id.clone(), (session.node, sender));
        let stream = AwaitedStream { streams: self.clone(), id: id.clone(), opened };
        if ask(&session, id) { Ok(stream) } else { Err(StreamOpenError::TooMany { what: self.what }) }
    }

    /// Requests a stream and waits for it. Tolerates a reconnecting agent, as after an election or a key rotation.
    ///
    /// # Errors
    /// When the agent does not reconnect or respond in time, or its inbox is full.
    pub async fn open(
        self: &Arc<Self>,
        node: Option<NodeId>,
        ask: impl Fn(&Mailbox, String) -> bool,
    ) -> Result<S, StreamOpenError> {
        let until = Instant::now() + RECONNECTED_WITHIN;
        let session = || Some(self.sessions.of(node?)?.session);
        loop {
            let asked = session();
            let closed = async {
                while session() == asked {
                    sleep(CHECK_EVERY).await;
                }
            };
            match self.request(node, &ask) {
                Ok(stream) => tokio::select! {
                    opened = stream.opened() => return opened,
                    () = closed => {}
                },
                Err(StreamOpenError::NotConnected) => sleep(CHECK_EVERY).await,
                Err(error) => return Err(error),
            }
            if Instant::now() >= until {
                return Err(StreamOpenError::NotConnected);
            }
        }
    }

    /// Hands a stream that an agent has opened to the call that waits for it.
    ///
    /// # Errors
    /// When no call waits for a stream with this id from the calling node.
    pub fn deliver(&self, id: &str, stream: S) -> Result<(), SessionError> {
        let unknown = || SessionError::UnknownStream { what: self.what, id: id.to_owned() };
        let mut awaited = self.awaited.lock();
        let (node, _) = awaited.get(id).ok_or_else(unknown)?;
        // Only the node that received the request may open the stream.
        if current_call::node().is_some_and(|caller| caller != *node) {
            return Err(unknown());
        }
        let (_, waiting) = awaited.remove(id).ok_or_else(unknown)?;
        drop(awaited);
        // If the call has been canceled in the meantime, the stream is dropped, which closes it.
        let _ended = waiting.send(stream);
        Ok(())
    }
}

/// A requested stream. Dropping it withdraws the request.
#[derive(Debug)]
pub struct AwaitedStream<S> {
    streams: Arc<AgentStreams<S>>,
    id: String,
    opened: oneshot::Receiver<S>,
}

impl<S> AwaitedStream<S> {
    /// Waits until the agent has opened the stream.
    ///
    /// # Errors
    /// When the agent does not open it in time.
    pub async fn opened(mut self) -> Result<S, StreamOpenError> {
        let opened = timeout(OPENED_WITHIN, &mut self.opened).await;
        opened.ok().and_then(Result::ok).ok_or(StreamOpenError::Late)
    }
}

impl<S> Drop for AwaitedStream<S> {
    fn drop(&mut self) {
        self.streams.awaited.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{SessionId, access::Caller};

    use super::*;
    use crate::current_call::CallContext;

    const NODE: u64 = 1;

    /// Creates streams with `u32` as their payload, and one connected agent.
    fn streams() -> Arc<AgentStreams<u32>> {
        let sessions = Arc::new(SessionRegistry::default());
        let (session, node) = (SessionId::from_random(1), NodeId::from_random(NODE));
        sessions.enter(Arc::new(Mailbox::new(session, node, 1))).unwrap();
        Arc::new(AgentStreams::new("numbers", sessions, TermTaskGroup::default()))
    }

    fn request(streams: &Arc<AgentStreams<u32>>) -> (AwaitedStream<u32>, String) {
        let mut asked = String::new();
        let node = Some(NodeId::from_random(NODE));
        let stream = streams.request(node, |_, id| {
            asked = id;
            true
        });
        (stream.unwrap(), asked)
    }

    fn unknown(id: &str) -> Result<(), SessionError> {
        Err(SessionError::UnknownStream { what: "numbers", id: id.to_owned() })
    }

    #[tokio::test]
    async fn each_request_receives_its_own_stream_once() {
        let streams = streams();
        let ((first, first_id), (second, second_id)) = (request(&streams), request(&streams));
        assert_eq!(streams.deliver(&second_id, 2), Ok(()));
        assert_eq!(streams.deliver(&first_id, 1), Ok(()));
        assert_eq!(streams.deliver(&first_id, 3), unknown(&first_id));
        assert_eq!((first.opened().await, second.opened().await), (Ok(1), Ok(2)));
    }

    #[tokio::test]
    async fn a_stream_from_another_node_is_rejected() {
        let streams = streams();
        let (stream, id) = request(&streams);
        let answered_by = async |node| {
            let call = CallContext::new(Caller::Node(NodeId::from_random(node)));
            current_call::run_in_call_context(call, async { streams.deliver(&id, 1) }).await
        };
        assert_eq!(answered_by(NODE + 1).await, unknown(&id));
        assert_eq!(answered_by(NODE).await, Ok(()));
        assert_eq!(stream.opened().await, Ok(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_opened_after_the_timeout_is_rejected() {
        let streams = streams();
        let (stream, id) = request(&streams);
        let began = Instant::now();
        assert_eq!(stream.opened().await, Err(StreamOpenError::Late));
        assert_eq!(began.elapsed(), OPENED_WITHIN);
        assert_eq!(streams.deliver(&id, 1), unknown(&id));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_repeated_when_the_agent_reconnects() {
        let (streams, node) = (streams(), NodeId::from_random(NODE));
        let next = Arc::new(Mailbox::new(SessionId::from_random(2), node, 1));
        // The first session closes without having sent the request.
        let ask = |session: &Mailbox, id: String| {
            if session.session == next.session {
                streams.deliver(&id, 7).is_ok()
            } else {
                streams.sessions.leave(&streams.sessions.of(node).unwrap())
            }
        };
        let mut opening = std::pin::pin!(streams.open(Some(node), ask));
        assert!(timeout(RECONNECTED_WITHIN / 2, &mut opening).await.is_err());
        streams.sessions.enter(next.clone()).unwrap();
        assert_eq!(opening.await, Ok(7));
        assert_eq!(streams.open(None, ask).await, Err(StreamOpenError::NotConnected));
    }

    #[tokio::test]
    async fn a_failed_request_leaves_no_pending_entry() {
        let streams = streams();
        let node = Some(NodeId::from_random(NODE));
        let refused = streams.request(node, |_, _| false).unwrap_err();
        assert_eq!(refused.to_string(), "has too many concurrent numbers");
        let stranger = streams.request(Some(NodeId::from_random(2)), |_, _| true).unwrap_err();
        assert_eq!(stranger, StreamOpenError::NotConnected);
        assert!(streams.awaited.lock().is_empty());
    }
}
