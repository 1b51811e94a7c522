//! The resources that a client connection holds while it is open: a slot on its thread, a slot on its port, and file
//! descriptors.
//!
//! An upgraded connection keeps its permit after it has switched from HTTP to another protocol.

use std::{net::SocketAddr, time::Duration};

use tokio::{sync::OwnedSemaphorePermit, time};
use tokio_util::sync::CancellationToken;

use super::shared_port::AdmittedClient;
use crate::host::{file_descriptors::DescriptorPermit, socket_store::SocketStore};

/// After a port is closed, a connection that is inactive for this long is assumed to have no request in transit.
pub(crate) const LAST_CALL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    _held: (OwnedSemaphorePermit, AdmittedClient, DescriptorPermit),
    /// Cancelled when the port is closed.
    stop: CancellationToken,
    /// Cancelled when the agent stops.
    ending: CancellationToken,
    /// Keeps the connection open after that.
    pub(crate) store: SocketStore,
    /// The address of the socket that accepted the connection; `None` = the connection was handed over.
    pub(crate) listener: Option<SocketAddr>,
}

impl ConnectionPermit {
    pub(crate) const fn new(
        held: (OwnedSemaphorePermit, AdmittedClient, DescriptorPermit),
        stop: CancellationToken,
        ending: CancellationToken,
        store: SocketStore,
        listener: Option<SocketAddr>,
    ) -> Self {
        Self { _held: held, stop, ending, store, listener }
    }

    /// Whether the port is closed: in-flight requests are completed, and the client is told to reconnect.
    pub(crate) fn is_closing(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Completes when the port is closed.
    pub(crate) async fn closing(&self) {
        self.stop.cancelled().await;
    }

    /// Completes [`LAST_CALL`] after the port was closed, so that a request that was already in transit is still
    /// served.
    pub(crate) async fn last_call(&self) {
        self.stop.cancelled().await;
        time::sleep(LAST_CALL).await;
    }

    /// Completes when the agent stops.
    pub(crate) async fn agent_stops(&self) {
        self.ending.cancelled().await;
    }

    pub(crate) fn is_agent_stopping(&self) -> bool {
        self.ending.is_cancelled()
    }
}
