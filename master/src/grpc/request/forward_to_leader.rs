//! Forwards calls that only the leader can serve.
//!
//! Invariant: a call is forwarded at most once. A forwarded call is marked, and a master that receives a marked call
//! but is not the leader returns NO_LEADER. If the leader is lost during a call, the call is retried on the next
//! leader, like other reads. At worst, the caller sees NO_LEADER.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use skein_common::access::Caller;
use skein_master_consensus::{
    shared::ErasedArc,
    store::{Leadership, Store},
};
use skein_security::{ConnectionTrust, connect::TrustVersion};
use tokio::time::{Instant, timeout_at};
use tonic::{
    Code, Request, Response, Status,
    codegen::http::HeaderMap,
    metadata::MetadataMap,
    transport::{Channel, Endpoint},
};
use tonic_types::StatusExt as _;

use crate::{
    current_call::{self, CALLER, CallOrigin, MARK, ORIGIN, forwarded_request},
    leadership::{LeaderHandle, LeaderServices},
    security::Security,
    status::{CallError, CallResult},
};

/// Timeout for an election, the same as for commands (`store.propose`).
const LEADER_WITHIN: Duration = Duration::from_millis(1500);
/// Delay between attempts while no other leader is known.
const TRY_AGAIN: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const KEEPALIVE: Duration = Duration::from_secs(5);

/// In a handler, evaluates to the [`LeaderServices`] if this master is the leader. Otherwise, it forwards the call and
/// returns the leader's response from the handler.
macro_rules! on_leader {
    ($api:ident, $client:ident::$method:ident($request:expr)) => {{
        use $crate::grpc::request::forward_to_leader::{Connection, ServedBy};
        let call = |channel, request| async move {
            $client::new(channel)
                .max_decoding_message_size(skein_proto::MAX_MESSAGE_BYTES)
                .$method(request)
                .await
        };
        match $api.forwarder.forward($request, Connection::Shared, call).await? {
            ServedBy::Here(leader) => leader,
            ServedBy::There(response) => return Ok(response),
        }
    }};
}
pub(crate) use on_leader;

/// Which master serves a call.
#[derive(Debug)]
pub enum ServedBy<T> {
    Here(ErasedArc<LeaderServices>),
    /// The leader is another master: its response, or a connection to it.
    There(T),
}

#[derive(Debug, Clone, Copy)]
pub enum Connection {
    Shared,
    /// A caller that does not read its stream fills the window of its connection, and would delay every other call on it.
    Separate,
}

/// The leader's ID and address, when it is another master.
struct RemoteLeader {
    id: u64,
    /// Where it accepts forwarded calls: its cluster port, or its API port in a cluster without a cluster key.
    address: String,
}

#[derive(Debug)]
struct LeaderChannel {
    address: String,
    /// The version of the keys that the connection was opened with.
    trust: TrustVersion,
    channel: Channel,
}

/// Forwards calls to the leader.
#[derive(Debug, Clone)]
pub struct Forwarder {
    store: Store,
    leader: LeaderHandle,
    security: Security,
    /// The connection to the last known leader.
    channel: Arc<Mutex<Option<LeaderChannel>>>,
}

impl Forwarder {
    #[must_use]
    pub fn new(store: Store, leader: LeaderHandle, security: Security) -> Self {
        Self { store, leader, security, channel: Arc::default() }
    }

    /// Forwards the call to the leader, unless this master is the leader. `call` is retried when the leader is lost, so
    /// it must be idempotent.
    pub async fn forward<T, R, F>(
        &self,
        request: &Request<T>,
        connection: Connection,
        call: impl Fn(Channel, Request<T>) -> F,
    ) -> CallResult<ServedBy<Response<R>>>
    where
        T: Clone,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let mut until = Instant::now() + LEADER_WITHIN;
        let mut was_lost = false;
        loop {
            let leader = match self.find(request.metadata(), until).await? {
                ServedBy::Here(services) => return Ok(ServedBy::Here(services)),
                ServedBy::There(leader) => leader,
            };
            let channel = match connection {
                Connection::Shared => self.channel(leader.address)?,
                Connection::Separate => self.dial(&leader.address)?,
            };
            let answer = tokio::select! {
                answer = call(channel, forwarded_request(request.get_ref().clone())) => answer,
                () = self.store.lost(leader.id) => Err(Status::unavailable("the leader was lost")),
            };
            if answer.as_ref().err().is_none_or(|status| !is_lost(status)) {
                self.leave_audit_to_leader();
            }
            match answer {
                Ok(answer) => return Ok(ServedBy::There(answer)),
                Err(status) if !is_lost(&status) => return Err(CallError::Forwarded(status)),
                Err(_) => {}
            }
            if !was_lost {
                // The call may have taken a while and the election is only starting now, so restart the timeout.
                (was_lost, until) = (true, Instant::now() + LEADER_WITHIN);
            }
            if Instant::now() >= until {
                return Err(CallError::NoLeader);
            }
            let mut leadership = self.store.leadership();
            leadership.mark_unchanged();
            let _ = timeout_at((Instant::now() + TRY_AGAIN).min(until), leadership.changed()).await;
        }
    }

    /// Skips this master's audit line for a call that the leader has handled. Over plaintext, the leader does not know
    /// the caller, so the line is kept.
    pub fn leave_audit_to_leader(&self) {
        current_call::record(|details| details.is_logged_by_leader = !self.security.accepts_plain());
    }

    /// Finds the master that serves this call, and opens a separate connection to it. For calls that cannot be retried.
    pub async fn connect_unless_leader<T>(&self, request: &Request<T>) -> CallResult<ServedBy<Channel>> {
        match self.find(request.metadata(), Instant::now() + LEADER_WITHIN).await? {
            ServedBy::Here(services) => Ok(ServedBy::Here(services)),
            ServedBy::There(leader) => Ok(ServedBy::There(self.dial(&leader.address)?)),
        }
    }

    fn find<'a>(
        &'a self,
        metadata: &'a MetadataMap,
        until: Instant,
    ) -> BoxFuture<'a, CallResult<ServedBy<RemoteLeader>>> {
        Box::pin(async move {
            if let Some(services) = self.leader.services().await {
                return Ok(ServedBy::Here(services));
            }
            if metadata.contains_key(MARK) {
                return Err(CallError::NoLeader);
            }
            let mut leadership = self.store.leadership();
            let known = leadership.wait_for(|seen| seen.is_self || self.remote(seen).is_some());
            let seen = match timeout_at(until, known).await {
                Ok(Ok(seen)) => seen.clone(),
                Ok(Err(_)) | Err(_) => return Err(CallError::NoLeader),
            };
            if seen.is_self {
                return self.leader.services().await.map(ServedBy::Here).ok_or(CallError::NoLeader);
            }
            self.remote(&seen).map(ServedBy::There).ok_or(CallError::NoLeader)
        })
    }

    fn channel(&self, address: String) -> CallResult<Channel> {
        let mut cached = self.channel.lock();
        let trust = self.trust().version();
        if let Some(known) = cached.as_ref().filter(|known| known.address == address && known.trust == trust)
        {
            return Ok(known.channel.clone());
        }
        let channel = self.dial(&address)?;
        *cached = Some(LeaderChannel { address, trust, channel: channel.clone() });
        Ok(channel)
    }

    /// The leader's API address is unknown for a moment after the cluster is formed (see `leadership::announce`).
    fn remote(&self, seen: &Leadership) -> Option<RemoteLeader> {
        let leader = seen.leader.as_ref()?;
        // Other masters may not have the cluster key yet.
        let is_plain = self.security.accepts_plain();
        let address = if is_plain { &leader.api_address } else { &leader.cluster_address };
        Some(RemoteLeader {
            id: seen.leader_id?,
            address: Some(address.clone()).filter(|address| !address.is_empty())?,
        })
    }

    fn dial(&self, address: &str) -> CallResult<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| CallError::NoLeader)?;
        let endpoint = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .tcp_nodelay(true);
        Ok(self.trust().connect_lazy(&endpoint))
    }

    fn trust(&self) -> ConnectionTrust {
        if self.security.accepts_plain() { ConnectionTrust::Plain } else { self.security.trust() }
    }
}

/// The user for whom another master forwards a call.
#[must_use]
pub fn caller(headers: &HeaderMap) -> Option<Caller> {
    serde_json::from_slice(headers.get(CALLER)?.as_bytes()).ok()
}

/// Where a forwarded call entered the cluster.
#[must_use]
pub fn origin(headers: &HeaderMap) -> Option<CallOrigin> {
    serde_json::from_slice(headers.get(ORIGIN)?.as_bytes()).ok()
}

/// Whether the connection to the leader broke, or it is no longer the leader. The leader's own errors have a reason.
fn is_lost(status: &Status) -> bool {
    match status.get_details_error_info() {
        Some(info) => matches!(info.reason.as_str(), "NO_LEADER" | "STOPPING"),
        None => matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal),
    }
}

/// Converts the error that terminated a forwarded stream into the error for the caller.
#[must_use]
pub fn forwarded_stream_error(status: Status) -> Status {
    if is_lost(&status) { CallError::NoLeader.into() } else { status }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_loss_is_distinguished_from_errors_that_the_leader_returns() {
        let answers = [CallError::NoLeader, CallError::Stopping].map(Status::from);
        let broken = [Code::Unavailable, Code::Unknown, Code::Cancelled, Code::Internal];
        for status in answers.into_iter().chain(broken.map(|code| Status::new(code, "h2 protocol error"))) {
            assert!(is_lost(&status), "{status:?}");
            let end = forwarded_stream_error(status);
            assert_eq!(end.get_details_error_info().unwrap().reason, "NO_LEADER");
        }
        let unread = CallError::SlowConsumer { resume: skein_common::Revision(1) };
        for status in [Status::from(unread), Status::unimplemented("an earlier version")] {
            assert!(!is_lost(&status), "{status:?}");
            assert_eq!(forwarded_stream_error(status.clone()).code(), status.code());
        }
    }
}
