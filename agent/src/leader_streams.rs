//! Opens the streams that the leader requests through the session: the output of an instance, or a command in its
//! container.
//!
//! Invariant: each stream has a connection of its own. A master that does not read fills the window of its connection,
//! and neither the session nor another stream must be blocked by this. The number of streams is bounded, and all end
//! with the agent.
//! Deliberately not here: how requests arrive (`session`), what the streams contain (`logs`, `exec`).

use std::sync::Arc;

use futures_util::FutureExt as _;
use skein_proto::v1::agent_service_client::AgentServiceClient;
use tokio::sync::Semaphore;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::transport::Channel;

use crate::connection::{Master, connect};

/// The streams of one kind.
pub(crate) struct LeaderStreams {
    permits: Arc<Semaphore>,
    tracker: TaskTracker,
    stop: CancellationToken,
}

/// Whether a stream may do its work, or must say that the node has too many of its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Admitted,
    TooMany,
}

impl LeaderStreams {
    /// At most `limit` streams are admitted at once.
    pub(crate) fn new(limit: usize, tracker: TaskTracker, stop: CancellationToken) -> Self {
        Self { permits: Arc::new(Semaphore::new(limit)), tracker, stop }
    }

    /// Connects to this master, and serves one stream in a task of its own. If the master cannot be
    /// reached, it reports the failure to its caller by itself.
    pub(crate) fn open<F>(
        &self,
        master: &Master,
        serve: impl FnOnce(AgentServiceClient<Channel>, Admission) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send,
    {
        // The permit is held to the end.
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let (master, stop) = (master.clone(), self.stop.clone());
        self.tracker.spawn(
            async move {
                let admission = if permit.is_ok() { Admission::Admitted } else { Admission::TooMany };
                let served = async {
                    if let Ok(channel) = connect(&master).await {
                        Box::pin(serve(AgentServiceClient::new(channel), admission)).await;
                    }
                };
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = served => {}
                }
            }
            .boxed(),
        );
    }
}
