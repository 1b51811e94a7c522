//! Suspends a TCP session when the agent stops, and resumes it in the next process.
//!
//! Invariant: no byte is lost or repeated. A relay first waits for an outstanding response, because no other process
//! may follow. See `session_queue` for where sessions wait.

use std::{net::SocketAddr, os::fd::AsFd as _, sync::Arc, time::Duration};

use skein_agent_core::balance::RequestPhase;
use tokio::net::TcpStream;

use super::{RelayOutcome, TcpRelay, serve_from};
use crate::{
    access_log::AccessLogRecord,
    connection_permit::ConnectionPermit,
    host::session_queue::{SessionState, SuspendedSession, UnsentBytes},
    service_port::{LeasedEndpoint, ServicePort},
};

/// A session that is suspended when it is dropped, which includes the tasks that are still busy when a thread exits.
pub(super) struct OpenSession<'a> {
    pub(super) relay: &'a TcpRelay<'a>,
    pub(super) client: &'a mut TcpStream,
    pub(super) endpoint: &'a mut TcpStream,
    pub(super) unsent: UnsentBytes,
    pub(super) peer: SocketAddr,
    pub(super) port: &'a ServicePort,
    pub(super) permit: &'a ConnectionPermit,
    pub(super) is_over: bool,
}

impl OpenSession<'_> {
    pub(super) async fn run(&mut self, idle: Duration) -> Result<RelayOutcome, String> {
        let outcome = self
            .relay
            .run(self.client, self.endpoint, &mut self.unsent, (self.port, self.permit), idle)
            .await;
        self.is_over = !matches!(outcome, Ok(RelayOutcome::Suspended));
        outcome
    }
}

impl Drop for OpenSession<'_> {
    fn drop(&mut self) {
        if self.is_over || !self.permit.is_agent_stopping() {
            return;
        }
        let state = SessionState {
            port: self.port.key,
            client: self.peer,
            instance: self.relay.held.endpoint().instance,
            endpoint: self.relay.held.endpoint().address,
            // The next process would not know that a connection with a login must not move.
            is_opaque: !self.relay.is_idle() || self.relay.requests.borrow().has_login(),
            is_stream: self.relay.held.phase() == Some(RequestPhase::Streaming),
            is_asking: self.relay.is_waiting(),
            hides_requests: self.relay.hides_requests.get(),
            unsent: std::mem::take(&mut self.unsent),
        };
        self.permit.store.suspend(&state, [self.client.as_fd(), self.endpoint.as_fd()]);
    }
}

/// A session of the previous process, on its way to a listener thread.
#[derive(Debug)]
pub(crate) struct ResumedSession {
    pub(crate) session: SuspendedSession,
    pub(crate) port: Arc<ServicePort>,
    pub(crate) held: LeasedEndpoint,
}

impl ResumedSession {
    pub(crate) async fn serve(self, permit: ConnectionPermit) {
        let SuspendedSession { state, sockets } = self.session;
        let [Ok(client), Ok(endpoint)] = sockets.map(TcpStream::from_std) else { return };
        let peer = state.client;
        serve_from(Some(Box::new((self.held, endpoint, state))), client, peer, self.port, &permit).await;
    }
}

impl<'a> TcpRelay<'a> {
    pub(super) fn resume(
        held: LeasedEndpoint,
        record: Option<&'a mut AccessLogRecord>,
        state: &SessionState,
    ) -> Self {
        let record = record.map(|record| {
            record.upstream = Some((state.instance, state.endpoint));
            &*record
        });
        let relay = Self::new(held, record);
        relay.is_counted.set(true);
        relay.is_asking.set(state.is_asking);
        relay.hides_requests.set(state.hides_requests);
        if state.is_opaque {
            relay.requests.borrow_mut().mark_opaque();
            relay.held.enter(state.is_stream.then_some(RequestPhase::Streaming));
        }
        relay
    }
}
