//! Authenticates and authorizes each call before any handler sees it.
//!
//! Invariant: every API call passes through here. The identity comes from the connection (a node key, another master,
//! or this master's local socket) or from a token. An identity that a client merely claims is ignored; only other
//! masters may forward a call on behalf of someone else. When a token is revoked or a node is removed, its open streams
//! are closed.
//!
//! See `skein_master_state::authorization` for which objects a command may change.

use std::{
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use hyper::body::{Body as HttpBody, Bytes, Frame, SizeHint};
use skein_common::access::{Caller, Digest, Role};
use skein_master_consensus::store::Store;
use skein_master_state::access::AccessState;
use skein_proto::{Method, v1::Access};
use skein_security::{TokenPurpose, TokenText};
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tonic::{
    Status,
    body::Body,
    codegen::http::{HeaderMap, Request, Response},
};

use super::{audit::AuditLog, joining, routes::Handler};
use crate::{
    current_call::{self, CallContext},
    grpc::forward_to_leader,
    listener::{Peer, PeerKind},
    security::Security,
    status::{AccessError, CallError},
};

const AUTHORIZATION: &str = "authorization";
/// The only call that accepts an expired key.
const RENEW_NODE_KEY: &str = "/skein.v1.JoinService/RenewNodeKey";
/// Maximum concurrent linearizable lookups of unknown tokens and keys. Further ones are rejected immediately.
const LOOKUPS: usize = 32;
/// Interval between rechecks: a token can expire while a stream is open, and writing a cluster key to a full disk may
/// succeed later.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// Timeout for the linearizable read that finds a token that was just created on another master.
const NEWS_WITHIN: Duration = Duration::from_millis(500);

/// Middleware that lets only authorized calls through.
#[derive(Debug)]
pub(super) struct AccessCheck {
    store: Store,
    security: Security,
    access: watch::Receiver<Arc<AccessState>>,
    audit: AuditLog,
    lookups: Semaphore,
}

/// The credentials that a caller presented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Credentials {
    Token(Digest),
    Key(Digest),
}

/// Publishes the cluster's access state until `stop`. Other state changes do not wake the receivers.
pub async fn follow(store: Store, access: watch::Sender<Arc<AccessState>>, stop: CancellationToken) {
    let mut applied = store.changed();
    while matches!(stop.run_until_cancelled(applied.changed()).await, Some(Ok(()))) {
        let newest = store.snapshot().shared_access();
        access.send_if_modified(|known| {
            let is_new = !Arc::ptr_eq(known, &newest);
            *known = newest;
            is_new
        });
    }
}

/// Switches to the cluster key that the state specifies, and locks the key files to match the state.
pub async fn follow_key(
    security: Security,
    mut access: watch::Receiver<Arc<AccessState>>,
    stop: CancellationToken,
) {
    let mut followed = None;
    loop {
        let state = access.borrow_and_update().clone();
        let named = Some((state.cluster_key, state.unlock_key.clone()));
        if followed != named {
            match security.follow(&state) {
                Ok(()) => followed = named,
                Err(error) => {
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "cannot change the cluster key"
                    );
                }
            }
        }
        match stop.run_until_cancelled(timeout(LOOK_EVERY, access.changed())).await {
            Some(Ok(Ok(())) | Err(_)) => {}
            Some(Ok(Err(_))) | None => return,
        }
    }
}

/// Waits until the cluster requires TLS, and then rejects plaintext connections, even after a restart.
pub async fn end_plain_text(
    security: Security,
    mut access: watch::Receiver<Arc<AccessState>>,
    data_dir: PathBuf,
    stop: CancellationToken,
) {
    let required = access.wait_for(|access| access.requires_tls);
    if !security.has_key() || !matches!(stop.run_until_cancelled(required).await, Some(Ok(_))) {
        return;
    }
    security.accept_plain(false);
    if let Err(error) = joining::require_tls(&data_dir) {
        let error = &error as &dyn std::error::Error;
        tracing::error!(
            error,
            "after a restart this master accepts plaintext connections until it has read its log"
        );
    }
}

impl AccessCheck {
    pub(super) fn new(
        store: Store,
        security: Security,
        access: watch::Receiver<Arc<AccessState>>,
        audit: AuditLog,
    ) -> Self {
        Self { store, security, access, audit, lookups: Semaphore::new(LOOKUPS) }
    }

    pub(super) fn wrap_handler(self, services: Handler) -> Handler {
        let check = Arc::new(self);
        Handler::new(move |request| {
            let (check, services) = (check.clone(), services.clone());
            Box::pin(async move { Ok(check.authorize_and_handle(request, &services).await) })
        })
    }

    async fn authorize_and_handle(&self, request: Request<Body>, services: &Handler) -> Response<Body> {
        let method = Method::at(request.uri().path());
        let peer = request.extensions().get::<Peer>().cloned();
        let needed = method.map_or(Access::Public, |method| method.access);
        let admitted = self.admit(request.uri().path(), needed, peer.as_ref(), request.headers()).await;
        let (caller, credentials) = match admitted {
            Ok(admitted) => admitted,
            Err(error) => {
                self.audit.log_denied(method, peer.as_ref(), &error);
                return Status::from(CallError::from(error)).into_http();
            }
        };
        let call = CallContext::new(caller);
        let Ok(response) =
            current_call::run_in_call_context(call.clone(), services.handle_request(request)).await;
        let Some(method) = method else { return response };
        self.audit.log_handled(method, peer.as_ref(), &call, response.headers());
        match credentials {
            Some(credentials) if method.is_stream => {
                self.until_revoked(credentials, call.caller.clone(), response)
            }
            _ => response,
        }
    }

    /// Authenticates the caller and authorizes the call.
    async fn admit(
        &self,
        path: &str,
        needed: Access,
        peer: Option<&Peer>,
        headers: &HeaderMap,
    ) -> Result<(Caller, Option<Credentials>), AccessError> {
        let (caller, credentials) = self.identify(path, peer, headers).await?;
        let has_role = |role| caller.is(role);
        let is_allowed = match needed {
            Access::Public | Access::Unspecified => true,
            Access::Viewer => has_role(Role::Viewer),
            Access::Deployer => has_role(Role::Deployer),
            Access::Operator => has_role(Role::Operator),
            Access::Admin => has_role(Role::Admin),
            Access::Node => matches!(caller, Caller::Node(_) | Caller::Anybody),
            Access::Master => {
                peer.is_some_and(|peer| peer.kind == PeerKind::Master) || caller == Caller::Anybody
            }
        };
        match (is_allowed, &caller) {
            (true, _) => Ok((caller, credentials)),
            (false, Caller::Unknown) if needed == Access::Node => Err(AccessError::UnknownNode),
            (false, Caller::Unknown) => Err(AccessError::NoToken),
            (false, _) => Err(AccessError::Role { caller: caller.to_string(), needed }),
        }
    }

    async fn identify(
        &self,
        path: &str,
        peer: Option<&Peer>,
        headers: &HeaderMap,
    ) -> Result<(Caller, Option<Credentials>), AccessError> {
        let key = match peer.map(|peer| peer.kind) {
            Some(PeerKind::Socket) => return Ok((Caller::Root, None)),
            Some(PeerKind::Master) => {
                return Ok((forward_to_leader::caller(headers).unwrap_or(Caller::Unknown), None));
            }
            // Credentials leaked over plaintext would remain valid after the cluster is secured.
            Some(PeerKind::Plain)
                if self.security.has_key()
                    && Method::at(path).is_some_and(|method| method.requires_tls()) =>
            {
                return Err(AccessError::NotEncrypted);
            }
            Some(PeerKind::Plain) | None if self.security.accepts_plain() => {
                if let Some(address) = peer.and_then(|peer| peer.address) {
                    self.security.note_plain(address.ip(), path);
                }
                return Ok((Caller::Anybody, None));
            }
            Some(PeerKind::Plain) | None => return Err(AccessError::NotEncrypted),
            Some(PeerKind::Tls { key }) => key,
        };
        if let Some(key) = key {
            let look = |access: &AccessState| access.node_of(key, self.store.now());
            let node = match look(self.store.snapshot().access()) {
                None => self.find_in_newest(look).await,
                known => known,
            };
            let Some((node, is_valid)) = node else { return Ok((Caller::Unknown, None)) };
            if !is_valid && path != RENEW_NODE_KEY {
                return Err(AccessError::KeyExpired);
            }
            return Ok((Caller::Node(node), Some(Credentials::Key(key))));
        }
        let Some(text) = token(headers)? else { return Ok((Caller::Unknown, None)) };
        let token = TokenText::digest_of(text);
        let look = |access: &AccessState| access.user_of(token, self.store.now()).cloned();
        let user = match look(self.store.snapshot().access()) {
            // Query the leader only for a well-formed API token.
            None if text.parse::<TokenText>().is_ok_and(|text| text.purpose == TokenPurpose::Api) => {
                self.find_in_newest(look).await
            }
            known => known,
        };
        Ok((Caller::User(user.ok_or(AccessError::InvalidToken)?), Some(Credentials::Token(token))))
    }

    /// Looks something up after a linearizable read, because this master's state may be lagging.
    async fn find_in_newest<T>(&self, look: impl Fn(&AccessState) -> Option<T>) -> Option<T> {
        let _turn = self.lookups.try_acquire().ok()?;
        let _without_leader = timeout(NEWS_WITHIN, self.store.linearize()).await;
        look(self.store.snapshot().access())
    }

    /// Closes the response stream when the caller loses access or its permissions change.
    fn until_revoked(
        &self,
        credentials: Credentials,
        caller: Caller,
        response: Response<Body>,
    ) -> Response<Body> {
        let (mut access, store) = (self.access.clone(), self.store.clone());
        let revoked = async move {
            let works = |access: &AccessState| match (credentials, &caller) {
                (Credentials::Token(token), Caller::User(user)) => {
                    access.user_of(token, store.now()).is_some_and(|now| now == user)
                }
                // The node may have renewed its key in the meantime.
                (Credentials::Key(_), Caller::Node(node)) => access.node_keys.contains_key(node),
                _ => false,
            };
            loop {
                let ended = access.wait_for(|access| !works(access));
                match timeout(LOOK_EVERY, ended).await.map(|ended| ended.is_ok()) {
                    Ok(true) => return,
                    // The master is stopping and will close its streams anyway.
                    Ok(false) => std::future::pending().await,
                    Err(_) => {}
                }
            }
        };
        response.map(|body| Body::new(UntilRevoked { body: Some(body), revoked: Box::pin(revoked) }))
    }
}

/// The token in `authorization: Bearer skt_...`.
fn token(headers: &HeaderMap) -> Result<Option<&str>, AccessError> {
    let Some(value) = headers.get(AUTHORIZATION) else { return Ok(None) };
    let text = value.to_str().ok().and_then(|value| {
        let (scheme, token) = value.trim().split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then_some(token)
    });
    text.map(Some).ok_or(AccessError::InvalidToken)
}

/// A response body that closes when its caller loses access.
struct UntilRevoked {
    /// `None` after access was revoked.
    body: Option<Body>,
    revoked: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl HttpBody for UntilRevoked {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        if this.revoked.as_mut().poll(context).is_pending() {
            return Pin::new(body).poll_frame(context);
        }
        this.body = None;
        let mut trailers = HeaderMap::new();
        // A status that this master creates always fits into the headers.
        let _ = Status::from(CallError::from(AccessError::Revoked)).add_header(&mut trailers);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(HttpBody::size_hint).unwrap_or_default()
    }
}
