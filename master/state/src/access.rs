//! Users, tokens, node keys and secrets: the cluster's access control data, and the commands that change it.
//!
//! Invariant: tokens and secret values are never stored in plaintext. Tokens and keys are stored as digests, and
//! secrets are encrypted before they are proposed.
//!
//! See `authorization` for permissions and `skein-security` for cryptography.

mod node_keys;
mod tokens;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};
use skein_common::{
    ConfigId, NodeId, Timestamp,
    access::{Digest, User},
    config::ConfigBytes,
};

pub use self::{node_keys::NodeKeyTable, tokens::TokenTable};

/// Maximum size of a secret. Swarm has the same limit.
pub const MAX_SECRET_BYTES: usize = 500 * 1024;
/// Lifetime of a node key. Agents renew the key halfway through.
pub const NODE_KEY_LIFE: Duration = Duration::from_hours(24 * 30);
/// Why a token in [`AccessState::suspended_tokens`] is rejected.
pub const TOKEN_SUSPENDED: &str = "the token is suspended, because the cluster state was restored: as root on a \
                                   master, run skein recovery confirm, or create a new token";
/// How long after its login a console session may grant lasting access.
const RECENT_LOGIN: Duration = Duration::from_mins(10);

/// The cluster's access control data.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessState {
    pub users: OrdMap<String, Arc<User>>,
    pub tokens: TokenTable,
    /// The tokens of a restored state, which are rejected until root on a master confirms them.
    #[serde(skip_serializing_if = "OrdSet::is_empty")]
    pub suspended_tokens: OrdSet<Digest>,
    pub node_keys: NodeKeyTable,
    /// The keys of the last nodes that were removed, oldest first, so that a node that returns learns of its removal.
    #[serde(skip_serializing_if = "Vector::is_empty")]
    pub removed_keys: Vector<Digest>,
    pub secrets: OrdMap<String, Arc<Secret>>,
    /// Masters reject plaintext connections. False while a cluster that had no key is migrating to TLS.
    pub requires_tls: bool,
    /// The pin of the cluster key that encrypts all secrets; `None` = the original key, which has never been rotated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_key: Option<Digest>,
    /// The unlock key of the masters, encrypted with the cluster key; `None` = their key files are in plain text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unlock_key: Option<ConfigBytes>,
}

/// What a token authorizes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenKind {
    /// A single login as this user.
    Login { user: String },
    /// API calls as this user.
    Api { user: String },
    /// Joining as a node.
    Node {
        /// How many may still join; `None` = any number.
        uses_left: Option<u32>,
        /// Name of the only node that may join with it; empty = any.
        name: String,
    },
    /// Joining as a master.
    Master,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub digest: Digest,
    pub kind: TokenKind,
    /// Human-readable description.
    pub note: String,
    pub created_at: Timestamp,
    /// `None` = valid until revoked.
    pub expires_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "JoinRules::is_default")]
    pub join: JoinRules,
    /// Set for the token of a console session, and for a code that can start only such a session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<ConsoleSession>,
}

/// Details of a token that a browser holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConsoleSession {
    /// The API token that created the code; `None` if the session started with an invitation.
    pub parent: Option<Digest>,
}

/// Details of a node join token.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JoinRules {
    /// A node that joins with a token for one name may change its name later.
    pub allow_rename: bool,
    /// Nodes that were removed after the token was created, and may still have it. Keeping them with the token does
    /// not depend on clocks, and the records disappear with it.
    pub removed_ids: OrdSet<NodeId>,
    pub removed_names: OrdSet<String>,
}

impl JoinRules {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Token {
    #[must_use]
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }

    /// Whether the token may be used for calls that return a key or grant lasting access.
    #[must_use]
    pub fn may_grant_access(&self, now: Timestamp) -> bool {
        self.session.is_none() || now < self.created_at + RECENT_LOGIN
    }

    pub(crate) fn parent(&self) -> Option<Digest> {
        self.session?.parent
    }

    /// The user whose token this is.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match &self.kind {
            TokenKind::Login { user } | TokenKind::Api { user } => Some(user),
            TokenKind::Node { .. } | TokenKind::Master => None,
        }
    }
}

/// The public key that the masters use to authenticate a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeKey {
    pub digest: Digest,
    /// After this time, the key may be used only for its own renewal.
    pub expires_at: Timestamp,
    /// The node's new key, until the node uses it for the first time.
    pub next: Option<Digest>,
    /// The only name that the node may use, because its join token was for this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl NodeKey {
    #[must_use]
    pub fn allows_name(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|only| only == name)
    }
}

/// A secret with its versions, oldest first. Old versions are kept while a stored spec refers to them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub created_at: Timestamp,
    pub versions: Vec<SecretVersion>,
    /// The rollout of the latest version was deferred, and has not been requested since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rollout_pending: bool,
    /// A rollback has restored a version that a user had set, which then counts as deployed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_user_content: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretVersion {
    /// Specs refer to a version by its id.
    pub id: ConfigId,
    pub number: u64,
    pub set_at: Timestamp,
    /// Encrypted with the cluster key.
    pub sealed: ConfigBytes,
    /// A keyed hash of the content, used to detect whether a new version differs.
    pub fingerprint: Digest,
    /// A deployment has set this version, so rolling it back restores the previous one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deployed: bool,
    /// A job or a one-shot service that has completed does not run again for this version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_results: bool,
}

/// The re-encrypted content of a secret version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedVersion {
    pub id: ConfigId,
    pub sealed: ConfigBytes,
    pub fingerprint: Digest,
}

/// Changes the cluster's access control data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    SetUser {
        user: Arc<User>,
    },
    DeleteUser {
        name: String,
    },
    CreateToken {
        token: Arc<Token>,
    },
    RevokeToken {
        digest: Digest,
    },
    /// Exchanges a login token for an API token of the same user.
    Login {
        token: Digest,
        api: Arc<Token>,
    },
    /// A machine joins with a token, or rejoins with its existing key.
    JoinNode {
        token: Digest,
        node: NodeId,
        name: String,
        key: Digest,
    },
    RenewNodeKey {
        node: NodeId,
        next: Digest,
    },
    /// The node has used its new key, so the old one stops working.
    ConfirmNodeKey {
        node: NodeId,
        key: Digest,
    },
    SetSecret {
        id: ConfigId,
        name: String,
        labels: BTreeMap<String, String>,
        sealed: ConfigBytes,
        fingerprint: Digest,
        create_only: bool,
        /// Services keep their version until they are updated, or until the secret is set without this flag.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        defer_rollout: bool,
        /// See [`SecretVersion::keeps_results`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keeps_results: bool,
        /// [`AccessState::cluster_key`] when the content was encrypted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cluster_key: Option<Digest>,
    },
    DeleteSecret {
        name: String,
    },
    /// Permanently disables plaintext connections.
    RequireTls,
    /// Rotates the cluster key, or continues a rotation. All masters already hold the new key, which also decrypts data
    /// encrypted with the old key.
    ReplaceClusterKey {
        /// The previous [`AccessState::cluster_key`] and [`AccessState::unlock_key`].
        former: Option<Digest>,
        former_unlock_key: Option<ConfigBytes>,
        new: Digest,
        /// Versions of secrets, encrypted with the new key.
        secrets: Vec<SealedVersion>,
        unlock_key: Option<ConfigBytes>,
    },
    /// Locks the masters' key files, or permanently unlocks them.
    SetUnlockKey {
        /// [`AccessState::cluster_key`] when the unlock key was encrypted.
        cluster_key: Option<Digest>,
        unlock_key: Option<ConfigBytes>,
    },
}

impl Secret {
    /// Whether all its content came from the files of deployments, so that the cluster does not have the only copy.
    #[must_use]
    pub fn is_deployed(&self) -> bool {
        !self.has_user_content && self.versions.iter().all(|version| version.deployed)
    }

    /// The latest version. A stored secret has at least one.
    #[must_use]
    pub fn newest(&self) -> Option<&SecretVersion> {
        self.versions.last()
    }
}

impl AccessState {
    /// The token, unless it is unknown, revoked, expired or suspended.
    #[must_use]
    pub fn valid_token(&self, token: Digest, now: Timestamp) -> Option<&Arc<Token>> {
        self.tokens
            .get(&token)
            .filter(|known| !known.has_expired(now) && !self.suspended_tokens.contains(&token))
    }

    /// Whether the token would be valid if it were confirmed.
    #[must_use]
    pub fn is_suspended(&self, token: Digest, now: Timestamp) -> bool {
        self.suspended_tokens.contains(&token)
            && self.tokens.get(&token).is_some_and(|known| !known.has_expired(now))
    }

    /// The user whose valid API token this is.
    #[must_use]
    pub fn user_of(&self, token: Digest, now: Timestamp) -> Option<&Arc<User>> {
        let token = self.valid_token(token, now)?;
        let TokenKind::Api { user } = &token.kind else { return None };
        self.users.get(user)
    }

    /// The node with this key, and whether the key may be used for more than renewing it.
    #[must_use]
    pub fn node_of(&self, key: Digest, now: Timestamp) -> Option<(NodeId, bool)> {
        let (node, known) = self.node_keys.owner(key)?;
        Some((*node, known.next == Some(key) || known.expires_at > now))
    }
}
