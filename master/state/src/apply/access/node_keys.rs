//! Admits nodes, renews their keys, and keeps removed nodes out.
//!
//! Invariant: a removed node can rejoin only with a token that was created after its removal.

use std::sync::Arc;

use skein_common::{NodeId, access::Digest, event::EventReason, node::Node};

use super::{announce, change, missing, valid};
use crate::{
    access::{NODE_KEY_LIFE, NodeKey, Token, TokenKind},
    apply::{ApplyCommandResult, ApplyContext},
    command::{CommandOutcome, ObjectKind, Precondition, Rejection},
    replay_rules::ReplayRule,
};

const MAX_REMOVED_KEYS: usize = 1_000;

pub(super) fn join_node(
    step: &mut ApplyContext<'_>,
    digest: Digest,
    node: NodeId,
    name: &str,
    key: Digest,
) -> ApplyCommandResult {
    let own = step.state.access.node_keys.get(&node).filter(|known| known.digest == key);
    // The node did not receive the response to its first call.
    if own.is_some_and(|known| known.allows_name(name)) {
        return Ok(CommandOutcome::Node(node));
    }
    let token = valid(step, digest)?;
    let TokenKind::Node { uses_left, name: only } = &token.kind else {
        return Precondition::InvalidToken.reject("this token is not a node join token");
    };
    if !only.is_empty() && only != name {
        return Precondition::InvalidToken.reject(format!("this token is for node {only}, not for {name}"));
    }
    if token.join.removed_ids.contains(&node) || token.join.removed_names.contains(name) {
        let message = format!("node {name} was removed after this token was created");
        return Precondition::InvalidToken.reject(message);
    }
    // Otherwise a token that is not bound to a node could be used to take over any node.
    let owner = step.state.node(node).map(|known| known.description.name.clone());
    let has_other_key = own.is_none() && step.state.access.node_keys.contains_key(&node);
    if has_other_key && owner.is_some_and(|owner| owner != *only) {
        return Precondition::InvalidToken.reject(format!(
            "this node already has a key: to replace the key, create a token for this node with skein cluster \
             join-token node --node {name}"
        ));
    }
    let is_bound =
        step.state.follows(ReplayRule::NodeKeyRules) && !only.is_empty() && !token.join.allow_rename;
    let uses_left = uses_left.map(|left| left.saturating_sub(1));
    let kind = TokenKind::Node { uses_left, name: only.clone() };
    let used = Arc::new(Token { kind, ..Token::clone(&token) });
    let expires_at = step.state.time + NODE_KEY_LIFE;
    change(step, |access| {
        if uses_left == Some(0) {
            access.tokens.remove(digest);
        } else {
            access.tokens.insert(used);
        }
        access.removed_keys.retain(|removed| *removed != key);
        access.node_keys.insert(
            node,
            Arc::new(NodeKey { digest: key, expires_at, next: None, name: is_bound.then(|| only.clone()) }),
        );
    });
    announce(step, EventReason::NodeAdmitted, format!("node {name} joined with token {}", digest.short()))?;
    Ok(CommandOutcome::Node(node))
}

fn key_of(step: &ApplyContext<'_>, node: NodeId) -> Result<NodeKey, Rejection> {
    let key = step.state.access.node_keys.get(&node).ok_or_else(|| missing(ObjectKind::Node, node))?;
    Ok(NodeKey::clone(key))
}

pub(super) fn renew_key(step: &mut ApplyContext<'_>, node: NodeId, next: Digest) -> ApplyCommandResult {
    let key = key_of(step, node)?;
    if key.digest != next {
        let key = Arc::new(NodeKey { next: Some(next), ..key });
        change(step, |access| access.node_keys.insert(node, key));
    }
    Ok(CommandOutcome::Node(node))
}

pub(super) fn confirm_key(step: &mut ApplyContext<'_>, node: NodeId, used: Digest) -> ApplyCommandResult {
    let key = key_of(step, node)?;
    if key.next == Some(used) {
        let expires_at = step.state.time + NODE_KEY_LIFE;
        let key = Arc::new(NodeKey { digest: used, expires_at, next: None, ..key });
        change(step, |access| access.node_keys.insert(node, key));
    }
    Ok(CommandOutcome::Node(node))
}

/// Revokes the key of a removed node, and bars the node from the join tokens that it may still have.
pub(in crate::apply) fn revoke_removed(step: &mut ApplyContext<'_>, node: &Node) {
    if let Ok(key) = key_of(step, node.id)
        && step.state.follows(ReplayRule::RemovedNodeKeys)
    {
        change(step, |access| {
            let keys = &mut access.removed_keys;
            keys.extend(key.next.into_iter().chain([key.digest]));
            *keys = keys.skip(keys.len().saturating_sub(MAX_REMOVED_KEYS));
        });
    }
    revoke_key(step, node.id);
    if !step.state.follows(ReplayRule::NodeKeyRules) {
        return;
    }
    let name = &node.description.name;
    let admits = |token: &&Arc<Token>| matches!(&token.kind, TokenKind::Node { name: only, .. } if only.is_empty() || only == name);
    for token in step.state.access.tokens.clone().values().filter(admits) {
        let mut token = Token::clone(token);
        token.join.removed_ids.insert(node.id);
        // When a pool deletes a machine, its provider may give the next one the same name and token.
        if step.actor.is_user() {
            token.join.removed_names.insert(name.clone());
        }
        change(step, |access| access.tokens.insert(Arc::new(token)));
    }
}

/// Revokes the key of a node whose machine has rejoined with a new ID.
pub(in crate::apply) fn revoke_replaced(step: &mut ApplyContext<'_>, node: NodeId) {
    if step.state.follows(ReplayRule::NodeKeyRules) {
        revoke_key(step, node);
    }
}

fn revoke_key(step: &mut ApplyContext<'_>, node: NodeId) {
    if step.state.access.node_keys.contains_key(&node) {
        change(step, |access| access.node_keys.remove(node));
    }
}
