//! The join tokens and node keys known to a scripted master.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use skein_common::{Timestamp, access::Digest};
use skein_proto::{
    convert::timestamp_to_wire,
    v1::{self, join_service_server::JoinService},
};
use skein_security::TokenText;
use tonic::{Code, Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The master's tokens and keys. Without a token, it does not authenticate callers.
#[derive(Debug, Clone, Default)]
pub struct MockKeyRegistry(Arc<Mutex<KeyState>>);

#[derive(Debug, Default)]
pub struct KeyState {
    pub token: Option<TokenText>,
    pub uses: u32,
    pub key: Option<Digest>,
    pub next: Option<Digest>,
    pub has_expired: bool,
    /// The names of the calls received.
    calls: Vec<&'static str>,
}

/// The key that a client presented.
#[derive(Debug, Clone, Copy)]
pub struct Peer(pub Option<Digest>);

fn refused(reason: &str) -> Status {
    let details = ErrorDetails::with_error_info(reason, "skein.io", HashMap::new());
    Status::with_error_details(Code::Unauthenticated, reason, details)
}

fn in_30_days() -> Option<prost_types::Timestamp> {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    Some(timestamp_to_wire(Timestamp::default() + since_1970 + Duration::from_hours(30 * 24)))
}

fn peer<T>(request: &Request<T>) -> Option<Digest> {
    request.extensions().get::<Peer>().and_then(|peer| peer.0)
}

impl MockKeyRegistry {
    pub fn with<T>(&self, act: impl FnOnce(&mut KeyState) -> T) -> T {
        act(&mut self.0.lock().unwrap())
    }

    /// Authenticates a session as a master does: a new key replaces the old one on first use.
    pub fn check<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let shown = peer(request);
        self.with(|known| {
            if known.token.is_none() {
                return Ok(());
            }
            known.calls.push("Session");
            if shown.is_some() && shown == known.next {
                (known.key, known.next, known.has_expired) = (known.next.take(), None, false);
            }
            match shown.is_some() && shown == known.key {
                true if known.has_expired => Err(refused("KEY_EXPIRED")),
                true => Ok(()),
                false => Err(refused("UNKNOWN_NODE")),
            }
        })
    }

    /// Returns and clears the names of the calls received.
    pub fn calls(&self) -> Vec<&'static str> {
        self.with(|known| std::mem::take(&mut known.calls))
    }
}

#[tonic::async_trait]
impl JoinService for MockKeyRegistry {
    async fn join_node(
        &self,
        request: Request<v1::JoinNodeRequest>,
    ) -> Result<Response<v1::JoinNodeResponse>, Status> {
        let key = peer(&request);
        self.with(|known| {
            known.calls.push("JoinNode");
            let is_valid =
                known.token.as_ref().is_some_and(|token| token.to_string() == request.get_ref().token);
            if !is_valid || known.uses == 0 {
                let mut details =
                    ErrorDetails::with_error_info("FAILED_PRECONDITION", "skein.io", HashMap::new());
                details.add_precondition_failure_violation("INVALID_TOKEN", "", "used up");
                return Err(Status::with_error_details(
                    Code::FailedPrecondition,
                    "the token is used up",
                    details,
                ));
            }
            known.uses -= 1;
            known.key = key;
            Ok(Response::new(v1::JoinNodeResponse { key_expires_at: in_30_days() }))
        })
    }

    async fn renew_node_key(
        &self,
        request: Request<v1::RenewNodeKeyRequest>,
    ) -> Result<Response<v1::RenewNodeKeyResponse>, Status> {
        let key = peer(&request);
        self.with(|known| {
            known.calls.push("RenewNodeKey");
            if key.is_none() || key != known.key {
                return Err(refused("UNKNOWN_NODE"));
            }
            known.next = Some(Digest(request.get_ref().key_digest.as_ref().try_into().unwrap()));
            Ok(Response::new(v1::RenewNodeKeyResponse { key_expires_at: in_30_days() }))
        })
    }

    async fn check_join(
        &self,
        _: Request<v1::CheckJoinRequest>,
    ) -> Result<Response<v1::CheckJoinResponse>, Status> {
        Err(Status::unimplemented("agents do not call it"))
    }

    async fn join_master(
        &self,
        _: Request<v1::JoinMasterRequest>,
    ) -> Result<Response<v1::JoinMasterResponse>, Status> {
        Err(Status::unimplemented("no agent asks for it"))
    }
}
