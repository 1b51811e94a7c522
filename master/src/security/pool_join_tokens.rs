//! Single-node join tokens that the leader creates automatically: for machines that it requests from a provider, and
//! for agents in a cluster that is migrating to TLS.

use std::{sync::Arc, time::Duration};

use skein_master_consensus::store::Store;
use skein_master_state::{
    Command, CommandKind,
    access::{AccessCommand, JoinRules, Token, TokenKind},
    command::Actor,
};
use skein_security::{TokenPurpose, TokenText};

use super::Security;

/// How long the node may take to join.
const VALID_FOR: Duration = Duration::from_hours(24);

/// Creates join tokens.
#[derive(Debug, Clone)]
pub struct PoolJoinTokens {
    store: Store,
    security: Security,
}

impl PoolJoinTokens {
    #[must_use]
    pub const fn new(store: Store, security: Security) -> Self {
        Self { store, security }
    }

    /// Whether [`Self::for_node`] fails only because of a fault, such as an election.
    #[must_use]
    pub fn are_supported(&self) -> bool {
        self.security.cluster_key().is_some()
    }

    /// Creates a single-use token for the node with this name. Returns `None` if the cluster has no cluster key, or if
    /// the token cannot be recorded now.
    pub async fn for_node(&self, name: &str, note: &str, allow_rename: bool) -> Option<TokenText> {
        let text = TokenText::generate(TokenPurpose::Join, self.security.cluster_key()?.pin());
        let created_at = self.store.now();
        let token = Arc::new(Token {
            digest: text.digest(),
            kind: TokenKind::Node { uses_left: Some(1), name: name.to_owned() },
            note: note.to_owned(),
            created_at,
            expires_at: Some(created_at + VALID_FOR),
            join: JoinRules { allow_rename, ..JoinRules::default() },
            session: None,
        });
        let kind = CommandKind::Access(AccessCommand::CreateToken { token });
        let command = Command::by(Actor::Controller("join".to_owned()), kind);

        let created = self.store.propose(command).await;
        created.is_ok_and(|created| created.outcome.is_ok()).then_some(text)
    }
}
