//! Authentication and role errors, and their reasons.

use skein_common::{Timestamp, access::Digest};
use skein_master_state::access::AccessState;
use skein_proto::v1::Access;

/// Why a call is denied before it reaches a handler.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    #[error(
        "this call requires authentication: run skein login, or send the header authorization: Bearer \
         skt_..."
    )]
    NoToken,
    #[error("the token is unknown, expired or revoked: log in again, or ask an admin for a new one")]
    InvalidToken,
    #[error("{}", skein_master_state::access::TOKEN_SUSPENDED)]
    SuspendedToken,
    #[error("{caller} cannot confirm restored tokens: run skein recovery confirm as root on a master")]
    NotRoot { caller: String },
    #[error("no leader has confirmed the token: retry, or run skein cluster status as root on a master")]
    Unconfirmed,
    #[error("the token was revoked, or its user was deleted")]
    Revoked,
    #[error("an admin changed this user's permissions during the call: retry it, or see skein whoami")]
    PermissionsChanged,
    #[error(
        "this node joined with a token for the name {allowed}, so it cannot use the name {name}: restore its \
         name, or give its agent a token from skein cluster join-token node --node {name}"
    )]
    OtherName { allowed: String, name: String },
    #[error(
        "this call grants lasting access, so it requires TLS even while the cluster accepts plaintext: run it \
         as root on a master, or log in with skein login"
    )]
    CallNeedsTls,
    #[error(
        "this call grants lasting access, so it requires a login within the last 10 minutes: open a new link \
         from skein console --link"
    )]
    SessionTooOld,
    #[error(
        "a console link requires a user who has logged in with skein login: run skein console without --link, \
         or paste an invitation from skein user login NAME into the console"
    )]
    CodeNeedsLogin,
    #[error(
        "the masters do not recognize this node's key: join with a token from skein cluster join-token node --node NAME"
    )]
    UnknownNode,
    #[error(
        "this node was removed from the cluster: run skein leave --force on it, or join with a token from skein \
         cluster join-token node --node NAME"
    )]
    RemovedNode,
    #[error("this node's key has expired: the agent must renew it")]
    KeyExpired,
    #[error("this connection belongs to node {node}, which cannot act on behalf of another node")]
    OtherNode { node: String },
    #[error(
        "this cluster requires TLS: log in with skein login, or configure your client with the CA \
         certificate from skein cluster ca"
    )]
    NotEncrypted,
    #[error("{caller} is not allowed to make this call: it requires the role {}", role(*needed))]
    Role { caller: String, needed: Access },
    #[error("{caller} is restricted to specific stacks, and this call covers the whole cluster")]
    Restricted { caller: String },
}

const fn role(access: Access) -> &'static str {
    match access {
        Access::Unspecified | Access::Public | Access::Viewer => "viewer",
        Access::Deployer => "deployer",
        Access::Operator => "operator",
        Access::Admin => "admin",
        Access::Node => "of a node",
        Access::Master => "of a master",
    }
}

impl AccessError {
    /// Why this token is not accepted.
    #[must_use]
    pub fn of_token(access: &AccessState, token: Digest, now: Timestamp) -> Self {
        if access.is_suspended(token, now) { Self::SuspendedToken } else { Self::InvalidToken }
    }

    /// The stable reason, for clients and the audit log.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::NoToken => "NO_TOKEN",
            Self::InvalidToken | Self::SuspendedToken => "INVALID_TOKEN",
            Self::Unconfirmed => "NO_LEADER",
            Self::Revoked | Self::PermissionsChanged => "REVOKED",
            Self::UnknownNode | Self::OtherName { .. } => "UNKNOWN_NODE",
            Self::RemovedNode => "NODE_REMOVED",
            Self::SessionTooOld | Self::CodeNeedsLogin => "LOGIN_REQUIRED",
            Self::KeyExpired => "KEY_EXPIRED",
            Self::OtherNode { .. } => "OTHER_NODE",
            Self::NotEncrypted | Self::CallNeedsTls => "TLS_REQUIRED",
            Self::Role { .. } => "ROLE_REQUIRED",
            Self::NotRoot { .. } | Self::Restricted { .. } => "PERMISSION_DENIED",
        }
    }

    /// The caller that was denied, if known.
    #[must_use]
    pub fn caller(&self) -> Option<String> {
        match self {
            Self::Role { caller, .. } | Self::NotRoot { caller } | Self::Restricted { caller } => {
                Some(caller.clone())
            }
            Self::OtherNode { node } => Some(format!("node {node}")),
            _ => None,
        }
    }
}
