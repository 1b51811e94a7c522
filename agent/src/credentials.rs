//! Authenticates this node to the masters: it joins with a token, presents its own key, and renews that key.
//!
//! Invariant: at any time, the masters know at least one of the keys on disk. A new key is saved before it is sent to
//! the masters, and the old key is kept until the new one has opened a session. Private keys never leave this node.
//!
//! See `identity` for the node identity, which also exists in clusters without a cluster key.

mod local;
mod next_step;
mod saved;
mod target;

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use rand::RngExt;
use skein_common::{NodeId, Timestamp, access::Digest};
use skein_os::clock::now;
use skein_proto::{
    convert::timestamp_from_wire,
    v1::{self, join_service_client::JoinServiceClient},
};
use skein_security::{ConnectionTrust, crypto::digest, key_pair::public_key};
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status, transport::Channel};
use tonic_types::StatusExt as _;

pub use self::{
    local::LocalMaster,
    saved::OpenCredentialsError,
    target::{InvalidJoinTarget, JoinTarget},
};
use self::{
    next_step::{KeyAction, KeyRejection, KeyRenewalState, next_step, renewal_time},
    saved::{Membership, NodeKey, SavedCredentials},
};
use crate::connection::{MasterTarget, connect};

/// The timeout for calls that register a new key.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// The delay between attempts to renew a key that is still valid.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The maximum sleep before checking again whether a renewal is due, because the clock may be changed or the machine
/// suspended in the meantime.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);
/// The `ErrorInfo.reason` for an expired key, which is accepted only for renewal.
const KEY_EXPIRED: &str = "KEY_EXPIRED";
const INVALID_TOKEN: &str = "INVALID_TOKEN";

/// Why this node cannot authenticate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CredentialsError {
    #[error("the master is unreachable")]
    Unreachable(#[source] tonic::transport::Error),
    #[error("no response from the master within {CALL_LIMIT:?}")]
    Late,
    #[error("the master rejected the request: {}", .0.message())]
    Refused(Status),
    #[error(
        "the cluster rejected the join token: {0}; create a new one with `skein cluster join-token \
         node`, and start the agent with it"
    )]
    Token(String),
    #[error("failed to save the node key")]
    Save(#[source] io::Error),
    #[error("cannot use the node key: {0}")]
    Key(String),
}

impl CredentialsError {
    /// Whether a retry may succeed shortly.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::Late => true,
            Self::Refused(status) => status.code() == Code::Unavailable,
            Self::Token(_) | Self::Save(_) | Self::Key(_) => false,
        }
    }
}

/// The keys of this node and its membership in a cluster with a cluster key.
#[derive(Debug, Default)]
pub(crate) struct Credentials {
    /// `None` = nothing is persisted.
    folder: Option<PathBuf>,
    /// `None` = there is no usable join token.
    target: Option<JoinTarget>,
    saved: SavedCredentials,
    /// The new key is in use, but the old one has not been removed yet.
    uses_next: bool,
    /// Why the last session was rejected.
    refusal: Option<KeyRejection>,
    /// The other key has already been tried after the last rejection.
    tried_other: bool,
    /// The masters know the key as that of a removed node.
    is_key_removed: bool,
}

impl Credentials {
    /// Loads the credentials that a previous run saved. `target` is the value of `--join`.
    ///
    /// # Errors
    /// A file is corrupt.
    pub(crate) fn open(
        folder: Option<&Path>,
        mut target: Option<JoinTarget>,
    ) -> Result<Self, OpenCredentialsError> {
        let saved = folder.map(|folder| SavedCredentials::load(folder, target.is_some())).transpose()?;
        let saved = saved.unwrap_or_default();
        let is_other = |target: &JoinTarget| {
            let (own, pin) = (saved.membership.as_ref(), target.token.pin);
            own.is_some_and(|own| !pin.is_some_and(|pin| own.has_pin(pin)))
        };
        if target.take_if(|target| is_other(target)).is_some() {
            tracing::warn!(
                "ignoring a join token for another cluster; to move this node to that cluster, \
                 remove its data directory"
            );
        }
        let uses_next = saved.next.as_ref().is_some_and(|next| next.renew_at.is_some());
        Ok(Self { folder: folder.map(Path::to_owned), target, saved, uses_next, ..Self::default() })
    }

    /// Handles a join token that the masters offer over a plaintext session while the cluster migrates to TLS. Returns
    /// whether the node accepts it.
    pub(crate) fn accept_offered_token(&mut self, token: &str, masters: &[String]) -> bool {
        let token = token.parse().ok().filter(|_| !self.is_secure() && !masters.is_empty());
        self.target =
            self.target.take().or(token.map(|token| JoinTarget { token, masters: masters.to_vec() }));
        self.target.is_some() && self.saved.membership.is_none()
    }

    /// Whether this node is a member of a cluster with a cluster key, or will be.
    pub(crate) const fn is_secure(&self) -> bool {
        self.saved.membership.is_some() || self.target.is_some()
    }

    /// Returns the addresses that are never dropped: the ones that the user configured and, for a joining node, the
    /// ones given with its token.
    pub(crate) fn masters(&self, named: &[String]) -> Vec<String> {
        let mut masters = named.to_vec();
        // This also applies to a member, because the masters may have moved since it joined.
        masters.extend(self.target.iter().flat_map(|target| target.masters.iter().cloned()));
        if named.is_empty() {
            let joined = self.saved.membership.iter().flat_map(|membership| &membership.joined);
            let others: Vec<_> = joined.filter(|address| !masters.contains(address)).cloned().collect();
            masters.extend(others);
        }
        masters
    }

    /// Returns the addresses that the masters last advertised.
    pub(crate) fn learned_masters(&self) -> Vec<String> {
        self.saved.membership.as_ref().map(|membership| membership.learned.clone()).unwrap_or_default()
    }

    /// Prepares a session with the master at this address: joins the cluster if the node is not a member, and handles a
    /// rejection of the previous session.
    pub(crate) async fn prepare(
        &mut self,
        address: &str,
        node: NodeId,
        name: &str,
    ) -> Result<ConnectionTrust, CredentialsError> {
        if !self.is_secure() {
            return Ok(ConnectionTrust::Plain);
        }
        if self.saved.membership.is_none() {
            self.join(address, node, name).await?;
        } else if self.refusal.is_some() {
            let step = self.next_step();
            self.refusal = None;
            match step {
                KeyAction::Join => self.join(address, node, name).await?,
                KeyAction::Renew => {
                    let master = MasterTarget { address: address.to_owned(), trust: self.trust()? };
                    let renewed = self.renew(&master).await;
                    if let Err(CredentialsError::Refused(status)) = &renewed {
                        self.record_rejection(status);
                    }
                    renewed?;
                }
                KeyAction::UseOtherKey => {
                    self.uses_next = !self.uses_next;
                    self.tried_other = true;
                }
                KeyAction::Wait(_) => self.tried_other = false,
            }
        }
        self.trust()
    }

    /// Records that a master rejected a call because of the key.
    pub(crate) fn record_rejection(&mut self, status: &Status) {
        if status.code() == Code::Unauthenticated && self.saved.membership.is_some() {
            let info = status.get_details_error_info();
            self.is_key_removed |= info.as_ref().is_some_and(|info| info.reason == "NODE_REMOVED");
            let has_expired = info.is_some_and(|info| info.reason == KEY_EXPIRED);
            self.refusal = Some(if has_expired { KeyRejection::Expired } else { KeyRejection::Unknown });
        }
    }

    /// Whether the last attempt failed because the cluster does not know the key.
    pub(crate) fn is_key_unknown(&self) -> bool {
        self.refusal == Some(KeyRejection::Unknown)
    }

    /// Records that a leader accepted the key in use, so the other key is no longer needed. `pin` is the cluster's new
    /// pin if its key was rotated.
    pub(crate) fn record_accepted_session(&mut self, masters: &[String], pin: Option<Digest>) {
        (self.refusal, self.tried_other) = (None, false);
        let kept = self.promote().and_then(|()| self.update_membership(masters, pin));
        if let Err(error) = kept {
            tracing::warn!(%error, "failed to save the node key or the masters' addresses; continuing with both keys");
        }
    }

    /// Waits until a renewal is due and the masters have registered a new key, which the next session must use. Cancel
    /// safe.
    pub(crate) async fn renew_when_due(&mut self, master: &MasterTarget) {
        if self.saved.membership.is_none() {
            return std::future::pending().await;
        }
        loop {
            if let KeyAction::Wait(wait) = self.next_step() {
                sleep(wait.min(LONGEST_SLEEP)).await;
                continue;
            }
            match self.renew(master).await {
                Ok(()) => return,
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(error, "failed to renew the node key; retrying");
                }
            }
            sleep(RETRY_AFTER.mul_f64(1.0 + random_fraction())).await;
        }
    }

    fn next_step(&self) -> KeyAction {
        let is_offered = !self.uses_next && self.saved.next.is_some();
        let renew_at = if is_offered { None } else { self.key().and_then(|key| key.renew_at) };
        next_step(&KeyRenewalState {
            refusal: self.refusal,
            has_other_key: self.saved.next.is_some() && !self.tried_other,
            has_token: self.target.is_some(),
            renew_at: renew_at.unwrap_or_default(),
            now: now(),
        })
    }

    const fn key(&self) -> Option<&NodeKey> {
        if self.uses_next { self.saved.next.as_ref() } else { self.saved.key.as_ref() }
    }

    fn trust(&self) -> Result<ConnectionTrust, CredentialsError> {
        let pin = self.saved.membership.as_ref().map(|membership| membership.pin);
        let (Some(pin), Some(key)) = (pin, self.key()) else {
            return Err(CredentialsError::Key("the key is missing".to_owned()));
        };
        trust(pin, key)
    }

    /// Joins the cluster with the token.
    async fn join(&mut self, address: &str, node: NodeId, name: &str) -> Result<(), CredentialsError> {
        let Some((target, pin)) =
            self.target.as_ref().and_then(|target| Some((target.clone(), target.token.pin?)))
        else {
            return Err(CredentialsError::Key("no join token was provided".to_owned()));
        };
        // The key is saved first. If the response is lost, the masters recognize the retry by its key, and it does not
        // consume another use of the token.
        let key = self.key().cloned().unwrap_or_else(NodeKey::generate);
        if self.key().is_none() {
            saved::save_key(self.folder.as_deref(), &key).map_err(CredentialsError::Save)?;
            self.saved.key = Some(key.clone());
        }
        let master = MasterTarget { address: address.to_owned(), trust: trust(pin, &key)? };
        let request = v1::JoinNodeRequest {
            token: target.token.to_string(),
            node_id: node.to_string(),
            node_name: name.to_owned(),
        };
        let answer = match await_response(client(&master).await?.join_node(request)).await {
            Err(CredentialsError::Refused(status)) if refuses_token(&status) => {
                // The node is already a member, and was started with the token that it originally joined with.
                if self.saved.membership.is_some() {
                    self.target = None;
                    return Err(CredentialsError::Refused(status));
                }
                return Err(CredentialsError::Token(status.message().to_owned()));
            }
            answer => answer?,
        };
        // Masters that are restored from an earlier backup would report the removal again, which stops all containers.
        let due =
            if std::mem::take(&mut self.is_key_removed) { now() } else { renew_at(answer.key_expires_at) };
        let key = NodeKey { renew_at: Some(due), ..key };
        let membership = Membership { pin, former: Vec::new(), joined: target.masters, learned: Vec::new() };
        saved::save_key(self.folder.as_deref(), &key)
            .and_then(|()| saved::save_membership(self.folder.as_deref(), &membership))
            .and_then(|()| saved::remove_next_key(self.folder.as_deref()))
            .map_err(CredentialsError::Save)?;
        (self.saved.key, self.saved.next, self.uses_next) = (Some(key), None, false);
        self.saved.membership = Some(membership);
        tracing::info!(master = address, "joined the cluster with the token; this node now has its own key");
        Ok(())
    }

    /// Registers a new key over a connection that is authenticated with the current key.
    async fn renew(&mut self, master: &MasterTarget) -> Result<(), CredentialsError> {
        // The masters know the key in use, so its predecessor can be removed.
        self.promote().map_err(CredentialsError::Save)?;
        let next = self.saved.next.clone().unwrap_or_else(NodeKey::generate);
        if self.saved.next.is_none() {
            saved::save_next_key(self.folder.as_deref(), &next).map_err(CredentialsError::Save)?;
            self.saved.next = Some(next.clone());
        }
        let key_digest = digest(&public_key(&next.key)).0.to_vec().into();
        let request = v1::RenewNodeKeyRequest { key_digest };
        let answer = await_response(client(master).await?.renew_node_key(request)).await?;
        let next = NodeKey { renew_at: Some(renew_at(answer.key_expires_at)), ..next };
        saved::save_next_key(self.folder.as_deref(), &next).map_err(CredentialsError::Save)?;
        (self.saved.next, self.uses_next) = (Some(next), true);
        tracing::info!(master = master.address, "the node has a new key");
        Ok(())
    }

    /// Replaces the old key with the new one, if the new one is in use.
    fn promote(&mut self) -> io::Result<()> {
        if self.uses_next {
            saved::replace_key(self.folder.as_deref())?;
            (self.saved.key, self.uses_next) = (self.saved.next.take(), false);
        }
        Ok(())
    }

    /// Saves the masters' addresses and the cluster's pin. Like all writes in this module it blocks, which is
    /// acceptable because keys and addresses change only a few times per year.
    fn update_membership(&mut self, masters: &[String], pin: Option<Digest>) -> io::Result<()> {
        let Some(membership) = &mut self.saved.membership else { return Ok(()) };
        let mut newest = membership.clone();
        if !masters.is_empty() {
            newest.learned = masters.to_vec();
        }
        if let Some(pin) = pin.filter(|pin| *pin != membership.pin) {
            newest.former.push(std::mem::replace(&mut newest.pin, pin));
            tracing::info!(pin = pin.short(), "the cluster has a new key");
        }
        if newest == *membership {
            return Ok(());
        }
        *membership = newest;
        saved::save_membership(self.folder.as_deref(), membership)
    }
}

/// Whether a previous run saved the masters' addresses.
pub(crate) fn knows_masters(folder: &Path) -> bool {
    SavedCredentials::load(folder, false).is_ok_and(|saved| saved.membership.is_some())
}

fn trust(pin: Digest, key: &NodeKey) -> Result<ConnectionTrust, CredentialsError> {
    ConnectionTrust::node(pin, &key.key).map_err(|error| CredentialsError::Key(error.to_string()))
}

async fn client(master: &MasterTarget) -> Result<JoinServiceClient<Channel>, CredentialsError> {
    connect(master).await.map(JoinServiceClient::new).map_err(CredentialsError::Unreachable)
}

async fn await_response<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, CredentialsError> {
    let answer = timeout(CALL_LIMIT, call).await.map_err(|_| CredentialsError::Late)?;
    answer.map(Response::into_inner).map_err(CredentialsError::Refused)
}

/// Whether a retry with the same token would also fail.
fn refuses_token(status: &Status) -> bool {
    let is_invalid = || {
        let violations = status.get_details_precondition_failure().map(|failure| failure.violations);
        violations.is_some_and(|all| all.iter().any(|violation| violation.r#type == INVALID_TOKEN))
    };
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument => true,
        Code::FailedPrecondition => is_invalid(),
        _ => false,
    }
}

fn renew_at(expires_at: Option<prost_types::Timestamp>) -> Timestamp {
    let expires_at = expires_at.and_then(|at| timestamp_from_wire("key_expires_at", at).ok());
    renewal_time(expires_at.unwrap_or_default(), now(), random_fraction())
}

pub(crate) fn random_fraction() -> f64 {
    rand::rng().random_range(0.0..1.0)
}
