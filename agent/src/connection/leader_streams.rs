//! Opens the streams that the leader requests through the session: an instance's logs, or a command in its container.
//!
//! Invariant: each stream has its own connection. A master that stops reading exhausts the connection's flow-control
//! window, and this must not block the session or any other stream. The number of streams is bounded, and all of them
//! close when the agent stops.
//!
//! See `logs` and `exec` for the content of the streams.

use std::sync::Arc;

use futures_util::FutureExt as _;
use skein_proto::v1::agent_service_client::AgentServiceClient;
use tokio::sync::Semaphore;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::transport::Channel;

use super::{MasterTarget, connect};

/// The streams of one kind.
pub(crate) struct LeaderStreams {
    permits: Arc<Semaphore>,
    tracker: TaskTracker,
    stop: CancellationToken,
}

/// Whether a stream may proceed, or must report that the node has too many streams of its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Admitted,
    TooMany,
}

impl LeaderStreams {
    /// At most `limit` concurrent streams are admitted.
    pub(crate) fn new(limit: usize, tracker: TaskTracker, stop: CancellationToken) -> Self {
        Self { permits: Arc::new(Semaphore::new(limit)), tracker, stop }
    }

    /// Connects to this master, and serves one stream in a separate task. If the master is unreachable, the master
    /// itself reports the failure to its caller.
    pub(crate) fn open<F>(
        &self,
        master: &MasterTarget,
        serve: impl FnOnce(AgentServiceClient<Channel>, Admission) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send,
    {
        // The permit is held until the stream closes.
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
                stop.run_until_cancelled(served).await;
            }
            .boxed(),
        );
    }
}
