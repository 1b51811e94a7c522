//! Detects masters that were started from a snapshot of their disks. Raft cannot notice this if it affects a majority,
//! or the only master, but the agents remember what they have followed.
//!
//! Invariant: an agent that is ahead of the masters gets no assignments, which would roll its services back. Its claim
//! affects only its own node.

use skein_common::{NodeId, Revision};
use skein_master_planner::liveness::rejection::AgentRejection;
use skein_master_state::{CommandKind, command::RecoveryCommand};
use skein_proto::convert::Hello;

use super::SessionContext;
use crate::status::{CallError, SessionError};

/// `seen` is the last revision that the agent has received.
pub(super) async fn check(context: &SessionContext, hello: &Hello, seen: Revision) -> Result<(), CallError> {
    let contacts = &context.receivers.heard;
    // The masters' new history reuses the lost revisions, so it must not count.
    let (common, is_comparable) = match contacts.rejection(hello.node_id) {
        // An agent that has saved no revision reports 0.
        Some(AgentRejection::OutdatedMasters { common }) => (common, seen != Revision::default()),
        _ if hello.term < context.epoch.term => (context.first_revision, true),
        _ => (context.store.snapshot().revision(), true),
    };
    // The revision of an agent that has lost its identity may be another cluster's.
    if hello.term <= context.epoch.term && (hello.cluster_id.is_none() || (is_comparable && seen <= common)) {
        return remember(context, hello.node_id, None).await;
    }
    // An agent is also ahead of a deposed leader.
    let has_quorum = context.store.linearize().await.is_ok();
    if !has_quorum || context.store.leadership().borrow().term != context.epoch.term {
        return Err(SessionError::OldTerm { theirs: hello.term, ours: context.epoch.term }.into());
    }
    if context.store.snapshot().node(hello.node_id).is_some() {
        contacts.reject(hello.node_id, AgentRejection::OutdatedMasters { common });
        remember(context, hello.node_id, Some(common)).await?;
    }
    Err(SessionError::OutdatedMasters.into())
}

/// A later leader could not tell, because the masters also reuse the lost terms.
async fn remember(context: &SessionContext, node: NodeId, common: Option<Revision>) -> Result<(), CallError> {
    if context.store.snapshot().settings().nodes_ahead.get(&node).copied() != common {
        let kind = CommandKind::Recovery(RecoveryCommand::MarkAhead { node, common });
        context.propose(node, kind).await?;
    }
    Ok(())
}
